// Moves the view and the cursor: by mouse, touch, keys, and the steps of a story.
// Invariant: the view never leaves the run.

const VIEW_MS_MIN = 10, GLIDE_MS = 400;
const frame = byId('lanes');
let animation;
/** The time that a pointer holds while it drags. */
let held = null;
/** The cursor at the step that was chosen last: it returns there when the mouse leaves. */
let resting = null;

function setView(from, length) {
  length = Math.min(proof.length, Math.max(VIEW_MS_MIN, length));
  view.from = clamp(from, 0, proof.length - length);
  view.to = view.from + length;
  cancelAnimationFrame(animation);
  draw();
}

/** Magnifies around a time, which stays where it is. */
function zoom(factor, time = cursor && during(cursor.time)(view) ? cursor.time : view.from + lengthOf(view) / 2) {
  factor = Math.min(factor, lengthOf(view) / VIEW_MS_MIN);
  setView(time - (time - view.from) / factor, lengthOf(view) / factor);
}

/** Goes to another view slowly enough for the eye to follow, unless motion is not wanted. */
function glide(from, length) {
  const start = { from: view.from, length: lengthOf(view), at: performance.now() };
  const isStill = matchMedia('(prefers-reduced-motion: reduce)').matches;
  (function move() {
    const left = isStill ? 0 : Math.max(0, 1 - (performance.now() - start.at) / GLIDE_MS) ** 3;
    setView(from + (start.from - from) * left, length + (start.length - length) * left);
    if (left) animation = requestAnimationFrame(move);
  })();
}

/** Shows a step, so large that the nearest other one stands apart from it. */
function showStep(steps, step) {
  story = steps;
  resting?.step.button.removeAttribute('aria-current');
  step.button.setAttribute('aria-current', 'step');
  cursor = resting = { lane: step.lane, time: step.at, y: step.y, step };
  const nearest = Math.min(...steps.map(other => Math.abs(other.at - step.at) || Infinity));
  const length = Math.min(proof.length, Math.max(100, nearest * view.width / 50));
  reveal(step.lane);
  glide(step.at - length / 2, length);
}

/** Scrolls to a lane that is off the screen, or behind the caption. */
function reveal({ canvas }) {
  const { top, bottom } = canvas.getBoundingClientRect();
  if (top < 0 || bottom > innerHeight - 60) canvas.scrollIntoView({ block: 'center' });
}

const keyCursor = () => cursor ?? { lane: lanes[0], time: view.from, y: lanes[0].height / 2 };

/** To the next mark of the lane: `way` is 1 or -1. */
function moveInTime(way) {
  const { lane, time, y } = keyCursor(), least = (lane.stride ?? 0) * view.pixel;
  const ahead = lane.stops.filter(stop => (stop - time) * way > least);
  const next = ahead.reduce((one, other) => (other - one) * way < 0 ? other : one, ahead[0] ?? time);
  cursor = { lane, time: next, y };
  if (during(next)(view)) drawCursor(); else setView(next - lengthOf(view) / 2, lengthOf(view));
}

/** To the next row of the lane, or the next lane. */
function moveAcross(way) {
  const { lane: own, time, y: height } = keyCursor();
  const rowsOf = lane => lane.rows?.(time).length ? lane.rows(time) : [lane.height / 2];
  const rows = lanes.flatMap(lane => rowsOf(lane).map(y => ({ lane, time, y })));
  const ahead = rows.filter(({ lane, y }) => (lanes.indexOf(lane) - lanes.indexOf(own) || y - height) * way > 0);
  cursor = ahead.at(way > 0 ? 0 : -1) ?? keyCursor();
  reveal(cursor.lane);
  drawCursor();
}

const timeOf = event => view.from + (event.clientX - lanes[0].canvas.getBoundingClientRect().left) * view.pixel;

function pointAt(event) {
  const depth = lane => event.clientY - lane.canvas.getBoundingClientRect().top;
  const lane = lanes.findLast(lane => depth(lane) >= 0) ?? lanes[0];
  cursor = { lane, time: clamp(timeOf(event), view.from, view.to), y: clamp(depth(lane), 0, lane.height - 1) };
  drawCursor();
}

const KEYS = {
  ArrowLeft: () => moveInTime(-1), ArrowRight: () => moveInTime(1), ArrowUp: () => moveAcross(-1), ArrowDown: () => moveAcross(1),
  '+': () => zoom(2), '=': () => zoom(2), '-': () => zoom(.5), 0: () => setView(0, proof.length),
};
frame.addEventListener('keydown', event => {
  if (!KEYS[event.key] || event.ctrlKey || event.metaKey || event.altKey) return;
  event.preventDefault();
  KEYS[event.key]();
});
frame.addEventListener('pointerdown', event => {
  held = timeOf(event);
  // The mark under the pointer is replaced with every move.
  frame.setPointerCapture(event.pointerId);
  pointAt(event);
});
frame.addEventListener('lostpointercapture', () => held = null);
frame.addEventListener('pointermove', event =>
  held === null ? pointAt(event) : setView(view.from + held - timeOf(event), lengthOf(view)));
frame.addEventListener('pointerleave', event => {
  if (event.pointerType === 'mouse') cursor = resting;
  drawCursor();
});
frame.addEventListener('dblclick', event => zoom(4, timeOf(event)));
frame.addEventListener('wheel', event => {
  if (event.ctrlKey || event.metaKey) zoom(2 ** (-event.deltaY / 150), timeOf(event));
  else if (Math.abs(event.deltaX) > Math.abs(event.deltaY)) setView(view.from + event.deltaX * view.pixel, lengthOf(view));
  else return;
  event.preventDefault();
}, { passive: false });
for (const [id, key] of [['in', '+'], ['out', '-'], ['whole', 0]]) byId(id).addEventListener('click', KEYS[key]);
byId('next').addEventListener('click', () => showStep(story, story[cursor.step.number]));
new ResizeObserver(draw).observe(frame);
matchMedia('print').addEventListener('change', draw);

