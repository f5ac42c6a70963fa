// The view of the cluster: a sentence, the lanes, the hour, and the nodes' warnings.

import { condition } from './condition.js';
import { $, fill, link, make, theirs } from './dom.js';
import { drawHour } from './hour.js';
import { drawLanes } from './lanes.js';
import { cluster } from './model.js';

export { fetchHour as load } from './model.js';

export function draw() {
  fill('condition', ...condition(), ' ', cluster.streams.length ? '' : link('#stream', 'Create a stream'));
  drawLanes($('cluster-lanes'));
  drawHour();
  const warnings = ({ name, health }) => health?.warnings.map((text) => make('li', make('strong', `${name} warns: `), theirs(text))) ?? [];
  fill('warnings', ...cluster.zones.flatMap(warnings));
}
