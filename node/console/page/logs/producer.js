// The page as a producer of one key. A series sends each put only when the one before has ended, and sends a put that a
// sealed shard has refused to the child. No other put is retried.

import { failure, mayHaveEffect, order, sleep } from '../api.js';
import { inject } from '../injection.js';
import { SECOND, capital } from '../words.js';
import { ownerOf } from './family.js';
import { returnNumbers, takeNumbers } from './numbers.js';
import { areUnreachable, leaderOf, letterOf } from './replica.js';
import { FAULT_MS, cutNeighbors } from './zones.js';

/** @import { Shard } from './family.js' */
/** @import { Put } from './replica.js' */
/** @import { Watch } from './watch.js' */

const PUTS_AFTER_CUT = 2;
const CHECK_MS = 30;
/** Longer than the deadline of a put. */
const OUTCOME_MS = 12 * SECOND;
const ELECTION_MS = 3 * SECOND;

const NOT_PUT = 'Nothing was put, so you can try again.';
const unreachable = () => failure('This page cannot reach the cluster', 'silence', NOT_PUT);

export class Producer {
  /** Set for good when the user leaves the view or the shard. */
  isStopped = false;
  /** @type {?symbol} */
  #series = null;
  /** How many puts have met a seal, and wait for a child. */
  #waiting = 0;
  /** @type {Promise<unknown>} */
  #lastPut = Promise.resolve();
  /** @type {?Promise<void>} The search for the last number in the stream. */
  #search = null;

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

  /** The node puts twice, right after it has cut itself off. Ends when the page has seen that. */
  async putAtIsolatedLeader() {
    await this.#learnLastNumber();
    const { id } = await this.#send(this.#newPut(PUTS_AFTER_CUT), true);
    await this.until(() => this.watch.now.puts.some((put) => put.id === id && (put.entry || put.outcome !== 'waiting')), OUTCOME_MS);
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

  /** Before the first put. */
  async #learnLastNumber() {
    this.#search ??= this.watch.findLastPut();
    try {
      await this.#search;
    } catch (error) {
      this.#search = null;
      throw error.status ? failure(capital(error.reason), error.cause.kind, NOT_PUT) : unreachable();
    }
  }

  /** @type {(count: number) => {id: number, number: number}} */
  #newPut(count) {
    const number = takeNumbers(this.watch, count);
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
    await this.#learnLastNumber();
    await this.until(() => this.#hasLeader(), ELECTION_MS);
    let attempt = null;
    while (!this.isStopped) {
      attempt = await this.#send(attempt ? { ...attempt, id: attempt.id + 1 } : this.#newPut(1), false);
      const { id } = attempt;
      const hasEnded = (put) => put.id === id && (put.outcome !== 'waiting' || put.fate);
      const put = await this.until(() => this.watch.now.puts.find(hasEnded), OUTCOME_MS);
      if (!put?.met_seal) return put;

      this.#waiting += 1;
      await this.until(() => this.shard?.id !== put.shard && this.#hasLeader(), FAULT_MS);
      this.#waiting -= 1;
      if (this.isStopped) this.complain(failure(`Put ${letterOf(put)} is not stored, because the page stopped retrying it when you left.`, 'request'));
    }
    return undefined;
  }

  /**
   * The node that gets the next put.
   * @type {(cutsOff: boolean) => string}
   */
  #target(cutsOff) {
    if (!this.shard) throw failure('This shard accepts no more records', 'request', 'Nothing was put: select an open shard.');
    if (areUnreachable(this.shard.replicas)) throw unreachable();

    const informed = this.shard.replicas.filter(({ absent, awaitsMap }) => !absent && !awaitsMap);
    const target = leaderOf(informed) ?? (cutsOff ? null : informed[0]);
    if (!target) throw failure('No replica reports that it leads', 'majority', 'Nothing was put: wait for the election, or heal the nodes.');
    return target.node;
  }

  /**
   * Returns the put as it was sent: it gets a later number if another page has just taken its own.
   * @type {(put: {id: number, number: number}, cutsOff: boolean) => Promise<{id: number, number: number}>}
   */
  async #send({ id, number }, cutsOff) {
    const { stream, family, history } = this.watch;
    const count = cutsOff ? PUTS_AFTER_CUT : 1;
    const put = { id, number };
    try {
      put.node = this.#target(cutsOff);
      put.shard = this.shard.id;
      if (cutsOff) await cutNeighbors(put.node);
    } catch (error) {
      returnNumbers(this.watch, number, count);
      throw error;
    }

    const body = { ...put, stream, cut_off_ms: cutsOff ? FAULT_MS : null, hash_key: family.key };
    const request = cutsOff ? inject(body, 'probe') : order('probe', body);
    const error = await request.then(() => null, (reason) => reason);
    if (error?.cause.kind === 'number_taken') return this.#send(this.#newPut(count), cutsOff);

    const mayBeSent = !error || mayHaveEffect(error);
    if (mayBeSent) for (let later = 0; later < count; later++) history.expect({ ...put, number: number + later, seen: Date.now() });
    else returnNumbers(this.watch, number, count);
    if (error) throw error;
    return put;
  }
}
