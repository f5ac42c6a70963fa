// Asks each replica of a shard for its own account. A node that hangs does not hold up the others.

import { ask } from '../api.js';
import { History } from './history.js';

/** @import { Replica } from './replica.js' */

/** How long a frame waits for all accounts. The first one waits longer, so that old puts are not told as news. */
const PATIENCE_MS = 150;
const FIRST_PATIENCE_MS = 1_500;

/** @type {(time: number) => Promise<void>} */
export const sleep = (time) => new Promise((resolve) => { setTimeout(resolve, time); });

export class Watch {
  history = new History();
  /** @type {Map<string, Replica>} */
  #replicas = new Map();
  /** @type {Set<string>} */
  #asked = new Set();

  /** @param {{id: number, stream: string, shard: number}} group */
  constructor(group) {
    this.group = group;
  }

  /** @param {string[]} nodes */
  async sample(nodes) {
    const responses = nodes.filter((node) => !this.#asked.has(node)).map((node) => this.#ask(node));
    await Promise.race([Promise.all(responses), sleep(this.history.frames.length ? PATIENCE_MS : FIRST_PATIENCE_MS)]);
    this.history.add(nodes.map((node) => this.#replica(node)), Date.now());
  }

  /** @type {(node: string) => Replica} */
  #replica(node) {
    return this.#replicas.get(node) ?? { node, log: null, seen: 0, absent: null };
  }

  /** @param {string} node */
  async #ask(node) {
    const seen = Date.now();
    this.#asked.add(node);
    // A failure of the page's own connection says nothing about that node, whose account only grows older.
    const log = await ask('log', { group: this.group.id, node }).catch(() => null);
    this.#asked.delete(node);
    if (!log) return;
    const old = this.#replica(node);
    // A new cluster at the same address uses the same group IDs.
    if (old.log && !log.absent && old.log.cluster !== log.cluster) [this.history, this.#replicas] = [new History(), new Map()];
    this.#replicas.set(node, log.absent ? { ...old, absent: log.absent } : { node, log, seen, absent: null });
  }
}
