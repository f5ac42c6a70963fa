// The errors of buttons. Each is shown until its cause has ended.

import { troubles } from './condition.js';
import { fill, theirs } from './dom.js';
import { cluster } from './model.js';
import { SECOND } from './words.js';

/** @import { Cause, Failure } from './api.js' */

/** Time to read an error whose cause ends at once. */
const SHOWN_MS_MIN = 5 * SECOND;

const streamNamed = (name) => cluster.streams.find((stream) => stream.name === name);
const activeFaults = () => cluster.zones.flatMap(({ id, halted, faults }) => [halted ?? [], faults.map(({ words }) => words)].flat().map((one) => `${id}: ${one}`));

/** Slow links leave every group its leader, so a majority is back only once the faults of that time are not all there. */
function hasMajorities(_, faultsThen) {
  const faultsNow = activeFaults();
  const hasSameFaults = faultsThen.length > 0 && faultsThen.every((fault) => faultsNow.includes(fault));
  return !hasSameFaults && cluster.groups.every(({ leader }) => leader);
}

/**
 * By the kind of a cause: whether it has ended. A wrong request ends only when the user changes it.
 * @type {Record<string, (cause: Cause, faultsThen: string[]) => boolean>}
 */
const HAS_ENDED = {
  silence: () => true,
  majority: hasMajorities,
  node: ({ node }) => cluster.zones.every(({ id, health, halted }) => id !== node || (health && !halted)),
  changing: ({ stream }) => (streamNamed(stream)?.status ?? 'ACTIVE') === 'ACTIVE',
  exists: ({ stream }) => !streamNamed(stream),
  trouble: () => !troubles().length && cluster.zones.every(({ lacks }) => !lacks),
};

/** @type {Notice[]} */
const notices = [];

/** The place at which some buttons show their last error. */
export class Notice {
  /** @type {?{error: Failure, time: number, faults: string[], remainder: string}} */
  #shown = null;

  /** @param {HTMLElement} element */
  constructor(element) {
    this.element = element;
    notices.push(this);
  }

  /**
   * @param {Failure} error
   * @param {string} remainder What is still true when the cause has ended.
   */
  show(error, remainder = '') {
    this.#shown = { error, time: performance.now(), faults: activeFaults(), remainder };
    fill(this.element, theirs(error.message));
  }

  clear() {
    this.#shown = null;
    fill(this.element);
  }

  /** The user has changed what is asked for. */
  clearRefusal() {
    if (['request', 'exists'].includes(this.#shown?.error.cause?.kind)) this.clear();
  }

  clearIfOutdated() {
    if (!this.#shown || cluster.askedAt < this.#shown.time + SHOWN_MS_MIN) return;
    const { error: { cause }, faults, remainder } = this.#shown;
    if (!HAS_ENDED[cause?.kind]?.(cause, faults)) return;

    this.#shown = null;
    fill(this.element, remainder);
  }
}

export function clearOutdatedErrors() {
  for (const notice of notices) notice.clearIfOutdated();
}
