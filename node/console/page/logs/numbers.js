// The numbers of the page's puts, which give their letters and their data. They rise through all shards of a stream, so
// that two puts never look like one that was stored twice.

/** @import { Watch } from './watch.js' */

/** The browser keeps the last number, because a node forgets it when it restarts. */
const keyOf = (watch) => `tristream-last-put/${watch.clusterId}/${watch.family.incarnation}`;
const lastTaken = (watch) => Number(localStorage.getItem(keyOf(watch)));

/**
 * Reserves `count` numbers, and returns the first.
 * @type {(watch: Watch, count: number) => number}
 */
export function takeNumbers(watch, count) {
  const first = Math.max(lastTaken(watch) + 1, watch.lastPut + 1, watch.history.nextNumber());
  localStorage.setItem(keyOf(watch), first + count - 1);
  return first;
}

/**
 * Frees the numbers of puts that were never made, unless later ones are in use.
 * @type {(watch: Watch, first: number, count: number) => void}
 */
export function returnNumbers(watch, first, count) {
  if (lastTaken(watch) === first + count - 1) localStorage.setItem(keyOf(watch), first - 1);
}
