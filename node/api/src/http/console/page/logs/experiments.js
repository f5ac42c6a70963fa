// The faults of a node, and the experiments that take several orders: a reshard under load, and an unequal election.

import { order } from '../api.js';
import { cluster } from '../model.js';
import { faultToken } from '../token.js';
import { MINUTE, SECOND } from '../words.js';
import { FAULT_MS, insist } from './producer.js';
import { leaderOf } from './replica.js';
import { sleep } from './watch.js';

/** @import { Producer } from './producer.js' */

/** Short, because no node is left to heal the others if all three are killed. */
const KILL_MS = MINUTE;
/** Long enough to see, and too short to count as a stalled disk. */
const SYNC_MS = 800;
/** Stretches a reshard to about five seconds. It ends by itself, because healing would end a cut too. */
const SLOW_MOTION = { fault: 'delay', direction: 'to', delay_ms: 150, for_ms: 9 * SECOND };
/** Shorter than the time for which a parent is sealed in slow motion, so that a put meets the seal. */
const PUT_INTERVAL_MS = 600;
/** Time to see the unequal logs, which the election evens out at once. */
const LOOK_MS = 3 * SECOND;

/** @type {(body: object) => Promise<unknown>} */
const fault = (body) => insist('fault', body, faultToken());
/** @type {(node: string) => string} */
const zoneOf = (node) => cluster.zones.find(({ id }) => id === node).az;
/** @type {(node: string) => string[]} */
const otherZones = (node) => cluster.firsts.map(({ az }) => az).filter((az) => az !== zoneOf(node));

/** @type {(az: string, from?: string[]) => Promise<unknown>} */
export const cut = (az, from = otherZones(az)) => fault({ do: 'inject', az, order: { fault: 'partition', az: from, for_ms: FAULT_MS } });
/** @type {(az: string) => Promise<unknown>} */
export const slow = (az) => fault({ do: 'inject', az, order: { fault: 'slow_disk', delay_ms: SYNC_MS, for_ms: FAULT_MS } });
/** @type {(az?: string) => Promise<unknown>} */
export const heal = (az) => fault({ do: 'heal', az });

/** @type {(az: string) => Promise<void>} */
export async function kill(az) {
  const body = cluster.folder ? { do: 'halt', az, how: 'kill', for_ms: KILL_MS } : { do: 'inject', az, order: { fault: 'kill', for_ms: KILL_MS } };
  // The node that takes the order may be the one that dies.
  await order('fault', body, faultToken()).catch((error) => { if (error.status) throw error; });
}

/** @type {(producer: Producer) => Promise<void>} */
async function slowDown(producer) {
  const present = () => producer.shard?.replicas.filter(({ log, absent }) => log && !absent) ?? [];
  const isPrompt = ({ log }) => !log.faults?.some((one) => one.fault === 'delay');
  // The slow motion of the previous reshard must neither add to this one, nor end in its middle.
  await producer.until(() => present().every(isPrompt), SLOW_MOTION.for_ms);
  if (producer.isStopped) return;
  await Promise.all(present().filter(isPrompt).map(({ node }) => fault({ do: 'inject', az: node, order: { ...SLOW_MOTION, az: otherZones(node) } })));
}

/**
 * Splits or merges the key's shard, with puts before, during and after that.
 * @type {(producer: Producer, change: {do: string, adjacent?: number}, isSlow: boolean) => Promise<void>}
 */
export async function reshard(producer, change, isSlow) {
  const { shard: { id: shard }, watch, hasSeries: hadSeries } = producer;
  if (isSlow) await slowDown(producer);
  await producer.put();
  if (producer.isStopped) return;

  producer.startSeries(PUT_INTERVAL_MS);
  try {
    await order('change', { ...change, stream: watch.stream, shard });
    await producer.until(() => producer.shard?.id !== shard, FAULT_MS);
  } finally {
    if (hadSeries && producer.hasSeries) producer.startSeries();
    else producer.stopSeries();
  }
  await producer.put();
}

/**
 * Lets a follower miss two puts, and then leaves it alone with the other follower.
 * @type {(producer: Producer) => Promise<void>}
 */
export async function electUnequally(producer) {
  const { replicas } = producer.shard;
  const leader = leaderOf(replicas);
  const laggard = replicas.find((replica) => replica !== leader);
  await cut(laggard.node);
  // A cut only holds messages. The entries must be held at the leader, or they would arrive when the follower is healed.
  await cut(leader.node, [zoneOf(laggard.node)]);
  await producer.put();
  await producer.put();

  await (producer.isStopped ? heal(leader.node) : cut(leader.node));
  await sleep(LOOK_MS);
  await heal(laggard.node);
}
