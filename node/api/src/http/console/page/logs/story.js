// One sentence for each change between two frames. It says only what the replicas have reported, or what Raft implies.

import { listed } from '../words.js';
import { hasOnDisk, isCutOff, isSame, lastIndex, leaderOf } from './replica.js';

/** @import { Entry, Log, Put, Replica } from './replica.js' */
/** @import { Frame } from './history.js' */
/** @typedef {{text: string, isBad?: boolean, routine?: string}} Sentence Those of the same `routine` are not repeated. */

/** @type {(from: number, to: number) => string} */
const span = (from, to) => (from === to ? `entry ${from}` : `entries ${from} ${to === from + 1 ? 'and' : 'to'} ${to}`);
/** @type {(entries: Entry[]) => string} */
const named = (entries) => span(entries[0].index, entries.at(-1).index);
/** @type {(put: Put) => boolean} */
export const isLost = ({ outcome, fate }) => outcome === 'acknowledged' && fate === 'replaced';
/** @type {(puts: Put[]) => string} */
export const lossOf = (puts) => (puts.length === 1
  ? `put ${puts[0].number} was acknowledged and is lost`
  : `puts ${listed(puts.map(({ number }) => number))} were acknowledged and are lost`);

/** @type {(node: string, before: Log, entries: Entry[], puts: Put[]) => Sentence} */
export function ofDiscard(node, before, entries, puts) {
  const start = `${node} discarded ${named(entries)}`;
  const lost = puts.filter((put) => put.outcome === 'acknowledged' && entries.some((entry) => isSame(entry, put.entry)));
  const others = entries.filter((entry) => before.acknowledged_early.includes(entry.index) && !lost.some((put) => isSame(entry, put.entry)));
  const losses = [...(lost.length ? [lossOf(lost)] : []), ...(others.length ? [`the records of ${named(others)} were acknowledged and are lost`] : [])];
  if (losses.length) return { text: `${start}; ${losses.join(', and ')}.`, isBad: true };
  if (before.durability !== 'quorum-fsync') return { text: `${start}; the page saw no acknowledgment, but ${before.durability} allows one.` };
  return { text: `${start}; ${entries.length === 1 ? 'it was not' : 'none was'} acknowledged.` };
}

/** @type {(node: string, entries: Entry[]) => Sentence} */
export const ofForgetting = (node, entries) => ({ text: `${node} no longer has ${named(entries)}, but another node does.` });

/** @type {(before: Replica, now: Replica) => Generator<string>} */
function* ofFaults(before, { node, log, absent }) {
  if (absent && !before.absent) yield `${node} ${absent}.`;
  if (!absent && before.absent) yield `${node} responds again, and its log ends at entry ${lastIndex(log)}.`;
  if (!log || !before.log) return;
  const [old, faults] = [before.log.faults ?? [], log.faults ?? []];
  if (isCutOff(log) && !isCutOff(before.log)) yield `${node} is cut off from the other two zones.`;
  else yield* faults.filter(({ words }) => !old.some((one) => one.words === words)).map(({ words }) => `${node} has a fault: ${words}.`);
  if (old.length && !faults.length) yield `${node} is healed.`;
}

/** @type {(before: Replica, now: Replica) => Generator<string>} */
function* ofRole({ log: old, isAway, seen: earlier }, { node, log, seen }) {
  if (!log || !old) return;
  if (log.leads && (!old.leads || log.term > old.term)) yield `${node} was elected leader of term ${log.term} by a majority, so it has every committed entry.`;
  else if (old.leads && !log.leads && old.has_lease && !isAway && !old.faults?.length && seen - earlier < 1000) yield `${node} no longer leads; a healthy leader hands over when the cluster spreads its leaders evenly.`;
  else if (old.leads && !log.leads) yield `${node} no longer leads${log.term > old.term ? `, because term ${log.term} has begun` : ''}.`;
  else if (log.leads && old.has_lease && !log.has_lease) yield `${node} no longer hears from a majority, so it refuses puts.`;
}

/** @type {(before: Replica, now: Replica) => Generator<string>} */
function* ofCatchingUp(before, { node, log, isAway }) {
  if (before.isAway && !isAway && !log.leads) yield `${node} has caught up, and has the committed entries up to ${log.committed ?? 0}.`;
}

/** @type {(put: Put, replicas: Replica[]) => ?(Sentence & {stage: string})} */
function stageOf(put, replicas) {
  const { number, node, entry, outcome, fate, reason } = put;
  if (outcome === 'refused') return { stage: outcome, routine: outcome, text: `${node} refused put ${number}: ${reason}.` };
  if (!entry) return outcome === 'unknown' ? { stage: outcome, text: `The outcome of put ${number} is unknown: ${reason}.` } : null;
  if (isLost(put)) return { stage: 'lost', isBad: true, text: `Put ${number} was acknowledged and is lost: the majority went on without its entry ${entry.index}.` };
  if (fate === 'replaced') return { stage: fate, text: `The majority went on without put ${number}, whose producer has no acknowledgment and can send it again.` };
  if (fate) return { stage: fate, routine: fate, text: `Put ${number} is committed as entry ${entry.index}, because a majority has it on disk.` };
  // Without a fault, an entry is uncommitted for only a few milliseconds.
  const isCalm = replicas.every(({ log, absent }) => !absent && !log?.faults?.length);
  if (isCalm || replicas.filter(({ log }) => hasOnDisk(log, entry)).length > 1) return null;
  if (outcome === 'acknowledged') return { stage: 'early', text: `${node} acknowledged put ${number} before a majority had its entry ${entry.index} on disk.` };
  return { stage: 'waiting', text: `${node} appended put ${number} as entry ${entry.index}, and cannot commit it until two disks have it.` };
}

/** @type {(before: Frame, now: Frame, discards: Sentence[]) => Sentence[]} */
export function story(before, now, discards) {
  const pairs = now.replicas.map((one) => [before.replicas.find(({ node }) => node === one.node) ?? one, one]);
  const ofNodes = (tell) => pairs.flatMap((pair) => [...tell(...pair)]).map((text) => ({ text }));
  const ofPuts = now.puts.flatMap((put) => {
    const old = before.puts.find(({ id, number }) => id === put.id && number === put.number);
    const sentence = stageOf(put, now.replicas);
    return sentence && sentence.stage !== (old && stageOf(old, before.replicas)?.stage) ? [sentence] : [];
  });
  return [...ofNodes(ofFaults), ...ofNodes(ofRole), ...ofPuts, ...discards, ...ofNodes(ofCatchingUp)];
}

/**
 * The state of the shard, for the top of the view.
 * @type {(frame: Frame) => string}
 */
export function headline({ replicas }) {
  const leader = leaderOf(replicas);
  if (!leader) return 'No replica reports that it leads. An election needs two of three votes.';
  const former = replicas.find((one) => one !== leader && one.log?.leads && !one.absent);
  const leads = `${leader.node} leads in term ${leader.log.term}`;
  if (former) return `${leads}. ${former.node} still believes that it leads, but it can commit nothing alone.`;
  if (!leader.log.has_lease || isCutOff(leader.log)) return `${leads}, but it reaches no majority and can commit nothing.`;
  return `${leads}, and has committed the entries up to ${leader.log.committed ?? 0}.`;
}
