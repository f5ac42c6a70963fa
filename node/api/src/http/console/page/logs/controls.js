// The buttons of the view: what each does, when it can be pressed, and what went wrong.

import { program } from '../command.js';
import { $, all, fill, theirs } from '../dom.js';
import { cluster, isOutdated, refresh } from '../model.js';
import { faultToken } from '../token.js';
import { listed } from '../words.js';
import { cut, electUnequally, heal, kill, reshard, slow } from './experiments.js';
import { isCutOff, leaderOf } from './replica.js';

/** @import { Producer } from './producer.js' */

const PUT = 'kinesis:PutRecord';
const RIGHTS = { put: [PUT], series: [PUT], isolate: [PUT], elect: [PUT], split: [PUT, 'kinesis:SplitShard'], merge: [PUT, 'kinesis:MergeShards'] };
const FAULTS = ['isolate', 'elect', 'cut', 'slow', 'kill', 'heal'];
/** Only one of these runs at a time. */
const EXPERIMENTS = ['split', 'merge', 'elect'];

/** @type {?Error} */
let shownError = null;

/** @type {Record<string, (producer: Producer, node?: string) => unknown>} */
const ACTIONS = {
  put: (producer) => { producer.putAtOnce().catch(complain); },
  series: (producer) => {
    if (producer.hasSeries) producer.stopSeries();
    else producer.startSeries();
  },
  isolate: (producer) => producer.putAtIsolatedLeader(),
  elect: electUnequally,
  split: (producer) => reshard(producer, { do: 'split' }, $('log-slow').checked),
  merge: (producer) => reshard(producer, { do: 'merge', adjacent: producer.watch.family.siblingOf(producer.shard).id }, $('log-slow').checked),
  cut: (_, node) => cut(node),
  slow: (_, node) => slow(node),
  kill: (_, node) => kill(node),
  heal: (_, node) => heal(node),
};

/** @param {?(Error & {status?: number})} error `null` removes the complaint. */
export function complain(error) {
  shownError = error;
  const needsToken = error?.status === 401 && error.message.includes('token');
  const text = needsToken && error.message.includes('FAULT_TOKEN') ? 'Faults need the token. Paste it below, and press the button again.' : error?.message;
  $('log-token-field').hidden = !needsToken;
  fill('log-error', text ? theirs(text) : '');
}

/** @type {(producer: Producer, button: HTMLButtonElement) => Promise<void>} */
export async function press(producer, button) {
  complain(null);
  button.ariaBusy = button.disabled = true;
  try {
    await ACTIONS[button.dataset.action](producer, button.closest('[data-node]')?.dataset.node);
  } catch (error) {
    complain(error);
  }
  button.ariaBusy = null;
  refresh();
}

/** @type {(producer: Producer, action: string, node?: string) => boolean} */
function isPossible({ watch, shard, hasSeries }, action, node) {
  const { shards } = watch.now;
  const log = shards.flatMap(({ replicas }) => replicas).find((one) => one.node === node && one.log && !one.absent)?.log;
  const leader = leaderOf(shard?.replicas ?? []);
  const hasLeader = leader?.log.has_lease && !isCutOff(leader.log);
  const isBusy = EXPERIMENTS.some((name) => document.querySelector(`[data-action=${name}]`).ariaBusy);
  const isSettled = shard && !isBusy && shards.every(({ state }) => state !== 'planned');
  return Boolean({
    put: shard,
    series: shard || hasSeries,
    isolate: hasLeader,
    elect: isSettled && hasLeader && shard.replicas.every(({ isAway, absent }) => !isAway && !absent),
    split: isSettled,
    merge: isSettled && watch.family.siblingOf(shard),
    cut: log && !isCutOff(log),
    slow: log && !log.faults?.some(({ fault }) => fault === 'slow_disk'),
    kill: log,
    heal: true,
  }[action]);
}

/** @param {Producer} producer */
export function drawControls(producer) {
  const { denied } = producer.watch;
  const hasFaults = cluster.me.health.faults !== null;
  const allowsFaults = hasFaults && (!denied.includes('tristream:Faults') || Boolean(faultToken()));
  for (const button of all('#logs-view [data-action]')) {
    const { action } = button.dataset;
    const isAllowed = (allowsFaults || !FAULTS.includes(action)) && !RIGHTS[action]?.some((right) => denied.includes(right));
    button.disabled = Boolean(button.ariaBusy) || !isAllowed || !isPossible(producer, action, button.closest('[data-node]')?.dataset.node);
  }

  $('log-faults-off').hidden = hasFaults;
  $('log-slow').disabled = !allowsFaults;
  $('log-slow').checked &&= allowsFaults;
  fill('log-denied', denied.length ? `Some buttons are disabled, because you lack ${listed(denied)}.` : '');
  fill('log-series', producer.hasSeries ? 'Stop the series' : 'Put one per second');
  fill('log-token-command', `${program()} fault token`);
  if (isOutdated(shownError)) complain(null);
}
