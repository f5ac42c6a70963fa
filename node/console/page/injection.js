// The orders that inject and heal faults, for all views. No fault that the page ordered before a healing comes after it.

import { order } from './api.js';
import { FAULTS } from './catalog.js';
import { cluster, isDirect } from './model.js';
import { faultToken } from './token.js';
import { listed } from './words.js';

/** How often the user has pressed a button that heals. */
let healings = 0;
/** @type {?string} The node that the user has healed, while faults of others still affect its links. */
let healedNode = null;
/** @type {Set<Promise<unknown>>} */
const pending = new Set();

/**
 * For work that takes several orders. The function that it returns is true until the user heals something.
 * @returns {() => boolean}
 */
export function untilHealed() {
  const before = healings;
  return () => healings === before;
}

/** @type {(fault?: string) => boolean} */
export const isOfProcess = (fault) => ['down', 'paused'].includes(FAULTS[fault]?.effect);

/**
 * Gives an order that injects a fault.
 * @type {(body: object, path?: string) => Promise<void>}
 */
export async function inject(body, path = 'fault') {
  healedNode = null;
  const haltsItself = isOfProcess(body.order?.fault);
  const isHalt = haltsItself || ['halt', 'wipe'].includes(body.do);
  const silencesPage = isHalt && isDirect() && body.az === cluster.me.id;

  // A node that halts itself forgets its clicks, so a late repetition would halt it again.
  const isUnhealed = untilHealed();
  const mayResend = () => isUnhealed() && !haltsItself && !silencesPage;

  const request = order(path, body, { faultToken: faultToken(), mayResend });
  pending.add(request);
  try {
    await request;
  } catch (error) {
    const isExpected = silencesPage && error.wasSent;
    if (!isExpected) throw error;
  } finally {
    pending.delete(request);
  }
}

/**
 * Ends the faults of a node, or of all.
 * @type {(az?: ?string) => Promise<unknown>}
 */
export const endFaults = (az) => order('fault', { do: 'heal', az }, { faultToken: faultToken() });

/**
 * What a button that heals does: it also stops the experiments.
 * @type {(az?: ?string) => Promise<void>}
 */
export async function heal(az) {
  healings += 1;
  await Promise.allSettled(pending);
  await endFaults(az);
  healedNode = az ?? null;
}

/**
 * Why healing a node has not restored its links, or nothing. A fault of a link belongs to one of its ends.
 * @returns {string}
 */
export function whyUnhealed() {
  const healed = cluster.zones.find(({ id }) => id === healedNode);
  const owners = cluster.zones.filter(({ faults }) => faults.some(({ az }) => az?.includes(healed?.az)));
  if (!healed || !owners.length) {
    healedNode = null;
    return '';
  }

  const names = listed(owners.map(({ name }) => name));
  return `Healing ${healed.name} ends only its own faults. A fault of ${names} still affects its links, so heal ${names}.`;
}
