// A lane for each node, by zone, and in it a square for each of its groups. A filled square travels when its group changes leader.

import { $, badge, fill, make } from './dom.js';
import { address, cluster } from './model.js';
import { Sheet, clamp } from './sheet.js';
import { HALTS, count, lasting, ledBy, received, several } from './words.js';

/** Heights of the streams' names, and of the squares of a lane unless there are very many. */
const HEAD = 22;
const SQUARES = 66;
const TRAVEL_MS = 700;

const canvas = $('lane-canvas');
const labels = [];
const stillness = matchMedia('(prefers-reduced-motion: reduce)');
/** By group: the zone that led it last, the one before, and when that changed. */
let moves = new Map();
let layout = null;
let pointed = null;
let frame = 0;

/** The largest squares at which each stream is a block of columns. Too many streams make one block. */
function arrange(width) {
  const named = [{ name: 'meta', groups: cluster.system }, ...cluster.streams];
  const blocks = named.length * 12 < width ? named : [{ name: several(cluster.streams.length, 'stream'), groups: cluster.groups }];
  const columns = (rows) => blocks.reduce((sum, { groups }) => sum + Math.ceil(groups.length / rows), 0);
  let [pitch, rows] = [22, 1];
  while ((columns(rows) + blocks.length / 2) * pitch > width && rows < cluster.groups.length) {
    if ((pitch <= 16 && (rows + 1) * pitch <= SQUARES) || pitch === 2) rows += 1;
    else pitch -= 1;
  }
  const gap = Math.min(30, (width - columns(rows) * pitch) / blocks.length);
  const [size, lane] = [pitch > 2 ? Math.floor(pitch * 0.8) : 2, Math.max(46, rows * pitch + 16)];
  const inset = Math.round((lane - rows * pitch + pitch - size) / 2);
  const [cells, names] = [[], []];
  let left = 0;
  for (const { name, groups } of blocks) {
    groups.forEach((group, at) => cells.push({ group, x: Math.round(left) + Math.floor(at / rows) * pitch, y: inset + (at % rows) * pitch }));
    const room = Math.ceil(groups.length / rows) * pitch + gap;
    names.push({ name, x: left, room: names.length + 1 < blocks.length ? room - 6 : width - left });
    left += room;
  }
  return { cells, names, pitch, size, lane };
}

function noteMoves() {
  moves = new Map(cluster.groups.map(({ id, leader }) => {
    const last = moves.get(id);
    if (!leader || last?.to === leader.lane) return [id, last];
    return [id, { from: last?.to, to: leader.lane, at: last && !stillness.matches ? performance.now() : -Infinity }];
  }));
}

function paint() {
  const { cells, names, size, lane } = layout;
  const [sheet, now] = [new Sheet(canvas), performance.now()];
  const dot = size > 12 ? 4 - (size % 2) : size > 4 ? 2 : 1;
  const middle = Math.floor((size - dot) / 2);
  for (const { name, x, room } of names) sheet.text('soft', sheet.fitted(name, room), x, 13);
  for (const zone of cluster.lanes) {
    const { index, colour, isSilent } = zone;
    const top = HEAD + zone.lane * lane;
    if (cluster.firsts.includes(zone)) sheet.box('line', 0, top, sheet.width, 1);
    for (const { group, x, y } of cells) {
      if (group.holders && !group.holders.includes(index) && !group.missing.includes(index)) continue;
      const isAbsent = isSilent || group.missing.includes(index);
      // A very small outline would look filled.
      if (!isAbsent && size > 6) sheet.frame(colour, x, top + y, size, size);
      else if (!isAbsent) sheet.box('line', x, top + y, size, size);
      if (isAbsent || group.behind[index]) sheet.box(isAbsent ? 'soft' : 'ink', x + middle, top + y + middle, dot, dot);
      if (group.id === pointed) sheet.frame('accent', x - 3, top + y - 3, size + 6, size + 6, 2);
    }
  }
  let isMoving = false;
  for (const { group, x, y } of cells.filter((cell) => cell.group.leader)) {
    const { to, from = to, at } = moves.get(group.id);
    const way = clamp((now - at) / TRAVEL_MS, 0, 1);
    const zone = from + ((to - from) * (1 - Math.cos(Math.PI * way))) / 2;
    sheet.box(group.leader.colour, x, HEAD + zone * lane + y, size, size);
    isMoving ||= way < 1;
  }
  cancelAnimationFrame(frame);
  if (isMoving) frame = requestAnimationFrame(paint);
}

function state({ halted, isSilent, silent_ms, health, copies, lacks, moves, arriving, is_leaving }) {
  if (halted) return HALTS[halted];
  if (isSilent) return `unreachable for ${lasting(silent_ms)}`;
  if (moves) return `has ${received(moves)}`;
  if (is_leaving) return 'being removed';
  if (arriving) return `receiving ${several(arriving, 'group')}`;
  if (health?.drained_ms) return `drained for ${lasting(health.drained_ms)}`;
  if (health?.damaged) return `repairing ${several(health.damaged, 'entry', 'entries')}`;
  if (copies) return `copying ${several(copies, 'checkpoint')}`;
  if (lacks) return `${count(lacks)} entries behind`;
  return health ? 'in sync' : 'no metrics';
}

function point(id) {
  const group = cluster.byId.get(id);
  const lags = group?.behind.flatMap((lacks, zone) => `; ${cluster.zones[zone].name} is ${count(lacks)} entries behind`);
  const missing = group?.missing.map((zone) => `; ${cluster.zones[zone].name} has no replica yet`);
  fill('group', group ? `${group.name}: ${ledBy(group)}${[...missing, ...lags].join('')}` : '');
  pointed = id;
  paint();
}

/** Draws the lanes within an element: two views have them. */
export function drawLanes(parent) {
  if ($('lanes').parentNode !== parent) parent.append($('lanes'));
  for (const label of labels.splice(cluster.lanes.length)) label.remove();
  for (const zone of cluster.lanes) {
    labels[zone.lane] ??= $('lane-board').appendChild(make('div'));
    labels[zone.lane].className = `lane ${zone.colour}`;
    const leads = make('p', make('bdi.wide', zone.name), make('span.wide', ' leads '), make('b', count(zone.leads)));
    fill(labels[zone.lane], badge(zone), make('div', leads, make(`small.wide.${zone.isSilent ? 'trouble' : 'soft'}`, state(zone))));
  }
  layout = arrange(canvas.clientWidth);
  document.body.style.setProperty('--lane', `${layout.lane}px`);
  document.body.style.setProperty('--lanes', cluster.lanes.length);
  noteMoves();
  point(pointed);
}

function pointAt({ offsetX, offsetY }) {
  const covers = (from, at) => from <= at && at < from + layout.pitch;
  point(layout.cells.find(({ x, y }) => covers(x, offsetX) && covers(y, (offsetY - HEAD) % layout.lane))?.group.id);
}

function open() {
  const { stream, shard } = cluster.byId.get(pointed) ?? {};
  if (stream) location.hash = address('stream', { stream, shard });
}

canvas.onpointermove = pointAt;
canvas.onpointerleave = canvas.onblur = () => point(null);
canvas.onclick = (event) => { pointAt(event); open(); };
canvas.onkeydown = (event) => {
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  if (event.key === 'Enter') open();
  if (!step) return;
  event.preventDefault();
  const { groups } = cluster;
  point(groups.at((groups.findIndex(({ id }) => id === pointed) + step) % groups.length)?.id);
};
