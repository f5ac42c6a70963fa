// The view of the cluster: a sentence, the lanes, the hour, the archive, and the nodes' warnings and changes of health.

import { condition } from './condition.js';
import { $, fill, link, make, theirs } from './dom.js';
import { drawHour } from './hour.js';
import { drawLanes } from './lanes.js';
import { address, cluster } from './model.js';
import { SECOND, bytes, lasting } from './words.js';

export { fetchHour as load } from './model.js';

function archiveNotes({ archive, zones }) {
  if (!archive) return [];
  const note = (name, value) => make('li', `${name}: `, make('strong', value));
  const age = (seconds) => (seconds === null ? 'none' : `${lasting(seconds * SECOND)} old`);
  const place = note('Archive', theirs(archive.url));
  if (!archive.prefix) return [place, make('li', 'Waiting until every node can use it')];
  return [
    place,
    note('Archived', bytes(archive.archived_bytes)),
    note('On the nodes', bytes(zones.reduce((sum, { health }) => sum + (health?.local_bytes ?? 0), 0))),
    note('Oldest unarchived record', age(archive.unarchived_age_seconds)),
    note('Newest restore point', age(archive.restore_point_age_seconds)),
  ];
}

const CHANGES_MAX = 8;

function changeNotes({ zones }) {
  const changes = zones.flatMap(({ name, health }) => (health?.changes ?? []).map(([age, text]) => ({ name, age, text })));
  const newest = changes.sort((one, other) => one.age - other.age).slice(0, CHANGES_MAX);
  return newest.map(({ name, age, text }) => make('li', `${lasting(age)} ago, `, make('strong', name), ' ', theirs(text)));
}

function faultsLink({ id, name, halted, faults }) {
  const active = faults.length + (halted ? 1 : 0);
  return link(address('faults', { node: id }), name, active ? make('span.trouble', ` (${active} active)`) : '');
}

export function draw() {
  const [state, ...remarks] = condition();
  fill('condition', state, ...(cluster.streams.length ? [] : [' ', link(address('new'), 'Create a stream'), '.']), ...remarks);
  drawLanes($('cluster-lanes'));
  fill('node-faults', make('span', 'Show or inject the faults of'), ...cluster.lanes.map(faultsLink));
  drawHour();
  fill('archive', ...archiveNotes(cluster));
  const warnings = ({ name, health }) => health?.warnings.map((text) => make('li', make('strong', `${name} warns: `), theirs(text))) ?? [];
  fill('warnings', ...cluster.zones.flatMap(warnings));
  fill('changes', ...changeNotes(cluster));
}
