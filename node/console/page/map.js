// A stream as a map: hash keys from top to bottom, time from left to right, a rectangle for each shard, coloured by load.

import { $ } from './dom.js';
import { STEP, cluster, hour } from './model.js';
import { Sheet, clamp } from './sheet.js';
import { drawAxis } from './time.js';
import { hex, percent } from './words.js';

const [LEFT, AXIS] = [50, 26];
/** Open shards that are shown around the chosen one, if not all are. */
const NEAR = 20;

const canvas = $('map');
const level = (load) => clamp(Math.ceil(load / 25) - 1, 0, 4);

/** The part of the hash keys that is shown. */
function range(open, chosen) {
  $('zoom').hidden = open.length <= NEAR;
  if ($('zoom').hidden || !$('zoom').value) return [0, 1];
  const first = clamp(open.findIndex(({ last }) => last > chosen.first) - NEAR / 2, 0, open.length - NEAR);
  return [open[first].first, open[first + NEAR - 1].last];
}

/** Hotter ones last, and never thinner than can be seen. */
function drawLoads(sheet, boxes, x) {
  const patches = [];
  const add = (box, from, until, load) => {
    if (box && level(load)) patches.push([level(load), box, clamp(x(from), box.left, box.right), clamp(x(until), box.left, box.right)]);
  };
  for (const { time, busy } of hour.points) {
    for (const [id, load] of Object.entries(busy)) add(boxes.get(Number(id)), time - STEP, time, load);
  }
  for (const box of boxes.values()) add(box, hour.points.at(-1)?.time ?? cluster.now, cluster.now, box.shard.group.percent);
  patches.sort(([one], [other]) => one - other);
  for (const [heat, { top, height }, left, right] of patches) sheet.box(`load-${heat}`, left, top, right - left, Math.max(2, height));
}

function drawLabels(sheet, { shard: { id, closed, group }, left, right, top, height }) {
  const widthOf = (text) => 7 * text.length + 7;
  const label = [closed ? `${id} closed` : `${id}`, `${id}`].find((text) => right - left > widthOf(text) + 8);
  if (height > 21 && label) {
    sheet.box('load-0', left + 4, top + 4, widthOf(label), 15);
    sheet.text('ink', label, left + 7, top + 16);
  }
  if (closed || height < 16) return;
  const middle = Math.round(top + height / 2);
  if (group.leader) {
    sheet.box(group.leader.colour, right + 8, middle - 7, 15, 15);
    sheet.text(`on-${group.leader.colour}`, group.leader.letter, right + 15.5, middle + 5, 'center');
  }
  sheet.text('ink', id, right + 28, middle + 5);
  sheet.text(group.percent > 100 ? 'accent' : 'soft', percent(group.percent), sheet.width, middle + 5, 'right');
}

function beside(shards, shard, key) {
  const end = ({ closed }) => closed ?? Infinity;
  const there = shards.filter((other) => other === shard || (other.born < end(shard) && end(other) >= end(shard)));
  return {
    ArrowUp: there[there.indexOf(shard) - 1],
    ArrowDown: there[there.indexOf(shard) + 1],
    ArrowLeft: shards.find(({ id }) => shard.parents.includes(id)),
    ArrowRight: shards.find(({ parents }) => parents.includes(shard.id)),
  }[key];
}

/** `choose` gets the shard that a click or an arrow key leads to. */
export function drawMap(shards, open, chosen, choose) {
  const sheet = new Sheet(canvas);
  const [from, to] = range(open, chosen);
  const tall = sheet.height - AXIS;
  const y = (place) => Math.round(clamp((place - from) / (to - from), 0, 1) * tall);
  const labelled = open.filter(({ first, last }) => y(last) - y(first) >= 16);
  const edge = sheet.width - Math.max(2, ...labelled.map(({ id }) => 74 + 8 * String(id).length));
  const { x, begin } = drawAxis(sheet, LEFT, edge, shards.reduce((oldest, { born }) => Math.min(oldest, born), Infinity));
  for (const part of [0, 0.25, 0.5, 0.75, 1]) sheet.text('soft', hex(from + part * (to - from)), 0, clamp(part * tall + 4, 10, tall));
  const shown = shards.filter(({ first, last, closed }) => (closed ?? Infinity) > begin && last > from && first < to);
  // A shard that was born a second ago must be seen, also on an axis of an hour.
  const border = (time) => Math.min(x(time), edge - 12);
  const boxes = new Map(shown.map((shard) => {
    const [left, right, top] = [border(shard.born), shard.closed ? border(shard.closed) : edge, y(shard.first)];
    return [shard.group.id, { shard, left, right, top, height: y(shard.last) - top }];
  }));
  for (const { left, right, top, height } of boxes.values()) sheet.box('load-0', left, top, right - left, height);
  drawLoads(sheet, boxes, x);
  for (const box of boxes.values()) {
    const { left, right, top, height } = box;
    if (box.shard.closed && height > 5) sheet.hatch('soft', left, top, right - left, height);
    if (height > 5) sheet.frame('soft', left, top, right - left + 1, height + 1);
    else sheet.box('soft', left, top, 1, height);
    drawLabels(sheet, box);
  }
  const own = boxes.get(chosen.group.id);
  if (own) [['paper', 4], ['accent', 2]].forEach(([colour, line]) => sheet.frame(colour, own.left, own.top, Math.max(4, own.right - own.left + 1), Math.max(4, own.height + 1), line));

  canvas.onclick = ({ offsetX, offsetY }) => {
    const row = [...boxes.values()].filter(({ top, height }) => top <= offsetY && offsetY < top + height);
    const hit = row.find(({ shard, left, right }) => left <= offsetX && (offsetX < right || !shard.closed));
    if (hit) choose(hit.shard);
  };
  canvas.onkeydown = (event) => {
    const next = beside(shards, chosen, event.key);
    if (!next) return;
    event.preventDefault();
    choose(next);
  };
}
