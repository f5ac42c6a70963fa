// Cuts and heals the whole zone of a node, because the other nodes of a zone relay for one that is cut off.

import { endFaults, heal, inject } from '../injection.js';
import { cluster } from '../model.js';
import { MINUTE } from '../words.js';

export const FAULT_MS = 5 * MINUTE;

/** @type {(node: string) => string} */
export const zoneOf = (node) => cluster.zones.find(({ id }) => id === node).az;
/** @type {(node: string) => string[]} */
export const otherZones = (node) => cluster.firsts.map(({ az }) => az).filter((az) => az !== zoneOf(node));

/**
 * The other nodes of its zone that respond.
 * @type {(node: string) => string[]}
 */
function neighborsOf(node) {
  const neighbors = cluster.zones.filter(({ id, az, health }) => health && id !== node && az === zoneOf(node));
  return neighbors.map(({ id }) => id);
}

/** @type {(node: string, from: string[]) => Promise<void>} */
const cutOne = (node, from) => inject({ do: 'inject', az: node, order: { fault: 'partition', az: from, for_ms: FAULT_MS } });

/** @type {(node: string, from?: string[]) => Promise<unknown>} */
export const cutNeighbors = (node, from = otherZones(node)) => Promise.all(neighborsOf(node).map((neighbor) => cutOne(neighbor, from)));

/** @type {(node: string, from?: string[]) => Promise<unknown>} */
export const cut = (node, from = otherZones(node)) => Promise.all([cutNeighbors(node, from), cutOne(node, from)]);

/** @type {(node: string) => Promise<unknown>} */
export const endZoneFaults = (node) => Promise.all([node, ...neighborsOf(node)].map(endFaults));

/**
 * What a button that heals does. Without a node, it heals all.
 * @type {(node?: ?string) => Promise<void>}
 */
export async function healZone(node) {
  await heal(node);
  if (node) await Promise.all(neighborsOf(node).map(endFaults));
}
