// Asks each node for its own account of the shown shards. A node that hangs does not hold up the others.

import { ask, sleep } from '../api.js';
import { Family, isGone } from './family.js';
import { History } from './history.js';
import { UNREACHABLE } from './replica.js';
import { STEP } from './reshard.js';

/** @import { Frame } from './history.js' */
/** @import { Replica } from './replica.js' */

/** How long a frame waits for all accounts. The first one waits longer, so that old puts are not told as news. */
const PATIENCE_MS = 150;
const FIRST_PATIENCE_MS = 1_500;
/** After so long without a response, a node's last account no longer counts as the present. */
const SILENCE_MS = 2_000;
const SEARCH_MS = 30_000;
const UNLABELED_MAX = 64;

export class Watch {
  history = new History();
  /** @type {number[]} The entries in sight whose labels the page lacks. */
  unlabeled = [];
  /** @type {string[]} The actions that the user may not do to the stream. */
  denied = [];
  /** Whether another cluster has taken over the address. */
  isObsolete = false;
  /** @type {string | undefined} */
  clusterId;
  /** The highest number of a put that is known for the stream. */
  lastPut = 0;
  /** @type {Set<string>} The nodes that have a row. Later ones are added below, so that no row changes its node. */
  rows = new Set();
  /** @type {Map<string, Replica>} By shard and node. */
  #replicas = new Map();
  /** @type {Set<string>} */
  #asked = new Set();
  /** @type {Map<string, number>} Since when each node owes a response. */
  #owing = new Map();

  /**
   * @param {string} stream
   * @param {number} shard
   */
  constructor(stream, shard) {
    this.stream = stream;
    this.family = new Family(shard);
  }

  /** @returns {Frame | undefined} */
  get now() {
    return this.history.frames.at(-1);
  }

  async checkRights() {
    // The node checks each order anyway.
    this.denied = (await ask('denied', { stream: this.stream }).catch(() => this)).denied;
  }

  /** The nodes forget the numbers of puts when they restart, but the stream has them. */
  async findLastPut() {
    const { number } = await ask('last-put', { stream: this.stream }, SEARCH_MS);
    this.lastPut = Math.max(this.lastPut, number);
  }

  /** @param {string[]} members The nodes of the cluster, in the order of their rows. */
  async sample(members) {
    if (this.now?.step === STEP.read) this.family.advance();
    const asked = String(this.family.ids());
    await this.#askAll(members);
    const hasNewShards = String(this.family.ids()) !== asked;
    if (hasNewShards) await this.#askAll(members);

    const shards = this.family.shown().map((shard) => {
      const holders = members.filter((node) => shard.nodes.includes(node) && !isGone(shard));
      return { ...shard, replicas: holders.map((node) => this.#replica(shard.id, node)) };
    });
    const holdsOne = (node) => shards.some(({ replicas }) => replicas.some((replica) => replica.node === node));
    for (const node of members.filter(holdsOne)) this.rows.add(node);
    if (shards.length) this.history.add(shards, Date.now());
  }

  /** @param {string[]} members */
  async #askAll(members) {
    const holders = members.filter((node) => this.family.shown().some(({ nodes }) => nodes.includes(node)));
    const responses = (holders.length ? holders : members).filter((node) => !this.#asked.has(node)).map((node) => this.#ask(node));
    await Promise.race([Promise.all(responses), sleep(this.now ? PATIENCE_MS : FIRST_PATIENCE_MS)]);
  }

  /** @type {(shard: number, node: string) => Replica} */
  #replica(shard, node) {
    const replica = this.#replicas.get(`${shard}/${node}`) ?? { node, log: null, seen: 0, absent: null };
    // A failure of the page's own connection says nothing about that node.
    const since = this.#owing.get(node);
    return Date.now() - since > SILENCE_MS ? { ...replica, absent: UNREACHABLE, since } : replica;
  }

  /** @param {string} node */
  async #ask(node) {
    const seen = Date.now();
    const ids = this.family.ids();
    this.#asked.add(node);
    if (!this.#owing.has(node)) this.#owing.set(node, seen);
    const account = await ask('family', { stream: this.stream, node, shard: ids, index: this.unlabeled.slice(0, UNLABELED_MAX) }).catch(() => null);
    this.#asked.delete(node);
    if (!account) return;

    this.#owing.delete(node);
    this.clusterId ??= account.cluster;
    this.isObsolete ||= !account.absent && account.cluster !== this.clusterId;
    if (this.isObsolete) return;

    if (account.map) this.family.learn(account.map, ids);
    const stream = account.map?.stream;
    if (stream?.incarnation === this.family.incarnation) this.lastPut = Math.max(this.lastPut, stream.last_put ?? 0);

    for (const id of ids) {
      const log = account.absent ? account : account.logs[id] ?? { absent: 'has not opened this log' };
      const awaitsMap = account.map?.stream?.shards.some((shard) => shard.id === id && shard.state === 'planned');
      const known = this.#replica(id, node);
      const since = known.absent ? known.since : seen;
      this.#replicas.set(`${id}/${node}`, log.absent ? { ...known, absent: log.absent, since } : { node, log, seen, absent: null, awaitsMap });
    }
  }
}
