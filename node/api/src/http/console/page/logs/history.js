// What the page has seen of one shard: a frame for each change. Knows neither the page nor the network.

import { dropped, fateOf, holds, isCutOff } from './replica.js';
import { ofDiscard, ofForgetting, story } from './story.js';

/** @import { Put, Replica } from './replica.js' */
/** @import { Sentence } from './story.js' */
/** @typedef {{serial: number, time: number, replicas: Replica[], puts: Put[], events: Sentence[]}} Frame */

const FRAMES_MAX = 1_500;
/** More than three nodes remember, so that a forgotten put does not return as a new one. */
const PUTS_MAX = 400;

/** @type {(value: unknown) => string} */
const essence = (value) => JSON.stringify(value, (key, part) => (['seen', 'hits', 'heals_in_ms'].includes(key) ? undefined : part));

/** @type {(known: Put[], replicas: Replica[]) => Put[]} */
function updated(known, replicas) {
  const key = ({ id, number }) => `${id}/${number}`;
  const puts = new Map(known.map((put) => [key(put), put]));
  for (const { node, log, seen } of replicas) {
    for (const put of log?.puts ?? []) {
      const old = puts.get(key(put));
      if (old?.outcome !== put.outcome || put.outcome === 'waiting') puts.set(key(put), { ...put, node, seen, fate: old?.fate });
    }
  }
  return [...puts.values()].sort((one, other) => one.number - other.number).slice(-PUTS_MAX).map((put) => {
    const replica = replicas.find(({ node }) => node === put.node);
    const fate = put.fate ?? (put.entry && fateOf(put.entry, replicas));
    const isOrphan = put.outcome === 'waiting' && (!replica || replica.absent || replica.seen > put.seen);
    if (isOrphan) return { ...put, fate, outcome: 'unknown', reason: `${put.node} did not report it` };
    return fate === put.fate ? put : { ...put, fate };
  });
}

export class History {
  /** @type {Frame[]} */
  frames = [];
  /** @type {Put[]} */
  #sent = [];
  /** @type {string | undefined} */
  #routine;

  /** @returns {number} */
  nextNumber() {
    return 1 + Math.max(0, ...[...this.#sent, ...this.frames.at(-1)?.puts ?? []].map(({ number }) => number));
  }

  /**
   * Shows a put even if its node dies before it reports it.
   * @param {Pick<Put, 'id' | 'number' | 'node' | 'seen'>} put
   */
  expect(put) {
    this.#sent.push({ ...put, entry: null, outcome: 'waiting' });
  }

  /**
   * @param {Replica[]} accounts
   * @param {number} time
   */
  add(accounts, time) {
    const before = this.frames.at(-1);
    const puts = updated([...this.#sent.splice(0), ...before?.puts ?? []], accounts);
    const discards = [];
    const replicas = accounts.map(({ node, log, ...rest }) => {
      const old = before?.replicas.find((one) => one.node === node);
      const gone = old?.log && log ? dropped(old.log, log) : [];
      const kept = gone.filter((entry) => fateOf(entry, accounts) !== 'replaced' && accounts.some((other) => holds(other.log, entry)));
      const discarded = gone.filter((entry) => !kept.includes(entry)).map((entry) => ({ ...entry, time }));
      if (kept.length) discards.push(ofForgetting(node, kept));
      if (discarded.length) discards.push(ofDiscard(node, old.log, discarded, puts));
      const isBehind = () => accounts.some((other) => other.log?.term > log.term) || before.replicas.some((other) => other.log?.committed > log.committed);
      const isAway = Boolean(log && (rest.absent || isCutOff(log) || (old?.isAway && isBehind())));
      return { ...rest, node, isAway, log: log && { ...log, puts: [] }, discarded: discarded.length ? discarded : old?.discarded };
    });
    if (before && essence([before.replicas, before.puts]) === essence([replicas, puts])) {
      before.replicas = replicas;
      return;
    }
    const frame = { serial: (before?.serial ?? 0) + 1, time, replicas, puts, events: [] };
    for (const event of before ? story(before, frame, discards) : []) {
      if (!event.routine || event.routine !== this.#routine) frame.events.push(event);
      this.#routine = event.routine;
    }
    this.frames = [...this.frames.slice(1 - FRAMES_MAX), frame];
  }
}
