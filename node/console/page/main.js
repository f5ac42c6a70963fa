// The frame around the views, and the beat: ask the node, draw, wait. A page that nobody sees asks nothing.

import * as clusterView from './cluster.js';
import { durability, troubles, zoneDelay } from './condition.js';
import * as consumers from './consumers.js';
import * as create from './create.js';
import './deletion.js';
import { $, all, fill, link, offer } from './dom.js';
import { clearOutdatedErrors } from './errors.js';
import * as faults from './faults.js';
import * as logs from './logs.js';
import { address, cluster, fetchCluster, isDirect, pin, place, usableStreams } from './model.js';
import * as queues from './queues.js';
import * as records from './records.js';
import * as stream from './stream.js';
import './theme.js';
import { SECOND, clock } from './words.js';

const VIEWS = { cluster: clusterView, stream, records, logs, consumers, queues, faults };
const STREAM_VIEWS = ['stream', 'records', 'logs'];
/** These report the cluster's troubles themselves. */
const VIEWS_WITHOUT_BANNER = ['cluster', 'logs', 'faults'];
/** A larger cluster is asked less often than once a second, so that looking costs it no more. */
const GROUPS_PER_SECOND = 2_500;

/** Why the node gave no picture of the cluster, and why the view got none of its own. */
let lost = null;
let failure = null;
/** The address for which that view was asked. */
let failedAt = null;

function shown() {
  const { view, name, shard, find } = place();
  if (view === 'new') return { tab: view, name: 'create', view: create };

  const tab = Object.hasOwn(VIEWS, view) ? view : 'cluster';
  const isOfStream = STREAM_VIEWS.includes(tab);
  const [first] = usableStreams();
  if (isOfStream && name === undefined && first) pin({ stream: first.name, shard, find: find || null });

  const isMissing = isOfStream && place().isMissing && !logs.isWatching();
  return isMissing ? { tab, name: 'create', view: create } : { tab, name: tab, view: VIEWS[tab] };
}

function drawLost() {
  document.querySelector('main').classList.toggle('stale', Boolean(lost));
  if (!lost || !cluster) return fill('lost', lost ? `Nothing to show yet: ${lost.message}.${lost.status === 401 ? '' : ' Retrying.'}` : '');
  const text = `This view was last updated at ${clock(cluster.now)}. It came from ${cluster.me.name}, and now ${lost.message}.`;
  // Behind a proxy or a published port, the browser may not reach the nodes' own addresses.
  if (!isDirect()) return fill('lost', `${text} Retrying.`);
  const [one, other] = cluster.zones.filter((zone) => zone !== cluster.me).map(({ name, kinesis }) => link(`http://${kinesis}/console/${location.hash}`, name));
  return fill('lost', `${text} Wait, or open the console on `, one, ' or ', other, '.');
}

function draw() {
  drawLost();
  if (!cluster) return;
  const { tab, name, view } = shown();
  const worst = troubles()[0]?.join(' ') ?? '';
  document.title = `${worst || lost ? '(!) ' : ''}Tristream ${tab}, from ${cluster.me.name}`;
  fill('served', `from ${cluster.me.name}`);
  fill('durability', durability());
  fill('zone-delay', zoneDelay());
  const alerts = [VIEWS_WITHOUT_BANNER.includes(name) ? '' : worst, failure && failedAt === location.hash ? `This view cannot be updated: ${failure.message}.` : ''];
  fill('alert', lost ? '' : alerts.filter(Boolean).join(' '));
  // Without the figures, which would have it read aloud every second.
  fill('news', worst.replace(/ for \d+\s\w+|^[\d,.]+ /, '').replace(/ has [\d,]+ of .*/, ' is receiving its replicas.'));
  Object.keys(VIEWS).forEach((key, at) => Object.assign(all('nav a')[at], { href: address(key), ariaCurrent: key === tab ? 'page' : null }));
  $('new-stream').href = address('new');
  for (const section of all('main > section')) section.hidden = section.id !== `${name}-view`;
  for (const select of all('.streams')) {
    offer(select, usableStreams().map((one) => [one.name, one.name]));
    if (select.value !== place().stream?.name) select.value = place().stream?.name;
  }
  view.draw();
  clearOutdatedErrors();
}

async function look() {
  const failed = (work) => work?.then(() => null, (error) => error);
  lost = await failed(fetchCluster());
  if (!lost) create.noteStreams();
  const loading = lost ? null : failed(shown().view.load?.());
  const asked = location.hash;
  failure = await loading;
  failedAt = asked;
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

for (const select of all('.streams')) select.oninput = () => { location.hash = address(shown().tab, { stream: select.value }); };
for (const event of ['redraw', 'resize', 'input', 'hashchange']) addEventListener(event, draw);
for (const event of ['refresh', 'visibilitychange', 'hashchange']) addEventListener(event, () => wake());
beat();
