// What happened within the hour. What goes on from one point to the next is one event.

import { STEP, cluster, hour } from './model.js';
import { HALTS, listed, several, visible } from './words.js';

/** Of one point: kind, subject, number, and the words for the sum of such numbers. */
function* happenings({ elected, returned, faults, silent, halts, throttled, busy }) {
  for (const words of faults) yield ['fault', words, 1, () => visible(words)];
  for (const zone of silent) {
    const { id, name = 'A node' } = cluster.zones[zone] ?? {};
    const state = HALTS[halts?.[id]];
    const words = state ? `${name} was ${state}` : `${name} did not respond`;
    yield ['fault', words, 1, () => words];
  }
  if (elected) yield ['elected', '', elected, (sum) => `${several(sum, 'group')} elected a new leader`];
  if (returned) yield ['returned', '', returned, (sum) => `leadership of ${several(sum, 'group')} returned to the preferred leader`];
  if (throttled) yield ['throttled', '', (throttled * STEP) / 1000, (sum) => `${several(Math.round(sum), 'put')} throttled`];
  for (const [id, percent] of Object.entries(busy)) {
    if (percent > 100) yield ['hot', id, 1, () => `${cluster.byId.get(Number(id))?.name ?? 'a shard'} exceeded its capacity`];
  }
}

/** Oldest first. */
export function events() {
  const [found, newest] = [[], new Map()];
  for (const point of hour.points) {
    for (const [kind, subject, number, words] of happenings(point)) {
      let event = newest.get(kind + subject);
      if (!event || point.time - event.until > STEP) {
        event = { kind, time: point.time - STEP, number: 0 };
        newest.set(kind + subject, event);
        found.push(event);
      }
      event.number += number;
      Object.assign(event, { until: point.time, words: words(event.number), goesOn: point === hour.points.at(-1) });
    }
  }
  for (const { time, stream, parents, children } of hour.reshards) {
    const [kind, noun] = parents.length > 1 ? ['merge', 'shards'] : ['split', 'shard'];
    found.push({ kind, time, until: time, words: `${stream} ${noun} ${listed(parents)} became ${listed(children)}` });
  }
  return found.sort((one, other) => one.time - other.time);
}
