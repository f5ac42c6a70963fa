// The time axis that the pictures share. It grows with a young cluster, until somebody chooses its length.

import { all, offer } from './dom.js';
import { cluster, hour } from './model.js';
import { clamp } from './sheet.js';
import { HOUR, MINUTE, clock } from './words.js';

const SPANS = [['5 min', 5 * MINUTE], ['15 min', 15 * MINUTE], ['1 hour', HOUR]];
const TICKS = [1, 2, 5, 10, 20, 30].map((minutes) => minutes * MINUTE);
let chosen = null;

for (const select of all('.span')) {
  offer(select, SPANS);
  select.oninput = () => { chosen = Number(select.value); };
}

/** Draws the axis along the lower edge of a sheet, and gives the way from times to places and back. */
export function drawAxis(sheet, left, right) {
  const { now } = cluster;
  const known = now - (hour.points[0]?.time ?? now);
  const span = chosen ?? SPANS.find(([, length]) => length >= known)?.[1] ?? HOUR;
  for (const select of all('.span:not(:focus)')) select.value = span;
  const begin = now - span;
  const x = (time) => Math.round(left + clamp((time - begin) / span, 0, 1) * (right - left));
  const each = TICKS.find((length) => (length / span) * (right - left) >= 64) ?? HOUR;
  const ticks = [];
  for (let time = Math.ceil(begin / each) * each; time < now; time += each) {
    ticks.push(x(time));
    if (x(time) > left + 20 && x(time) < right - 52) sheet.text('soft', clock(time).slice(0, 5), x(time), sheet.height - 8, 'center');
  }
  sheet.text('soft', 'now', right, sheet.height - 8, 'right');
  return { begin, ticks, x, time: (place) => begin + clamp((place - left) / (right - left), 0, 1) * span };
}
