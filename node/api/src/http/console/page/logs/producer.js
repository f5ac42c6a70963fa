// The page as a producer of one key. A series sends each put only when the one before has ended, and sends a put that a
// sealed shard has refused to the child. No other put is retried.

import { order } from '../api.js';
import { faultToken } from '../token.js';
import { MINUTE, SECOND } from '../words.js';
import { ownerOf } from './family.js';
import { leaderOf, letterOf } from './replica.js';
import { sleep } from './watch.js';

/** @import { Shard } from './family.js' */
/** @import { Put } from './replica.js' */
/** @import { Watch } from './watch.js' */

export const FAULT_MS = 5 * MINUTE;
const ATTEMPTS = 4;
const CHECK_MS = 30;
/** Longer than the deadline of a put. */
const OUTCOME_MS = 12 * SECOND;
const ELECTION_MS = 3 * SECOND;

/**
 * For an order that is safe to repeat. A load balancer closes the connections of a node that is cut off.
 * @type {(path: string, body: object, token?: string) => Promise<unknown>}
 */
export async function insist(path, body, token) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await order(path, body, token);
    } catch (error) {
      if (error.status || attempt === ATTEMPTS) throw error;
      await sleep(SECOND / 4);
    }
  }
}

export class Producer {
  /** Set for good when the user leaves the view or the shard. */
  isStopped = false;
  /** @type {?symbol} */
  #series = null;
  #lastNumber = 0;
  /** How many puts have met a seal, and wait for a child. */
  #waiting = 0;
  /** @type {Promise<unknown>} */
  #lastPut = Promise.resolve();

  /**
   * @param {Watch} watch
   * @param {(error: Error) => void} complain Gets the error that ends a series or a put.
   */
  constructor(watch, complain) {
    this.watch = watch;
    this.complain = complain;
  }

  /** @returns {Shard | undefined} */
  get shard() {
    return ownerOf(this.watch.now.shards);
  }

  /** @returns {boolean} */
  get hasSeries() {
    return this.#series !== null;
  }

  /**
   * Waits until `find` finds something, the time is over, or the producer is stopped.
   * @type {<T>(find: () => T, limit: number) => Promise<T>}
   */
  async until(find, limit) {
    const end = Date.now() + limit;
    while (!find() && !this.isStopped && Date.now() < end) await sleep(CHECK_MS);
    return find();
  }

  /** @returns {Promise<Put | undefined>} The put, once it has ended. */
  put() {
    this.#lastPut = this.#lastPut.catch(() => {}).then(() => this.#deliver());
    return this.#lastPut;
  }

  /**
   * Waits for earlier puts only during a reshard, where it could overtake them.
   * @returns {Promise<Put | undefined>}
   */
  putAtOnce() {
    const isResharding = this.#waiting > 0 || this.watch.now.shards.some(({ state }) => state === 'planned');
    if (isResharding) return this.put();

    const put = this.#deliver();
    this.#lastPut = Promise.allSettled([this.#lastPut, put]);
    return put;
  }

  /** The node puts twice, right after it has cut itself off. */
  async putAtIsolatedLeader() {
    await this.#send(this.#newPut(2), true);
  }

  /** @param {number} interval The least time from one put to the next. */
  async startSeries(interval = SECOND) {
    const own = Symbol('series');
    this.#series = own;
    while (this.#series === own && !this.isStopped) {
      const pause = sleep(interval);
      await this.put().catch((error) => {
        // Any other failure shows as the outcome of its put.
        if (error.status < 500 || !this.shard) {
          this.stopSeries();
          this.complain(error);
        }
      });
      await pause;
    }
  }

  stopSeries() {
    this.#series = null;
  }

  /** @type {(count: number) => {id: number, number: number}} */
  #newPut(count) {
    const number = Math.max(this.#lastNumber + 1, this.watch.history.nextNumber());
    this.#lastNumber = number + count - 1;
    // Half of the range leaves room for the IDs of its further attempts.
    return { id: crypto.getRandomValues(new Uint32Array(1))[0] >>> 1, number };
  }

  /** @returns {boolean} */
  #hasLeader() {
    const replicas = this.shard?.replicas ?? [];
    const leader = leaderOf(replicas);
    // A voter may report a new term before its winner does.
    const isDeposed = replicas.some(({ log }) => log?.term > leader?.log.term);
    return Boolean(leader?.log.has_lease) && !isDeposed && !leader.awaitsMap;
  }

  /** @returns {Promise<Put | undefined>} */
  async #deliver() {
    await this.until(() => this.#hasLeader(), ELECTION_MS);
    const first = this.#newPut(1);
    for (let { id } = first; !this.isStopped; id++) {
      await this.#send({ ...first, id }, false);
      const hasEnded = (put) => put.id === id && (put.outcome !== 'waiting' || put.fate);
      const put = await this.until(() => this.watch.now.puts.find(hasEnded), OUTCOME_MS);
      if (!put?.met_seal) return put;

      this.#waiting += 1;
      await this.until(() => this.shard?.id !== put.shard && this.#hasLeader(), FAULT_MS);
      this.#waiting -= 1;
      if (this.isStopped) this.complain(new Error(`Put ${letterOf(put)} is not stored, because the page stopped retrying it when you left.`));
    }
    return undefined;
  }

  /** @type {(put: {id: number, number: number}, cutsOff: boolean) => Promise<void>} */
  async #send({ id, number }, cutsOff) {
    const { shard, watch: { stream, family, history } } = this;
    if (!shard) throw new Error('This shard accepts no more records. Select an open one.');
    const informed = shard.replicas.filter(({ absent, awaitsMap }) => !absent && !awaitsMap);
    const target = leaderOf(informed) ?? (cutsOff ? null : informed[0]);
    if (!target) throw new Error('The shard has no leader. Wait for the election, or heal the nodes.');

    const put = { id, number, shard: shard.id, node: target.node };
    const body = { ...put, stream, cut_off_ms: cutsOff ? FAULT_MS : null, hash_key: family.key };
    const error = await insist('probe', body, cutsOff ? faultToken() : '').then(() => null, (failure) => failure);

    const mayBeSent = !error?.status || error.status >= 500;
    if (mayBeSent) for (const later of cutsOff ? [0, 1] : [0]) history.expect({ ...put, number: number + later, seen: Date.now() });
    else this.#lastNumber = number - 1;
    if (error) throw error;
  }
}
