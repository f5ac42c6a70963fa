// The buttons of the view: what each does, when it can be pressed, and what went wrong.

import { program } from '../command.js';
import { askFirst } from '../confirmation.js';
import { $, all, enable, fill, link } from '../dom.js';
import { Notice } from '../errors.js';
import { whyUnhealed } from '../injection.js';
import { address, cluster, refresh } from '../model.js';
import { faultToken } from '../token.js';
import { listed } from '../words.js';
import { electUnequally, kill, reshard, slow } from './experiments.js';
import { isCutOff, leaderOf } from './replica.js';
import { cut, healZone } from './zones.js';

/** @import { Producer } from './producer.js' */

const PUT = 'kinesis:PutRecord';
const RIGHTS = { put: [PUT], series: [PUT], isolate: [PUT], elect: [PUT], split: [PUT, 'kinesis:SplitShard'], merge: [PUT, 'kinesis:MergeShards'] };
const FAULTS = ['isolate', 'elect', 'cut', 'slow', 'kill', 'heal'];
/** Only one of these runs at a time. */
const EXPERIMENTS = ['split', 'merge', 'elect'];

const OPEN_SHARDS_NAMED_MAX = 4;

const notice = new Notice($('log-error'));
$('log-token').addEventListener('input', () => notice.clearRefusal());

/** @type {Record<string, (producer: Producer, node?: string) => unknown>} */
const ACTIONS = {
  put: (producer) => { producer.putAtOnce().catch(complain); },
  series: (producer) => {
    if (producer.hasSeries) producer.stopSeries();
    else producer.startSeries();
  },
  isolate: (producer) => producer.putAtIsolatedLeader(),
  elect: electUnequally,
  cut: (_, node) => cut(node),
  slow: (_, node) => slow(node),
  kill: (_, node) => kill(node),
  heal: (_, node) => healZone(node),
};

/** @param {?(Error & {status?: number})} error `null` removes the complaint. */
export function complain(error) {
  const needsToken = error?.status === 401 && error.message.includes('token');
  $('log-token-field').hidden = !needsToken;
  if (needsToken && error.message.includes('FAULT_TOKEN')) {
    error.message = 'Faults need the token, so nothing was changed. Paste it below, and press the button again.';
  }

  if (error) notice.show(error);
  else notice.clear();
}

/** @type {(producer: Producer, button: HTMLButtonElement) => void} */
export function press(producer, button) {
  const { action } = button.dataset;
  if (action === 'split' || action === 'merge') offerReshard(producer, button);
  else run(button, () => ACTIONS[action](producer, button.closest('[data-node]')?.dataset.node));
}

/** @type {(producer: Producer, button: HTMLButtonElement) => void} */
function offerReshard(producer, button) {
  const { shard, watch: { stream, family } } = producer;
  const isMerge = button.dataset.action === 'merge';
  const change = { do: button.dataset.action, shard: shard.id, adjacent: isMerge ? family.siblingOf(shard).id : undefined };
  askFirst({
    question: isMerge ? `Merge shards ${shard.id} and ${change.adjacent} of ${stream}?` : `Split shard ${shard.id} of ${stream}?`,
    consequence: 'The page puts records meanwhile, and a parent shard never opens again.',
    verb: isMerge ? 'Merge' : 'Split',
    // The dialog closes at once, so that the user can watch.
    action: () => { run(button, () => reshard(producer, change, $('log-slow').checked)); },
  });
}

/** @type {(button: HTMLButtonElement, work: () => unknown) => Promise<void>} */
async function run(button, work) {
  complain(null);
  button.ariaBusy = 'true';
  enable(button, false);
  try {
    await work();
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

/**
 * Why no button puts, splits or merges, and where they do.
 * @type {(producer: Producer) => (string | HTMLElement)[]}
 */
function closedHint({ watch, shard }) {
  const stream = cluster.streams.find(({ name }) => name === watch.stream);
  if (shard || !stream || watch.now.shards[0].state === 'deleted') return [];

  const open = [...stream.shards.keys()].filter((id) => !stream.closed.has(id)).slice(-OPEN_SHARDS_NAMED_MAX);
  const links = open.flatMap((id) => [', ', link(address('logs', { shard: id }), `shard ${id}`)]).slice(1);
  return ['This shard is closed, so you cannot put, split or merge here. Select an open one: ', ...links, '.'];
}

/** @param {Producer} producer */
export function drawControls(producer) {
  const { denied } = producer.watch;
  const hasFaults = cluster.me.health.faults !== null;
  const allowsFaults = hasFaults && (!denied.includes('tristream:Faults') || Boolean(faultToken()));
  for (const button of all('#logs-view [data-action]')) {
    const { action } = button.dataset;
    const isAllowed = (allowsFaults || !FAULTS.includes(action)) && !RIGHTS[action]?.some((right) => denied.includes(right));
    enable(button, !button.ariaBusy && isAllowed && isPossible(producer, action, button.closest('[data-node]')?.dataset.node));
  }

  $('log-faults-off').hidden = hasFaults;
  $('log-slow').disabled = !allowsFaults;
  $('log-slow').checked &&= allowsFaults;
  fill('log-denied', denied.length ? `Some buttons are disabled, because you lack ${listed(denied)}.` : '');
  fill('log-series', producer.hasSeries ? 'Stop the series' : 'Put one per second');
  fill('log-token-command', `${program()} fault token`);
  fill('log-unhealed', whyUnhealed());
  fill('log-closed', ...closedHint(producer));
}
