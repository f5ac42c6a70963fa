// The time axis that the pictures share. It grows with what there is to show, up to an hour, unless somebody chooses its length.

import { all, offer } from './dom.js';
import { cluster } from './model.js';
import { clamp } from './sheet.js';
import { HOUR, MINUTE, SECOND, clock } from './words.js';

const SPANS = [['Fit', 0], ['5 min', 5 * MINUTE], ['15 min', 15 * MINUTE], ['1 hour', HOUR]];
const TICKS = [1, 2, 5, 10, 20, 30].map((minutes) => minutes * MINUTE);
let chosen = 0;

for (const select of all('.span')) {
  offer(select, SPANS);
  select.oninput = () => {
    chosen = Number(select.value);
    for (const other of all('.span')) other.value = chosen;
  };
}

/** Draws the axis along the lower edge of a sheet, and gives the way from times to places and back. */
export function drawAxis(sheet, left, right, oldest) {
  const { now } = cluster;
  const span = chosen || clamp(now - oldest, SECOND, HOUR);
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
