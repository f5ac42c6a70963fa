// The view of a stream: its map, the chosen shard, and the buttons that split, merge and scale.

import { ask, order } from './api.js';
import { flag, onSend, shardCount, showCommand, tristream } from './command.js';
import { askFirst } from './confirmation.js';
import { $, bar, enable, fill, isPointedAt, link, make, offerSteadily, theirs } from './dom.js';
import { drawMap } from './map.js';
import { STEP, address, cluster, fetchHour, pin, place, referenceTo } from './model.js';
import { clock, count, day, hex, listed, percent, several } from './words.js';

let map = { tiles: [] };
let keys = {};
/** After this page has ordered a reshard, and until that has ended: the selected shard, and the stream as it was. */
let resharded = null;

const choose = ({ id }) => location.replace(address('stream', { shard: id }));
const byLoad = (shards) => shards.toSorted((one, other) => other.group.percent - one.group.percent);

/** The map joined with the groups as they are now. Without a `chosen` shard until both are known. */
function seen() {
  const { stream, shard } = place();
  const tiles = stream && map.incarnation === stream.incarnation ? map.tiles : [];
  const shards = tiles.map((tile) => ({ ...tile, group: stream.shards.get(tile.id) })).filter(({ group }) => group);
  const open = shards.filter(({ closed }) => !closed);
  return { stream, shards, open, chosen: shards.find(({ id }) => id === shard) };
}

/** The first choice stays when the load shifts, so that a button never changes its shard under the hand. */
function pinBusiest() {
  const { open } = seen();
  if (place().shard === undefined && open.length) pin({ shard: byLoad(open)[0].id });
}

/** Selects the child of a shard that the user has closed. After anybody else's reshard, the selection stays. */
function followReshard() {
  const { stream, open, chosen } = seen();
  const isFollowed = resharded && resharded.incarnation === stream?.incarnation && resharded.shard === chosen?.id;
  if (!isFollowed || place().view !== 'stream') return;

  const heir = chosen.closed ? open.find(({ first, last }) => first <= chosen.first && chosen.first < last) : chosen;
  if (!heir) return;
  if (heir !== chosen) choose(heir);
  const hasEnded = stream.status === 'ACTIVE' && stream.version > resharded.version;
  resharded = hasEnded ? null : { ...resharded, shard: heir.id };
}

export async function load() {
  const { name, incarnation, version } = place().stream;
  if (map.incarnation !== incarnation || map.version !== version) {
    const tiles = await ask('map', { stream: name });
    // Another node may have responded, whose map is older. Then it is asked for again.
    const isCurrent = [...place().stream?.shards.keys() ?? []].every((shard) => tiles.some(({ id }) => id === shard));
    map = { incarnation, version: isCurrent ? version : null, tiles };
  }
  if (map.version) followReshard();

  await fetchHour();
  const { chosen } = seen();
  if (chosen && place().name === name && (keys.group !== chosen.group.id || Math.abs(cluster.now - keys.time) >= STEP)) {
    const found = await ask('keys', { stream: name, shard: chosen.id });
    const isHeld = keys.group === chosen.group.id && isPointedAt('keys');
    if (!isHeld) keys = { group: chosen.group.id, time: cluster.now, ...found };
  }
}

function describe({ id, first, last, born, closed, parents, group }, shards) {
  const origin = `Keys from ${hex(first)} to ${hex(Math.max(first, last - 1e-12))}, since ${day(born)}, ${clock(born)}${parents.length ? `, created from ${listed(parents)}` : ''}.`;
  if (!closed) return `${origin} It ${group.leader ? `has its leader in ${group.leader.name} (term ${group.term})` : 'has no leader'} and receives ${count(group.rate)} records/s, ${percent(group.percent)} of shard capacity.`;
  const children = shards.filter((shard) => shard.parents.includes(id)).map((child) => child.id);
  return `${origin} Closed at ${clock(closed)}; continued by ${listed(children)}.`;
}

function drawKeys({ group }) {
  const { counted = 0, keys: most = [] } = keys.group === group.id ? keys : {};
  if (keys.group !== group.id) fill('counted');
  else fill('counted', counted ? `in the latest ${several(counted, 'record')}` : 'no records yet');
  fill('keys', ...most.map(([key, records]) => {
    const name = link(address('records', { find: `key:${key}` }), make('code', key ? theirs(key) : 'no key'));
    return make('li', name, bar(records / counted), percent((100 * records) / counted));
  }));
}

function obstacle({ mode, status, changing }) {
  if (changing.length) return `${several(changing.length, 'shard')} being split or merged`;
  if (status !== 'ACTIVE') return `the stream is ${status.toLowerCase()}`;
  return mode === 'ON_DEMAND' ? 'on-demand: scales automatically' : '';
}

function shardObstacle({ id, closed }, neighbours, hasNeighbour) {
  if (closed) return `shard ${id} is closed: select an open one to split or merge`;
  if (!neighbours.length) return 'a merge needs two open shards';
  return hasNeighbour ? '' : 'the adjacent shard has closed: select another';
}

/** The chosen shard and its chosen neighbour. A merge names the one with the lower keys first. */
const toMerge = (open, chosen) => open.map(({ id }) => id).filter((id) => id === chosen.id || String(id) === $('merge').elements.adjacent.value);

/** The open shards beside this one. Its sibling comes first, because that merge undoes their split. */
function neighboursOf(shard, open) {
  const neighbours = [1, -1].flatMap((step) => open[open.indexOf(shard) + step] ?? []);
  const isSibling = ({ parents }) => parents.some((parent) => shard.parents.includes(parent));
  return neighbours.sort((one, other) => isSibling(other) - isSibling(one));
}

function drawChanges({ stream, open, chosen }) {
  const { adjacent } = $('merge').elements;
  const neighbours = chosen.closed ? [] : neighboursOf(chosen, open);
  const hasNeighbour = offerSteadily(adjacent, neighbours.map(({ id }) => [id, id]), `${stream.incarnation}/${chosen.id}`);

  const { shards } = $('scale').elements;
  if (shards.dataset.subject !== String(stream.incarnation)) shards.value = 2 * open.length;
  shards.dataset.subject = stream.incarnation;

  const isFree = !obstacle(stream);
  enable($('split').elements[0], isFree && !chosen.closed);
  enable($('merge').elements[0], isFree && hasNeighbour);
  enable($('scale').elements[0], isFree);
  fill('no-change', obstacle(stream) || shardObstacle(chosen, neighbours, hasNeighbour));

  showCommand($('split'), tristream('stream split', [stream.name, chosen.id]));
  showCommand($('merge'), tristream('stream merge', [stream.name, ...toMerge(open, chosen)]));
  $('merge').querySelector('.command').style.visibility = hasNeighbour ? '' : 'hidden';
  showCommand($('scale'), tristream('stream scale', [stream.name], flag('shards', shards.value)));
}

export function draw() {
  pinBusiest();
  const { stream, shards, open, chosen } = seen();
  $('stream-view').lastElementChild.hidden = !chosen;
  fill('shape', chosen ? `has ${several(open.length, 'open shard')} and receives ${count(stream.rate)} records/s.` : '');
  const busy = byLoad(open).filter(({ group }) => group.percent);
  const hot = busy.filter(({ group }) => group.percent > 100);
  fill('hot', hot.length > 1 ? `${count(hot.length)} shards are over capacity.` : hot.length ? `Shard ${hot[0].id} is over capacity.` : '');
  if (!chosen) return;
  fill('shard', `Shard ${chosen.id}`);
  fill('shard-words', describe(chosen, shards));
  $('shard-records').href = address('records', { shard: chosen.id });
  const busiest = busy.slice(0, 3).map(({ id }) => link(address('stream', { shard: id }), `shard ${id}`));
  if (!isPointedAt('busiest')) fill('busiest', ...(busiest.length > 0 && open.length > 1 ? [make('span.soft', 'Busiest'), ...busiest] : []));
  drawKeys(chosen);
  drawChanges({ stream, open, chosen });
  drawMap(shards, open, chosen, choose);
}

/**
 * Asks before a change of the stream as it is shown now.
 * @type {(what: object, words: {question: string, consequence: string, verb: string, command: string[]}) => void}
 */
function offerChange(what, words) {
  const { stream, shard } = place();
  const action = async () => {
    await order('change', { ...referenceTo(stream), ...what });
    resharded = { incarnation: stream.incarnation, version: stream.version, shard };
  };
  askFirst({ ...words, action });
}

onSend($('split'), () => {
  const { stream, chosen } = seen();
  offerChange({ do: 'split', shard: chosen.id }, {
    question: `Split shard ${chosen.id} of ${stream.name}?`,
    consequence: 'It closes, and two new shards take over its keys.',
    verb: 'Split',
    command: tristream('stream split', [stream.name, chosen.id]),
  });
});

onSend($('merge'), () => {
  const { stream, open, chosen } = seen();
  const [shard, adjacent] = toMerge(open, chosen);
  offerChange({ do: 'merge', shard, adjacent }, {
    question: `Merge shards ${shard} and ${adjacent} of ${stream.name}?`,
    consequence: 'Both close, and a new shard takes over their keys.',
    verb: 'Merge',
    command: tristream('stream merge', [stream.name, shard, adjacent]),
  });
});

onSend($('scale'), (fields) => {
  const { stream } = seen();
  const shards = shardCount(fields.shards);
  offerChange({ do: 'scale', shards }, {
    question: `Scale ${stream.name} to ${several(shards, 'shard')}?`,
    consequence: 'The cluster splits and merges shards, which closes them.',
    verb: 'Scale',
    command: tristream('stream scale', [stream.name], flag('shards', shards)),
  });
});
