// The buttons of the experiment: puts, and the faults of a node.

import { order } from '../api.js';
import { $, all, fill, theirs } from '../dom.js';
import { cluster, refresh } from '../model.js';
import { MINUTE, SECOND } from '../words.js';
import { isCutOff, leaderOf } from './replica.js';
import { sleep } from './watch.js';

/** @import { Watch } from './watch.js' */

const FAULT_MS = 5 * MINUTE;
/** Short, because no node is left to heal the others if all three are killed. */
const KILL_MS = MINUTE;
/** Long enough to see, and too short to count as a stalled disk. */
const SYNC_MS = 800;
const ATTEMPTS = 4;

/** @type {?number} */
let series = null;
/** Puts are sent one at a time, which keeps their numbers apart. */
let lastPut = Promise.resolve();

/**
 * For an order that is safe to repeat. A load balancer closes the connections of a node that is cut off.
 * @type {(path: string, body: object, token?: string) => Promise<unknown>}
 */
async function insist(path, body, token) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await order(path, body, token);
    } catch (error) {
      if (error.status || attempt === ATTEMPTS) throw error;
      await sleep(SECOND / 4);
    }
  }
}

/** @type {(watch: Watch, cutsOff: boolean) => Promise<void>} */
async function sendPut({ history, group: { stream, shard } }, cutsOff) {
  const { replicas } = history.frames.at(-1);
  const target = leaderOf(replicas) ?? (cutsOff ? null : replicas.find(({ absent }) => !absent));
  if (!target) throw new Error('The shard has no leader. Wait for the election, or heal the nodes.');
  const put = { id: crypto.getRandomValues(new Uint32Array(1))[0], number: history.nextNumber(), node: target.node };
  const body = { ...put, stream, shard, cut_off_ms: cutsOff ? FAULT_MS : null };
  const error = await insist('probe', body, cutsOff ? $('token').value : '').then(() => null, (failure) => failure);
  const mayBeSent = !error?.status || error.status >= 500;
  if (mayBeSent) for (const later of cutsOff ? [0, 1] : [0]) history.expect({ ...put, number: put.number + later, seen: Date.now() });
  if (error) throw error;
}

/** @type {(watch: Watch, cutsOff: boolean) => Promise<void>} */
function put(watch, cutsOff) {
  lastPut = lastPut.catch(() => {}).then(() => sendPut(watch, cutsOff));
  return lastPut;
}

/** @type {(body: object) => Promise<unknown>} */
const fault = (body) => order('fault', body, $('token').value);
/** @type {(node: string) => string[]} */
const otherZones = (node) => cluster.firsts.map(({ az }) => az).filter((az) => az !== cluster.zones.find(({ id }) => id === node).az);

export function stopSeries() {
  clearTimeout(series);
  series = null;
}

/** @type {(watch: Watch, delay: number) => void} */
function continueSeries(watch, delay) {
  const own = setTimeout(async () => {
    await put(watch, false).catch((error) => {
      // Any other failure shows as the outcome of its put.
      if (error.status < 500) {
        stopSeries();
        complain(error);
      }
    });
    if (series === own) continueSeries(watch, SECOND);
  }, delay);
  series = own;
}

/** @type {Record<string, (watch: Watch, node?: string) => unknown>} */
const ACTIONS = {
  put: (watch) => put(watch, false),
  series: (watch) => (series ? stopSeries() : continueSeries(watch, 0)),
  isolate: (watch) => put(watch, true),
  cut: (_, az) => fault({ do: 'impose', az, order: { fault: 'partition', az: otherZones(az), for_ms: FAULT_MS } }),
  slow: (_, az) => fault({ do: 'inject', az, order: { fault: 'slow_disk', delay_ms: SYNC_MS, for_ms: FAULT_MS } }),
  kill: (_, az) => fault(cluster.folder ? { do: 'halt', az, how: 'kill', for_ms: KILL_MS } : { do: 'inject', az, order: { fault: 'kill', for_ms: KILL_MS } })
    // The node that takes the order may be the one that dies.
    .catch((error) => { if (error.status) throw error; }),
  heal: (_, az) => insist('fault', { do: 'heal', az }, $('token').value),
};

/** @param {Error & {status?: number}} error */
function complain(error) {
  const needsToken = error.status === 401 && error.message.includes('token');
  if (needsToken) $('log-token-field').hidden = false;
  fill('log-error', theirs(needsToken && error.message.includes('FAULT_TOKEN') ? 'Faults need the token. Paste it below, and press the button again.' : error.message));
}

/** @type {(watch: Watch, button: HTMLButtonElement) => Promise<void>} */
export async function press(watch, button) {
  fill('log-error');
  button.ariaBusy = button.disabled = true;
  try {
    await ACTIONS[button.dataset.action](watch, button.closest('[data-node]')?.dataset.node);
  } catch (error) {
    complain(error);
  }
  button.ariaBusy = null;
  refresh();
}

/** @param {Watch} watch */
export function drawControls({ history }) {
  const { replicas } = history.frames.at(-1);
  const [allowsFaults, leader] = [cluster.me.health.faults !== null, leaderOf(replicas)];
  for (const button of all('#logs-view [data-action]')) {
    const { action } = button.dataset;
    const { log, absent } = replicas.find(({ node }) => node === button.closest('[data-node]')?.dataset.node) ?? {};
    const isPointless = {
      isolate: !leader?.log.has_lease || isCutOff(leader.log),
      cut: absent || isCutOff(log),
      slow: absent || log?.faults?.some((one) => one.fault === 'slow_disk'),
      kill: absent,
    }[action];
    button.disabled = Boolean(button.ariaBusy || isPointless) || !(allowsFaults || ['put', 'series'].includes(action));
  }
  $('log-faults-off').hidden = allowsFaults;
  fill('log-series', series ? 'Stop the series' : 'Put one per second');
}

// The view of faults has a field for the same token.
$('log-token').oninput = () => { $('token').value = $('log-token').value.trim(); };
