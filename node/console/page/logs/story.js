// One sentence for each change between two frames. It says only what the replicas have reported, or what Raft implies.

import { listed } from '../words.js';
import { isOfNewShard, ofBallot } from './elections.js';
import { stateOf } from './family.js';
import { hasWaited, isCutOff, isSame, letterOf, unheardOf } from './replica.js';

/** @import { Entry, Log, Put, Replica } from './replica.js' */
/** @import { Frame, SeenShard } from './history.js' */
/** @typedef {{text: string, isBad?: boolean, isStep?: boolean, routine?: string, time?: number}} Sentence
 *   Those of the same `routine` are not repeated. One has a `time` if it happened before the page could tell. */

/** @type {(from: number, to: number) => string} */
const span = (from, to) => (from === to ? `entry ${from}` : `entries ${from} ${to === from + 1 ? 'and' : 'to'} ${to}`);
/** @type {(entries: Entry[]) => string} */
const named = (entries) => span(entries[0].index, entries.at(-1).index);
/** @type {(put: Put) => boolean} */
export const isLost = ({ outcome, fate }) => outcome === 'acknowledged' && fate === 'replaced';
/** @type {(puts: Put[]) => string} */
export const lossOf = (puts) => (puts.length === 1
  ? `put ${letterOf(puts[0])} was acknowledged and is lost`
  : `puts ${listed(puts.map(letterOf))} were acknowledged and are lost`);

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

/** @type {(node: string, entries: Entry[], isKept: boolean) => Sentence} */
export const ofForgetting = (node, entries, isKept) => ({ text: `${node} no longer has ${named(entries)}${isKept ? ', but another node does' : ''}.` });

/**
 * It takes the page longer to give up on a node than the others to replace it, so this is dated from its beginning.
 * @type {(before: Replica, now: Replica) => Generator<Sentence>}
 */
function* ofAbsence(before, { node, log, absent, since }) {
  if (log && before.log && absent && !before.absent) yield { text: `${node} ${absent}.`, time: since };
}

/** @type {(before: Replica, now: Replica) => Generator<string>} */
function* ofFaults(before, { node, log, absent }) {
  if (!log || !before.log) return;
  if (absent && before.absent && absent !== before.absent) yield `${node} ${absent}.`;
  if (!absent && before.absent) yield `${node} responds again.`;
  const [old, faults] = [before.log.faults ?? [], log.faults ?? []];
  if (isCutOff(log) && !isCutOff(before.log)) yield `${node} is cut off from the other two zones.`;
  else yield* faults.filter(({ words }) => !old.some((one) => one.words === words)).map(({ words }) => `${node} has a fault: ${words}.`);
  if (old.length && !faults.length) yield `${node} is healed.`;
}

/** @type {(before: Replica, now: Replica) => Generator<string>} */
function* ofRole({ log: old }, { node, log }) {
  if (!log || !old || log.is_dormant) return;
  if (log.leads && (!old.leads || log.term > old.term)) yield `${node} was elected leader of term ${log.term} by a majority, so it has every committed entry.`;
  else if (old.leads && !log.leads) yield `${node} no longer leads${log.term > old.term ? `, and is now in term ${log.term}` : ''}.`;
  else if (log.leads && old.has_lease && !log.has_lease) yield `${node} no longer hears from a majority, so it can commit nothing.`;
}

/** @type {(before: Replica, now: Replica) => Generator<string>} */
function* ofCatchingUp(before, { node, log, isAway }) {
  if (before.isAway && !isAway && !log.leads) yield `${node} has caught up, and has the committed entries up to ${log.committed ?? 0}.`;
}

/** @type {(put: Put, replicas: Replica[]) => string} */
export const ofUnheard = (put, replicas) => `Put ${letterOf(put)} is on ${put.disks} disks but not committed, because the leader ${put.node} has no confirmation from `
  + `${listed(unheardOf(put, replicas))}. This page sees every disk, but a leader knows only what reaches it.`;

/** @type {(put: Put, replicas: Replica[], frame: Frame) => ?(Sentence & {stage: string})} */
function stageOf(put, replicas, { puts }) {
  const { node, entry, outcome, fate, reason } = put;
  const letter = letterOf(put);
  if (put.met_seal) return { stage: 'sealed', text: `Put ${letter} came after the seal, so this shard did not store it, and it has to wait for a child.` };
  if (outcome === 'refused') return { stage: outcome, routine: outcome, text: `${node} refused put ${letter}: ${reason}.` };
  if (!entry) return outcome === 'unknown' ? { stage: outcome, text: `The outcome of put ${letter} is unknown: ${reason}.` } : null;
  if (isLost(put)) return { stage: 'lost', isBad: true, text: `Put ${letter} was acknowledged and is lost: the majority went on without its entry ${entry.index}.` };
  if (fate === 'replaced') return { stage: fate, text: `The majority went on without put ${letter}, whose producer has no acknowledgment and can send it again.` };
  if (fate && hasWaited(put, puts)) return { stage: fate, text: `Put ${letter}, which waited, is committed as entry ${entry.index}.` };
  if (fate) return { stage: fate, routine: fate, text: `Put ${letter} is committed as entry ${entry.index}, because the leader knows that a majority has it on disk.` };
  if (unheardOf(put, replicas).length) return { stage: 'unheard', text: ofUnheard(put, replicas) };

  // Without a fault, an entry is uncommitted for only a moment. The slow motion of a reshard does not count.
  const matters = ({ fault }) => fault !== 'delay';
  const isCalm = replicas.every(({ log, absent }) => !absent && !log?.faults?.some(matters));
  if (isCalm || put.disks > 1) return null;
  if (outcome === 'acknowledged') return { stage: 'early', text: `${node} acknowledged put ${letter} before a majority had its entry ${entry.index} on disk.` };
  return { stage: 'waiting', text: `${node} appended put ${letter} as entry ${entry.index}, and cannot commit it until it knows that two disks have it.` };
}

/** @type {<T>(before: {replicas: Replica[]}, now: {replicas: Replica[]}, tell: (before: Replica, now: Replica) => Generator<T>) => T[]} */
const ofReplicas = (before, now, tell) => now.replicas.flatMap((one) => [...tell(before.replicas.find(({ node }) => node === one.node) ?? one, one)]);

/**
 * The newest account of each node. A node that restarts opens its logs one by one, but returns only once.
 * @type {(frame: Frame) => {replicas: Replica[]}}
 */
function nodesOf({ shards }) {
  const oldestFirst = shards.flatMap(({ replicas }) => replicas).sort((one, other) => one.seen - other.seen);
  return { replicas: [...new Map(oldestFirst.map((replica) => [replica.node, replica])).values()] };
}

/** @type {(before: SeenShard, now: SeenShard) => string[]} */
function ofEnd(before, now) {
  const text = {
    'closed and dormant': `Shard ${now.id} is dormant: its replicas have stopped Raft, and serve its records without a leader.`,
    expired: `Shard ${now.id} has expired after the retention period, and has left the shard map.`,
    deleted: 'The stream was deleted.',
  }[stateOf(now)];
  return text && stateOf(before) !== stateOf(now) ? [text] : [];
}

/** @type {(before: Frame, now: Frame, losses: Map<number, Sentence[]>) => Sentence[]} */
export function story(before, now, losses) {
  const plain = (text) => ({ text });
  const pairs = now.shards.map((shard) => [before.shards.find(({ id }) => id === shard.id) ?? shard, shard]);
  const general = new Set([...ofReplicas(nodesOf(before), nodesOf(now), ofFaults), ...pairs.flatMap((pair) => ofEnd(...pair))]);

  const ofShards = pairs.flatMap(([old, shard]) => {
    const ballots = shard.ballots.filter((ballot) => !isOfNewShard(ballot) && !old.ballots.includes(ballot));
    const ofElections = [...ballots.flatMap(ofBallot), ...ofReplicas(old, shard, ofRole)];
    const ofPuts = now.puts.filter((put) => put.shard === shard.id).flatMap((put) => {
      const earlier = before.puts.find(({ id, number }) => id === put.id && number === put.number);
      const sentence = stageOf(put, shard.replicas, now);
      return sentence && sentence.stage !== (earlier && stageOf(earlier, old.replicas, before)?.stage) ? [sentence] : [];
    });
    const sentences = [...ofElections.map(plain), ...ofPuts, ...losses.get(shard.id), ...ofReplicas(old, shard, ofCatchingUp).map(plain)];
    return now.shards.length > 1 ? sentences.map((one) => ({ ...one, text: `Shard ${shard.id}: ${one.text}` })) : sentences;
  });
  return [...ofReplicas(nodesOf(before), nodesOf(now), ofAbsence), ...[...general].map(plain), ...ofShards];
}
