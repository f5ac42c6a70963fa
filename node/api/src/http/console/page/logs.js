// The view of a shard's three logs, live or at an earlier frame. It asks only while it can be seen.

import { $, fill, make, offer, theirs } from './dom.js';
import { drawControls, press, stopSeries } from './logs/controls.js';
import { drawLogs, drawPuts } from './logs/picture.js';
import { headline, isLost, lossOf } from './logs/story.js';
import { Watch, sleep } from './logs/watch.js';
import { address, cluster, place } from './model.js';
import { clamp } from './sheet.js';
import { stamp, visible } from './words.js';

/** @import { Frame } from './logs/history.js' */

const SAMPLE_MS = 150;
const EVENTS_MAX = 100;

/** @type {?Watch} */
let watch = null;
let isSampling = false;
/**
 * While paused: the frames up to then, which newer ones must not push out, and the one that is shown.
 * @type {?{frames: Frame[], at: number}}
 */
let paused = null;

/** @type {() => Frame[]} */
const frames = () => paused?.frames ?? watch?.history.frames ?? [];
/** @type {() => number} */
const position = () => paused?.at ?? frames().length - 1;

async function sample() {
  isSampling = true;
  while (watch && !document.hidden && !$('logs-view').hidden) {
    const holders = cluster.holders[watch.group.id];
    const nodes = cluster.lanes.filter(({ index }) => holders?.includes(index) ?? true).map(({ id }) => id);
    await Promise.all([watch.sample(nodes).then(drawFrame).catch(reportError), sleep(SAMPLE_MS)]);
  }
  stopSeries();
  isSampling = false;
}

/** @param {Frame} shown */
function drawEvents(shown) {
  const events = frames().flatMap((frame) => frame.events.map((event) => ({ ...event, frame })));
  fill('log-events', ...events.slice(-EVENTS_MAX).reverse().map(({ text, isBad, frame }) => {
    const button = Object.assign(make('button.quiet', stamp(frame.time).slice(0, -2)), { value: frame.serial, title: 'Show this moment' });
    const tag = frame.serial > shown.serial ? 'li.soft' : paused && frame === shown ? 'li.chosen' : 'li';
    return make(tag, button, make(isBad ? 'span.trouble' : 'span', theirs(text)));
  }));
}

function drawFrame() {
  const [frame, last] = [frames()[position()], frames().length - 1];
  $('log-body').hidden = !frame;
  if (!frame) return fill('log-words', 'Waiting for the replicas.');
  const lost = frame.puts.filter(isLost);
  fill('log-words', visible(headline(frame)), ' ', make('span.trouble', lost.length ? `P${lossOf(lost).slice(1)}.` : ''));
  drawLogs(frame, paused ? frame.time : Date.now());
  drawPuts(frame);
  drawEvents(frame);
  if (watch.history.frames.length) drawControls(watch);
  Object.assign($('log-time'), { max: last, value: position() });
  [$('log-back').disabled, $('log-forward').disabled] = [position() === 0, position() === last];
  fill('log-pause', paused ? 'Go live' : 'Pause');
  return fill('log-moment', paused ? make('b.trouble', `Paused at ${stamp(frame.time).slice(0, -2)}`) : 'Live');
}

export function draw() {
  const { stream, shard } = place();
  // The newest shard is always open. A split must not take away the one that is being watched.
  const groups = [...stream.shards.values()];
  const group = stream.shards.get(shard) ?? groups.find(({ id }) => id === watch?.group.id) ?? groups.at(-1);
  if (group?.id !== watch?.group.id || group?.name !== watch?.group.name) {
    [watch, paused] = [group ? new Watch(group) : null, null];
    stopSeries();
  }
  offer($('log-shard'), groups.map((one) => [`shard ${one.shard}`, one.shard]));
  if ($('log-shard').value !== String(group?.shard)) $('log-shard').value = group?.shard;
  drawFrame();
  if (!isSampling) sample();
}

/** @param {?number} at The frame to pause at, or `null` to go live. */
function show(at) {
  paused = at === null ? null : { frames: frames(), at: clamp(at, 0, frames().length - 1) };
  drawFrame();
}

$('log-shard').oninput = ({ target }) => { location.hash = address('logs', { shard: target.value }); };
$('log-pause').onclick = () => show(paused ? null : position());
$('log-back').onclick = () => show(position() - 1);
$('log-forward').onclick = () => show(position() + 1);
$('log-time').oninput = ({ target }) => show(target.valueAsNumber);
$('log-events').onclick = ({ target }) => {
  const serial = target.closest('li')?.firstChild.value;
  if (serial) show(serial - frames()[0].serial);
};
$('log-body').onclick = ({ target }) => {
  if (!target.dataset.action) return;
  show(null);
  press(watch, target);
};
