// Which shards the view shows: the chosen one, or the parents and children of its split or merge. It follows one hash key
// from each reshard to the next. Knows neither the page nor the network.

/** @import { Replica } from './replica.js' */
/**
 * @typedef {object} Mapped What the metadata says of a shard.
 * @property {number} id
 * @property {'planned' | 'open' | 'closed' | 'expired' | 'deleted'} state
 * @property {number[]} parents
 * @property {string} first Its first hash key.
 * @property {string} last
 * @property {string[]} nodes
 *
 * @typedef {Mapped & {isChild: boolean, hasKey: boolean, replicas: Replica[]}} Shard
 * @typedef {{applied: number, stream: ?{incarnation: string, status: string, shards: Mapped[]}}} ShardMap See `family.rs`.
 */

/** @type {(shard: Mapped) => boolean} */
export const isGone = ({ state }) => state === 'expired' || state === 'deleted';

/**
 * The shard to which the shard map sends the key, if it is among these.
 * @type {(shards: Shard[]) => Shard | undefined}
 */
export const ownerOf = (shards) => shards.find(({ hasKey, state }) => hasKey && state === 'open');

/**
 * A replica knows of the seal and of the opening before the shard map does.
 * @type {(shard: Shard) => string}
 */
export function stateOf({ state, replicas }) {
  const logs = replicas.filter(({ log }) => log).map(({ log }) => log);
  const present = replicas.filter(({ log, absent }) => log && !absent);
  if (state === 'planned') return logs.some((log) => log.awaits_parents === false) ? 'ready' : 'waiting';
  if (state === 'open' && logs.some((log) => log.sealed)) return 'sealed';
  if (state === 'closed' && present.length && present.every(({ log }) => log.is_dormant)) return 'closed and dormant';
  return state;
}

export class Family {
  /** @type {?string} The hash key of the page's puts. */
  key = null;
  /** @type {Map<number, Mapped>} */
  #shards = new Map();
  #applied = -1;
  /** @type {?string} */
  incarnation = null;
  #isDeleted = false;
  /** Whoever chooses a reshard of the past wants to stay with it. */
  #follows = false;

  /** @param {number} base The chosen shard. */
  constructor(base) {
    this.base = base;
  }

  /**
   * Only the newest map counts, because a node that is cut off has an old one.
   * @param {ShardMap} map
   * @param {number[]} asked The shards that the map must have, unless they have expired.
   */
  learn({ applied, stream }, asked) {
    if (applied < this.#applied) return;
    const hasShard = stream?.shards.length > 0 && stream.status !== 'DELETING';
    if (!this.incarnation && !hasShard) return;

    this.#applied = applied;
    this.incarnation ??= stream.incarnation;
    this.#isDeleted = stream?.incarnation !== this.incarnation || stream.status === 'DELETING';
    if (this.#isDeleted) return;

    for (const id of asked) this.#shards.set(id, { ...this.#shard(id), state: 'expired' });
    for (const shard of stream.shards) this.#shards.set(shard.id, shard);
    this.key ??= this.#shard(this.base).first;
    this.#follows ||= Boolean(ownerOf(this.shown()));
  }

  /** Goes on to the next reshard of the key, if one has begun. */
  advance() {
    const heir = this.shown().find(({ isChild, hasKey }) => isChild && hasKey);
    if (this.#follows && heir && this.#childrenOf(heir.id).length) this.base = heir.id;
  }

  /** @returns {Omit<Shard, 'replicas'>[]} Parents first. Empty until a node has reported its map. */
  shown() {
    if (!this.incarnation) return [];
    const children = this.#childrenOf(this.base);
    const parents = (children[0]?.parents ?? [this.base]).map((id) => this.#shard(id));
    return [...parents, ...children].map((shard) => ({
      ...shard,
      state: this.#isDeleted ? 'deleted' : shard.state,
      isChild: children.includes(shard),
      hasKey: BigInt(shard.first) <= BigInt(this.key ?? 0) && BigInt(this.key ?? 0) <= BigInt(shard.last),
    }));
  }

  /** @returns {number[]} The shards to ask about. */
  ids() {
    return this.incarnation ? this.shown().map(({ id }) => id) : [this.base];
  }

  /**
   * The other child of the split that made a shard, while it is open.
   * @type {(shard: Mapped) => Mapped | undefined}
   */
  siblingOf(shard) {
    return this.#childrenOf(shard.parents[0]).find(({ id, state }) => id !== shard.id && state === 'open');
  }

  /** @type {(id: number) => Mapped} */
  #shard(id) {
    return this.#shards.get(id) ?? { id, state: 'expired', parents: [], first: '1', last: '0', nodes: [] };
  }

  /** @type {(id: number) => Mapped[]} */
  #childrenOf(id) {
    return [...this.#shards.values()].filter(({ parents }) => parents.includes(id));
  }
}
