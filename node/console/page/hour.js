// Throughput, latency and events on one time axis, and the figures of the moment that is pointed at.

import { $, fill, make } from './dom.js';
import { events } from './events.js';
import { STEP, cluster, hour } from './model.js';
import { Sheet, clamp } from './sheet.js';
import { drawAxis } from './time.js';
import { MINUTE, bytes, clock, count, listed, millis } from './words.js';

const [TRACK, AXIS, SCALE] = [20, 26, 62];
const TRACKS = { elected: 0, returned: 0, fault: 1, split: 2, merge: 2, throttled: 3, hot: 3 };

const canvas = $('hour-canvas');
let axis = null;
let cursor = null;

/** A line with gaps where there is no value, and dashes where a zone's share is not known. */
function curve(sheet, points, field, y, colour, width) {
  const runs = [];
  points.forEach((point, at) => {
    if (point[field] === null) return;
    const before = points[at - 1];
    const isJoined = before?.time === point.time - STEP && before[field] !== null;
    const isPartial = point.missing.length > 0;
    if (!isJoined || runs.at(-1).isPartial !== isPartial) {
      runs.push({ isPartial, line: [[axis.x(point.time - STEP) - !isJoined, y((isJoined ? before : point)[field])]] });
    }
    runs.at(-1).line.push([axis.x(point.time), y(point[field])]);
  });
  for (const { line, isPartial } of runs) sheet.line(colour, line, width, isPartial ? [3, 3] : []);
}

function drawPlots(sheet, points, height) {
  const rule = (words, y) => {
    sheet.box('line', 0, Math.round(y), sheet.width - SCALE, 1);
    sheet.text('soft', words, sheet.width - SCALE + 8, y + 4);
  };
  const peak = Math.max(2, ...points.map(({ records }) => records));
  const most = [1, 2, 4, 6, 10].map((step) => step * 10 ** Math.floor(Math.log10(peak))).find((round) => round >= peak);
  const rate = (value) => 8 + (1 - value / most) * (height - 30);
  for (const value of [0, most / 2, most]) rule(count(value), rate(value));
  curve(sheet, points, 'records', rate, 'ink');

  const low = points.some(({ p50_ms }) => p50_ms && p50_ms < 1) ? -1 : 0;
  const high = Math.ceil(Math.log10(Math.max(100, ...points.map(({ p99_ms }) => p99_ms))));
  const latency = (value) => height + 8 + clamp((high - Math.log10(value)) / (high - low), 0, 1) * (height - 22);
  for (let power = low; power <= high; power++) rule(power < 3 ? millis(10 ** power) : `${10 ** (power - 3)} s`, latency(10 ** power));
  curve(sheet, points, 'p50_ms', latency, 'soft', 1);
  curve(sheet, points, 'p99_ms', latency, 'ink');
}

function drawMarks(sheet, shown, top) {
  let lastTick = 0;
  for (const { kind, time, until, number, goesOn } of shown) {
    const [x, y] = [axis.x(time), top + (TRACKS[kind] + 0.5) * TRACK];
    const width = Math.max(3, axis.x(goesOn ? cluster.now : until) - x);
    if (kind === 'fault') sheet.box(goesOn ? 'accent' : 'ink', x, y - 3, width, 6);
    else if (kind === 'throttled') sheet.box(goesOn ? 'accent' : 'ink', x, y - 2, width, 3);
    else if (kind === 'hot') sheet.line('soft', [[x, y + 3], [x + width, y + 3]], 2, [2, 2]);
    else if (kind === 'split') sheet.line('ink', [[x + 4, y - 5], [x - 4, y], [x + 4, y + 5]]);
    else if (kind === 'merge') sheet.line('ink', [[x - 4, y - 5], [x + 4, y], [x - 4, y + 5]]);
    else {
      sheet.box(kind === 'elected' ? 'ink' : 'soft', x, y - 6, 2, 12);
      if (kind === 'elected') sheet.text('ink', sheet.fitted(String(number), x - lastTick - 8), x - 4, y + 4, 'right');
      lastTick = x;
    }
  }
}

function tell(points, shown) {
  const point = cursor ? points.find(({ time }) => cursor <= time && time < cursor + STEP) : cluster.figures;
  fill('rate', point ? count(point.records) : '–');
  fill('volume', make('p.wide', point ? `${bytes(point.bytes)}/s` : ''), cursor ? clock(cursor) : 'now');
  fill('p99', millis(point?.p99_ms ?? null));
  fill('p50', point?.p50_ms ? `median ${millis(point.p50_ms)}` : '');
  const near = shown.filter(({ time, until }) => !cursor || (axis.x(time) - 8 < axis.x(cursor) && axis.x(cursor) < axis.x(until) + 8));
  const lines = near.slice(-4).map(({ time, words }) => make('li', make('strong', clock(time)), ` ${words}`));
  const missing = cluster.zones.filter(({ index }) => points.some((one) => one.records && one.missing.includes(index)));
  if (missing.length) lines.push(make('li', `Dashed: no metrics from ${listed(missing.map(({ name }) => name))}`));
  fill('happened', ...lines);
}

export function drawHour() {
  const sheet = new Sheet(canvas);
  const bottom = sheet.height - AXIS;
  axis = drawAxis(sheet, 0, sheet.width - SCALE, Math.min(hour.points[0]?.time ?? Infinity, cluster.now - 2 * MINUTE));
  const points = hour.points.filter(({ time }) => time > axis.begin);
  const shown = events().filter(({ until }) => until > axis.begin);
  for (const { kind, time, until, goesOn } of shown) {
    if (kind === 'fault') sheet.box('well', axis.x(time), 0, axis.x(goesOn ? cluster.now : until) - axis.x(time), bottom);
  }
  for (const x of axis.ticks) sheet.box('line', x, 0, 1, bottom);
  drawPlots(sheet, points, (bottom - 4 * TRACK) / 2);
  drawMarks(sheet, shown, bottom - 4 * TRACK);
  if (cursor) sheet.box('accent', axis.x(cursor), 0, 1, bottom);
  tell(points, shown);
}

function point(time) {
  cursor = time && time <= hour.points.at(-1)?.time ? Math.max(time, axis.begin) : null;
  drawHour();
}

canvas.onpointermove = ({ offsetX }) => point(axis.time(offsetX));
canvas.onpointerleave = canvas.onblur = () => point(null);
canvas.onkeydown = ({ key }) => {
  const step = { ArrowRight: 1, ArrowLeft: -1 }[key];
  if (step) point((cursor ?? hour.points.at(-1)?.time) + (step * (cluster.now - axis.begin)) / 60);
  if (key === 'Escape') point(null);
};
