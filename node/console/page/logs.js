// The view of a shard's three logs, live or at an earlier frame. It asks only while it can be seen.

import { sleep } from './api.js';
import { $, enable, fill, isPointedAt, make, offer, theirs } from './dom.js';
import { complain, drawControls, press } from './logs/controls.js';
import { headline } from './logs/headline.js';
import { showSameShards } from './logs/history.js';
import { drawPanels } from './logs/panels.js';
import { drawLogs } from './logs/picture.js';
import { Producer } from './logs/producer.js';
import { isLost, lossOf } from './logs/story.js';
import { Watch } from './logs/watch.js';
import { address, cluster, place, usableStreams } from './model.js';
import { clamp } from './sheet.js';
import { stamp, visible } from './words.js';

/** @import { Frame } from './logs/history.js' */

const SAMPLE_MS = 150;
const EVENTS_MAX = 200;

/** @type {?Watch} */
let watch = null;
/** @type {?Producer} */
let producer = null;
let watchedAddress = '';
let isSampling = false;
/**
 * While paused: the frames up to then, which newer ones must not push out, and the one that is shown.
 * @type {?{frames: Frame[], at: number}}
 */
let paused = null;
/** @type {Frame[]} Those whose events are listed. */
let listedFrames = [];

/** @type {() => Frame[]} */
const frames = () => paused?.frames ?? watch?.history.frames ?? [];
/** @type {() => number} */
const position = () => paused?.at ?? frames().length - 1;

/** @type {() => boolean} */
const isDeleted = () => watch?.now?.shards[0].state === 'deleted';

/** @type {() => boolean} */
function isRecreated() {
  const stream = usableStreams().find(({ name }) => name === watch.stream);
  return isDeleted() && stream?.incarnation > Number(watch.family.incarnation);
}

/**
 * The view stays with its shard until the address changes, even if the shard expires or its stream is deleted.
 * @type {() => boolean}
 */
export const isWatching = () => Boolean(watch?.now) && !watch.isObsolete && !isRecreated() && location.hash === watchedAddress;

/** Ends the series and the experiment that may be running. */
function replaceProducer() {
  if (producer) producer.isStopped = true;
  producer = new Producer(watch, complain);
}

async function sample() {
  isSampling = true;
  while (!isDeleted() && !document.hidden && !$('logs-view').hidden) {
    await Promise.all([watch.sample(cluster.lanes.map(({ id }) => id)).then(drawFrame).catch(reportError), sleep(SAMPLE_MS)]);
  }
  replaceProducer();
  isSampling = false;
}

/** @param {Frame} shown */
function drawEvents(shown) {
  if (!isPointedAt('log-events')) listedFrames = frames();
  const events = listedFrames.flatMap((frame) => frame.events.map((event) => ({ ...event, time: event.time ?? frame.time, frame })));
  events.sort((one, other) => one.time - other.time);

  fill('log-events', ...events.slice(-EVENTS_MAX).reverse().map(({ text, isBad, isStep, time, frame }) => {
    const button = Object.assign(make('button.quiet', stamp(time).slice(0, -2)), { value: frame.serial, title: 'Show this moment' });
    const tag = frame.serial > shown.serial ? 'li.soft' : paused && frame === shown ? 'li.chosen' : 'li';
    return make(tag, button, make(isBad ? 'span.trouble' : isStep ? 'b' : 'span', theirs(text)));
  }));
}

/** The list of streams may still have the deleted one, so the link names where it leads. */
function drawWayOut() {
  const other = usableStreams().find(({ name }) => name !== place().name);
  const link = $('log-leave');
  link.hidden = !isDeleted();
  link.href = other ? address('logs', { stream: other.name }) : '#new';
  fill('log-leave', other ? 'Show another stream' : 'Create a stream');
}

function drawFrame() {
  const [frame, last] = [frames()[position()], frames().length - 1];
  drawShards(frame?.shards.find(({ hasKey }) => hasKey)?.id ?? watch.family.base);
  $('log-body').hidden = !frame;
  drawWayOut();
  if (!frame) return fill('log-words', 'Waiting for the replicas.');
  const lost = frame.puts.filter(isLost);
  fill('log-words', visible(headline(frame)), ' ', make('span.trouble', lost.length ? `P${lossOf(lost).slice(1)}.` : ''));
  watch.unlabeled = drawLogs(frame, watch, Boolean(paused));
  drawPanels(frame, frames());
  drawEvents(frame);
  drawControls(producer);
  Object.assign($('log-time'), { max: last, value: position() });
  enable($('log-back'), position() > 0);
  enable($('log-forward'), position() < last);
  fill('log-pause', paused ? 'Go live' : 'Pause');
  return fill('log-moment', paused ? make('b.trouble', `Paused at ${stamp(frame.time).slice(0, -2)}`) : 'Live');
}

/** Begins to watch what the address names. Coming back from another view keeps the history. */
function choose() {
  const { stream, shard } = place();
  const isSameShard = watch?.stream === stream.name && (shard ?? watch.family.base) === watch.family.base;
  if (!isSameShard || watch.isObsolete || isDeleted()) {
    // The newest shard is always open.
    watch = new Watch(stream.name, shard ?? [...stream.shards.keys()].at(-1));
    paused = null;
    listedFrames = [];
    replaceProducer();
    complain(null);
  }
  watch.checkRights();
}

/** @type {(select: HTMLSelectElement, values: unknown[], chosen: unknown, textOf: (value: unknown) => string) => void} */
function drawChoice(select, values, chosen, textOf) {
  offer(select, [...new Set([...values, chosen])].map((value) => [textOf(value), value]));
  if (select.value !== String(chosen)) select.value = chosen;
}

/** @param {number} chosen */
function drawShards(chosen) {
  const stream = cluster.streams.find(({ name }) => name === watch.stream);
  const textOf = (shard) => `shard ${shard}${stream?.closed.has(shard) ? ' (closed)' : ''}`;
  drawChoice($('log-shard'), [...stream?.shards.keys() ?? []], chosen, textOf);
}

export function draw() {
  if (!isWatching()) choose();
  const { stream, family: { base: shard } } = watch;
  watchedAddress = address('logs', { stream, shard });
  if (location.hash !== watchedAddress) history.replaceState(null, '', watchedAddress);

  drawChoice($('log-stream'), usableStreams().map(({ name }) => name), stream, String);
  drawFrame();
  if (!isSampling) sample();
}

/** @param {?number} at The frame to pause at, or `null` to go live. */
function show(at) {
  paused = at === null ? null : { frames: frames(), at: clamp(at, 0, frames().length - 1) };
  drawFrame();
}

$('log-stream').oninput = ({ target }) => { location.hash = address('logs', { stream: target.value }); };
$('log-shard').oninput = ({ target }) => { location.hash = address('logs', { shard: target.value }); };
$('log-pause').onclick = () => show(paused ? null : position());
$('log-back').onclick = () => show(position() - 1);
$('log-forward').onclick = () => show(position() + 1);
$('log-time').oninput = ({ target }) => show(target.valueAsNumber);
$('log-fold').onclick = ({ target }) => {
  const isOpen = target.ariaExpanded === 'true';
  target.ariaExpanded = String(!isOpen);
  fill(target, isOpen ? 'Steps' : 'Hide');
};
$('log-steps').onclick = ({ target }) => {
  // The last moment of a step has all its consequences, such as the put that waits.
  const shown = frames()[position()];
  if (target.value) show(frames().findLastIndex((frame) => frame.step === Number(target.value) && showSameShards(frame, shown)));
};
$('log-events').onclick = ({ target }) => {
  const serial = target.closest('li')?.firstChild.value;
  if (serial) show(serial - frames()[0].serial);
};
$('log-body').onclick = ({ target }) => {
  if (!target.dataset.action) return;
  show(null);
  press(producer, target);
};
