// The view of a stream: its map, the chosen shard, and the buttons that split, merge and scale.

import { ask, order } from './api.js';
import { flag, onSend, showCommand, tristream } from './command.js';
import { $, bar, fill, link, make, offer, theirs } from './dom.js';
import { drawMap } from './map.js';
import { STEP, address, cluster, fetchHour, place } from './model.js';
import { clock, count, day, hex, ledBy, listed, percent, several } from './words.js';

let map = {};
let keys = {};

const choose = ({ id }) => location.replace(address('stream', { shard: id }));
const byLoad = (shards) => shards.toSorted((one, other) => other.group.percent - one.group.percent);

/** The map joined with the groups as they are now. Without a `chosen` shard until both are known. */
function seen() {
  const { stream, shard } = place();
  const tiles = map.name === stream.name ? map.tiles : [];
  const shards = tiles.map((tile) => ({ ...tile, group: stream.shards.get(tile.id) })).filter(({ group }) => group);
  const open = shards.filter(({ closed }) => !closed);
  // The first choice stays when the load shifts, so that a button never changes its shard under the hand.
  if (open.length && !shards.some(({ id }) => id === map.first)) map.first = byLoad(open)[0].id;
  return { stream, shards, open, chosen: shards.find(({ id }) => id === (shard ?? map.first)) };
}

export async function load() {
  const { name, version } = place().stream;
  if (map.name !== name || map.version !== version) {
    const before = seen().chosen;
    map = { name, version, first: before?.id, tiles: await ask('map', { stream: name }) };
    const heir = seen().open.find(({ last }) => last > before?.first);
    if (heir && !before.closed && seen().chosen?.closed && place().view === 'stream') choose(heir);
  }
  await fetchHour();
  const { chosen } = seen();
  if (chosen && (keys.group !== chosen.group.id || Math.abs(cluster.now - keys.time) >= STEP)) {
    const found = await ask('keys', { stream: name, shard: chosen.id });
    keys = { group: chosen.group.id, time: cluster.now, ...found };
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
  fill('counted', counted ? `in the latest ${several(counted, 'record')}` : 'no records yet');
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

/** The chosen shard and its chosen neighbour. A merge names the one with the lower keys first. */
const toMerge = (open, chosen) => open.map(({ id }) => id).filter((id) => id === chosen.id || String(id) === $('merge').elements.adjacent.value);

function drawChanges({ stream, open, chosen }) {
  const [{ adjacent }, { shards }] = [$('merge').elements, $('scale').elements];
  const neighbours = chosen.closed ? [] : [1, -1].flatMap((step) => open[open.indexOf(chosen) + step] ?? []);
  offer(adjacent, neighbours.map(({ id }) => [id, id]));
  shards.defaultValue = 2 * open.length;
  fill('no-change', obstacle(stream));
  for (const [id, applies] of Object.entries({ split: !chosen.closed, merge: neighbours.length, scale: true })) {
    $(id).hidden = !applies;
    $(id).elements[0].disabled = Boolean(obstacle(stream));
  }
  showCommand($('split'), tristream('stream split', [stream.name, chosen.id]));
  showCommand($('merge'), tristream('stream merge', [stream.name, ...toMerge(open, chosen)]));
  showCommand($('scale'), tristream('stream scale', [stream.name], flag('shards', shards.value)));
}

export function draw() {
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
  fill('busiest', ...(busiest.length > 0 && open.length > 1 ? [make('span.soft', 'Busiest'), ...busiest] : []));
  drawKeys(chosen);
  drawChanges({ stream, open, chosen });
  drawMap(shards, open, chosen, choose);
}

const change = (what) => order('change', { stream: place().stream.name, ...what });
onSend($('split'), () => change({ do: 'split', shard: seen().chosen.id }));
onSend($('merge'), () => {
  const { open, chosen } = seen();
  const [shard, adjacent] = toMerge(open, chosen);
  return change({ do: 'merge', shard, adjacent });
});
onSend($('scale'), ({ shards }) => change({ do: 'scale', shards: shards.valueAsNumber }));
