// What the page has seen of a shard and its successors: a frame for each change. Knows neither the page nor the network.

import { gathered } from './elections.js';
import { disksWith, dropped, entryAt, fateOf, holds, isCutOff } from './replica.js';
import { STEP, sentenceOf, stepOf } from './reshard.js';
import { ofDiscard, ofForgetting, story } from './story.js';

/** @import { Ballot } from './elections.js' */
/** @import { Shard } from './family.js' */
/** @import { Entry, Label, Put, Replica } from './replica.js' */
/** @import { Sentence } from './story.js' */
/**
 * @typedef {Shard & {ballots: Ballot[], firsts: Record<string, number>}} SeenShard With the first committed entry of each kind.
 *
 * @typedef {object} Frame
 * @property {number} serial
 * @property {number} time
 * @property {SeenShard[]} shards
 * @property {Put[]} puts
 * @property {Sentence[]} events
 * @property {number} step The step of the reshard that it shows, or 0.
 * @property {boolean} [isLate] Whether its logs were sampled after further steps.
 */

const FRAMES_MAX = 1_500;
/** More than three nodes remember, so that a forgotten put does not return as a new one. */
const PUTS_MAX = 400;
const LABELS_MAX = 100_000;

/** @type {(value: unknown) => string} */
const essence = (value) => JSON.stringify(value, (key, part) => (['seen', 'hits', 'heals_in_ms'].includes(key) ? undefined : part));
/** @type {(shard: number, entry: Entry) => string} */
const labelKey = (shard, { index, term, author }) => `${shard}/${index}/${term}/${author}`;
/** @type {(one: {shards: Shard[]}, other: {shards: Shard[]}) => boolean} */
export const showSameShards = (one, other) => String(one.shards.map(({ id }) => id)) === String(other.shards.map(({ id }) => id));

/** @type {(put: Put, replicas: Replica[]) => Put} */
function judged(put, replicas) {
  const replica = replicas.find(({ node }) => node === put.node);
  const fate = put.fate ?? (put.entry && fateOf(put.entry, replicas));
  const disks = put.entry && replicas.length ? disksWith(put.entry, replicas).length : put.disks;
  const isOrphan = put.outcome === 'waiting' && (!replica || replica.absent || replica.seen > put.seen);
  if (isOrphan) return { ...put, fate, disks, outcome: 'unknown', reason: `${put.node} did not report it` };
  return fate === put.fate && disks === put.disks ? put : { ...put, fate, disks };
}

/** @type {(known: Put[], shards: Shard[]) => Put[]} */
function updated(known, shards) {
  const key = ({ id, number }) => `${id}/${number}`;
  const puts = new Map(known.map((put) => [key(put), put]));
  for (const { id: shard, replicas } of shards.filter(({ hasKey }) => hasKey)) {
    for (const { node, log, seen } of replicas) {
      for (const put of log?.puts ?? []) {
        const old = puts.get(key(put));
        if (old?.outcome !== put.outcome || put.outcome === 'waiting') puts.set(key(put), { ...put, shard, node, seen, fate: old?.fate });
      }
    }
  }

  const newest = [...puts.values()].sort((one, other) => one.number - other.number || one.shard - other.shard).slice(-PUTS_MAX);
  return newest.map((put) => judged(put, shards.find(({ id }) => id === put.shard)?.replicas ?? []));
}

/**
 * Compares a replica with its former state.
 * @type {(replica: Replica, accounts: Replica[], before: Replica[], puts: Put[], time: number) => {replica: Replica, losses: Sentence[]}}
 */
function compared({ node, log, ...rest }, accounts, before, puts, time) {
  const old = before.find((one) => one.node === node);
  const gone = old?.log && log ? dropped(old.log, log) : [];
  const undecided = gone.filter((entry) => fateOf(entry, accounts) !== 'replaced');
  const kept = undecided.filter((entry) => accounts.some((other) => !other.absent && holds(other.log, entry)));
  // After a crash, a node whose account is older may have the entry, and may even have committed it.
  const doubtful = undecided.filter((entry) => !kept.includes(entry) && !entryAt(log, gone[0].index));
  const discarded = gone.filter((entry) => !kept.includes(entry) && !doubtful.includes(entry)).map((entry) => ({ ...entry, time }));

  const losses = [];
  if (kept.length) losses.push(ofForgetting(node, kept, true));
  if (doubtful.length) losses.push(ofForgetting(node, doubtful, false));
  if (discarded.length) losses.push(ofDiscard(node, old.log, discarded, puts));

  const isBehind = () => accounts.some((other) => other.log?.term > log.term) || before.some((other) => other.log?.committed > log.committed);
  const isAway = Boolean(log && (rest.absent || isCutOff(log) || (old?.isAway && isBehind())));
  const bareLog = log && { ...log, puts: [], labels: log.labels && [], ballots: [] };
  return { losses, replica: { ...rest, node, isAway, log: bareLog, discarded: discarded.length ? discarded : old?.discarded } };
}

export class History {
  /** @type {Frame[]} */
  frames = [];
  /** @type {Put[]} */
  #sent = [];
  /** @type {Map<string, Label>} */
  #labels = new Map();
  /** @type {string | undefined} */
  #routine;

  /** @returns {number} */
  nextNumber() {
    return 1 + Math.max(0, ...[...this.#sent, ...this.frames.at(-1)?.puts ?? []].map(({ number }) => number));
  }

  /**
   * Shows a put even if its node dies before it reports it.
   * @param {Pick<Put, 'id' | 'number' | 'shard' | 'node' | 'seen'>} put
   */
  expect(put) {
    this.#sent.push({ ...put, entry: null, outcome: 'waiting' });
  }

  /** @type {(shard: number, entry: Entry) => Label | undefined} */
  labelOf(shard, entry) {
    return this.#labels.get(labelKey(shard, entry));
  }

  /**
   * @param {Shard[]} accounts
   * @param {number} time
   */
  add(accounts, time) {
    const before = this.frames.at(-1);
    const puts = updated([...this.#sent.splice(0), ...before?.puts ?? []], accounts);
    const losses = new Map();
    const shards = accounts.map((shard) => {
      const old = before?.shards.find(({ id }) => id === shard.id);
      const ownPuts = puts.filter((put) => put.shard === shard.id);
      const results = shard.replicas.map((replica) => compared(replica, shard.replicas, old?.replicas ?? [], ownPuts, time));
      losses.set(shard.id, results.flatMap((result) => result.losses));
      const ballots = gathered(old?.ballots ?? [], shard.replicas);
      return { ...shard, replicas: results.map(({ replica }) => replica), ballots, firsts: this.#noteLabels(shard, old?.firsts) };
    });
    if (before && essence([before.shards, before.puts]) === essence([shards, puts])) {
      before.shards = shards;
      return;
    }

    const frame = { time, shards, puts };
    const events = before ? story(before, frame, losses) : [];
    const told = before && showSameShards(before, frame) ? before.step : 0;
    const reached = stepOf(shards);
    if (reached <= told) this.#push({ ...frame, step: reached && told }, events);

    // At full speed, several steps pass between two samples. Each still gets a frame.
    for (let step = told + 1; step <= reached; step++) {
      // The time of a step before the first sample is unknown, so it is no event.
      const sentences = before ? [{ text: sentenceOf(step, shards), isStep: true }] : [];
      this.#push({ ...frame, step, isLate: step < Math.min(reached, STEP.publish) }, [...sentences, ...(step === reached ? events : [])]);
    }
  }

  /** @type {(frame: Omit<Frame, 'serial' | 'events'>, sentences: Sentence[]) => void} */
  #push(frame, sentences) {
    const events = [];
    for (const event of sentences) {
      if (!event.routine || event.routine !== this.#routine) events.push(event);
      this.#routine = event.routine;
    }
    this.frames = [...this.frames.slice(1 - FRAMES_MAX), { ...frame, serial: (this.frames.at(-1)?.serial ?? 0) + 1, events }];
  }

  /** @type {(shard: Shard, known?: SeenShard['firsts']) => SeenShard['firsts']} */
  #noteLabels({ id, replicas }, known) {
    const firsts = { ...known };
    for (const { log } of replicas) {
      for (const [entry, label] of log?.labels ?? []) {
        this.#labels.set(labelKey(id, entry), label);
        if (entry.index <= log.committed) firsts[label.kind] = Math.min(entry.index, firsts[label.kind] ?? Infinity);
      }
    }

    for (const oldest of this.#labels.keys()) {
      if (this.#labels.size <= LABELS_MAX) break;
      this.#labels.delete(oldest);
    }
    return firsts;
  }
}
