// The frame around the views, and the beat: ask the node, draw, wait. A page that nobody sees asks nothing.

import * as clusterView from './cluster.js';
import { durability, troubles, zoneDelay } from './condition.js';
import * as consumers from './consumers.js';
import { $, all, fill, link, offer } from './dom.js';
import * as empty from './empty.js';
import * as faults from './faults.js';
import * as logs from './logs.js';
import { address, cluster, fetchCluster, place } from './model.js';
import * as queues from './queues.js';
import * as records from './records.js';
import * as stream from './stream.js';
import { SECOND, clock } from './words.js';

const VIEWS = { cluster: clusterView, stream, records, logs, consumers, queues, faults };
/** A larger cluster is asked less often than once a second, so that looking costs it no more. */
const GROUPS_PER_SECOND = 2_500;

/** Why the node gave no picture of the cluster, and why the view got none of its own. */
let lost = null;
let failure = null;

function shown() {
  const tab = Object.hasOwn(VIEWS, place().view) ? place().view : 'cluster';
  const isOfStream = ['stream', 'records', 'logs'].includes(tab);
  const isEmpty = isOfStream && !place().stream && !logs.isWatching();
  return isEmpty ? { tab, name: 'empty', view: empty } : { tab, name: tab, view: VIEWS[tab], isOfStream };
}

function drawLost() {
  document.querySelector('main').classList.toggle('stale', Boolean(lost));
  if (!lost || !cluster) return fill('lost', lost ? `Nothing to show yet: ${lost.message}.${lost.status === 401 ? '' : ' Retrying.'}` : '');
  const text = `This view was last updated at ${clock(cluster.now)}. It comes from ${cluster.me.name}, and ${lost.message}.`;
  // Behind a proxy or a published port, the browser may not reach the nodes' own addresses.
  if (![location.host, location.host.replace('localhost', '127.0.0.1')].includes(cluster.me.kinesis)) return fill('lost', `${text} Retrying.`);
  const [one, other] = cluster.zones.filter((zone) => zone !== cluster.me).map(({ name, kinesis }) => link(`http://${kinesis}/console/${location.hash}`, name));
  return fill('lost', `${text} Wait, or open the console on `, one, ' or ', other, '.');
}

function draw() {
  drawLost();
  if (!cluster) return;
  const { tab, name, view, isOfStream } = shown();
  const worst = troubles()[0]?.join(' ') ?? '';
  document.title = `${worst || lost ? '(!) ' : ''}Tristream ${tab}, from ${cluster.me.name}`;
  fill('served', `from ${cluster.me.name}`);
  fill('durability', durability());
  fill('zone-delay', zoneDelay());
  // The view of logs tells of faults itself, and a banner would move its buttons.
  fill('alert', (isOfStream && tab !== 'logs' && worst) || (failure?.message ?? ''));
  // Without the figures, which would have it read aloud every second.
  fill('news', worst.replace(/ for \d+\s\w+|^[\d,.]+ /, '').replace(/ has [\d,]+ of .*/, ' is receiving its replicas.'));
  Object.keys(VIEWS).forEach((key, at) => Object.assign(all('nav a')[at], { href: address(key), ariaCurrent: key === tab ? 'page' : null }));
  for (const section of all('main > section')) section.hidden = section.id !== `${name}-view`;
  for (const select of all('.streams')) {
    offer(select, cluster.streams.map((one) => [one.name, one.name]));
    if (select.value !== place().stream?.name) select.value = place().stream?.name;
  }
  view.draw();
}

async function look() {
  const failed = (work) => work?.then(() => null, (error) => error);
  lost = await failed(fetchCluster());
  failure = lost ? null : await failed(shown().view.load?.());
  draw();
}

/** One look at a time. Whoever wakes it during a look gets another one right after. */
let wake;
async function beat() {
  for (;;) {
    const woken = new Promise((resolve) => { wake = resolve; });
    if (!document.hidden) {
      await look().catch(reportError);
      setTimeout(wake, SECOND * Math.max(1, (cluster?.groups.length ?? 0) / GROUPS_PER_SECOND));
    }
    await woken;
  }
}

const system = matchMedia('(prefers-color-scheme: dark)');
function setTheme(isDark) {
  document.documentElement.style.colorScheme = isDark ? 'dark' : 'light';
  fill('theme', isDark ? 'Light' : 'Dark');
  $('theme').onclick = () => setTheme(!isDark);
  draw();
}

for (const select of all('.streams')) select.oninput = () => { location.hash = address(shown().tab, { stream: select.value }); };
for (const event of ['redraw', 'resize', 'input', 'hashchange']) addEventListener(event, draw);
for (const event of ['refresh', 'visibilitychange', 'hashchange']) addEventListener(event, () => wake());
system.onchange = () => setTheme(system.matches);
setTheme(system.matches);
beat();
