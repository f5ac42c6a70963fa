// The faults of a node, and the experiments that take several orders: a reshard under load, and an unequal election.

import { check, mayHaveEffect, order, sleep } from '../api.js';
import { inject, untilHealed } from '../injection.js';
import { cluster } from '../model.js';
import { MINUTE, SECOND } from '../words.js';
import { isCutOff, leaderOf } from './replica.js';
import { FAULT_MS, cut, endZoneFaults, otherZones, zoneOf } from './zones.js';

/** @import { Failure } from '../api.js' */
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
/** How long a node may take to report its own cut. */
const REPORT_MS = 10 * SECOND;

/** @type {(az: string) => Promise<unknown>} */
export const slow = (az) => inject({ do: 'inject', az, order: { fault: 'slow_disk', delay_ms: SYNC_MS, for_ms: FAULT_MS } });

/** @type {(az: string) => Promise<void>} */
export async function kill(az) {
  const body = cluster.folder ? { do: 'halt', az, how: 'kill', for_ms: KILL_MS } : { do: 'inject', az, order: { fault: 'kill', for_ms: KILL_MS } };
  await inject(body);
}

/**
 * A node has at most one slow motion, so that of an earlier reshard or of another page does not add to this one.
 * @type {(producer: Producer) => Promise<void>}
 */
async function slowDown(producer) {
  const present = producer.shard?.replicas.filter(({ log, absent }) => log && !absent) ?? [];
  const orders = present.map(({ node }) => ({ do: 'inject', az: node, order: { ...SLOW_MOTION, az: otherZones(node) }, is_slow_motion: true }));
  await Promise.all(orders.map((body) => inject(body)));
}

/**
 * The error of one step would say that nothing was changed, although the steps before it have had their effect.
 * @type {(name: string, error: Failure) => Failure}
 */
function stopped(name, error) {
  const effect = mayHaveEffect(error) ? 'may have taken effect' : 'had no effect';
  error.message = `The ${name} has stopped (${error.reason ?? error.message}). That step ${effect}, but the records that this page has put stay in the stream.`;
  return error;
}

/**
 * Splits or merges the key's shard, with puts before, during and after that.
 * @type {(producer: Producer, action: {do: string, shard: number, adjacent?: number}, isSlow: boolean) => Promise<void>}
 */
export async function reshard(producer, action, isSlow) {
  const { watch, hasSeries: hadSeries } = producer;
  const { shard } = action;
  const change = { ...action, stream: watch.stream, incarnation: Number(watch.family.incarnation) };
  const isUnhealed = untilHealed();

  await check(change);
  if (producer.isStopped) return;
  if (isSlow && isUnhealed()) await slowDown(producer);
  await producer.put();
  if (producer.isStopped) return;

  producer.startSeries(PUT_INTERVAL_MS);
  try {
    await order('change', change);
    await producer.until(() => producer.shard?.id !== shard, FAULT_MS);
  } catch (error) {
    throw stopped(action.do, error);
  } finally {
    if (hadSeries && producer.hasSeries) producer.startSeries();
    else producer.stopSeries();
  }
  await producer.put();
}

/**
 * Lets a follower miss two puts, and then leaves it alone with the other follower. It stops when anybody heals, and when
 * the user leaves the view.
 * @type {(producer: Producer) => Promise<void>}
 */
export async function electUnequally(producer) {
  const { replicas } = producer.shard;
  const leader = leaderOf(replicas).node;
  const laggard = replicas.find(({ node }) => node !== leader).node;

  const isUnhealed = untilHealed();
  const isLaggardCut = () => isCutOff(producer.shard?.replicas.find(({ node }) => node === laggard)?.log);
  const goesOn = () => isUnhealed() && !producer.isStopped && isLaggardCut();
  const steps = [
    // A cut only holds messages. The entries must be held at the leader, or they would arrive when the follower is healed.
    () => cut(leader, [zoneOf(laggard)]),
    () => producer.put(),
    () => producer.put(),
    () => cut(leader),
    () => sleep(LOOK_MS),
  ];

  await cut(laggard);
  let isComplete = false;
  try {
    await producer.until(() => isLaggardCut() || !isUnhealed(), REPORT_MS);
    while (steps.length && goesOn()) await steps.shift()();
    isComplete = goesOn();
  } catch (error) {
    throw stopped('experiment', error);
  } finally {
    // Once the user has healed something on this page, the faults that remain are the user's.
    if (isUnhealed()) await Promise.all((isComplete ? [laggard] : [laggard, leader]).map(endZoneFaults));
  }
}
