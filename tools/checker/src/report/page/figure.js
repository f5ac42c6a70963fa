// Stacks the lanes on one time axis, and draws them and the cursor. A lane has
//   name, height, draw(pen)   what is seen
//   scale                     the labels of its heights, which stand beside it so that they cover no mark
//   tell(time, y)             sentences about what is there
//   stops, stride, rows(time) where arrow keys stop: times, least pixels between two, heights
//   kind, middle(name)        for steps of a story: which are its own, and at what height

const GROUPS = [
  ['', '', [axisLane(), proof.head.phases.length && phaseLane()]],
  ['Nodes', 'one colour for each zone; height: the share of all keys that each one leads; hatched: a fault; steps: a new node receives its shards; bars: moves', [...proof.zones.map(nodeLane), elsewhereLane()]],
  ['Why', 'changes of health and of leaders; ▼\u00a0a node in trouble; △\u00a0any other change; point at one for its reason', reasonLanes()],
  ['Faults', 'this recording has only their words; point at one', [proof.remarks.length && remarkLane()]],
  ['Shards', `height: hash keys${proof.watches.length ? '; colour and name: the leader; hatched: none; grey: not watched' : ''}`,
    [proof.shards.length && shardLane()]],
  ['Producers', producersLegend(), producers.map(producerLane)],
  ['Cost', 'thick: rate or median; thin: p99; dashed: without faults; shaded: a fault; ×\u00a0never ended', costLanes()],
  ['Latency', 'of each put with its retries, at the time of its sending; ×\u00a0never acked', [proof.latencies.length && latencyLane()]],
  ['No ack', 'for 250 ms or more while calls wait',
    [proof.gaps.length && gapLane('all shards', proof.gaps), proof.shard_gaps.length && gapLane('one shard', proof.shard_gaps)]],
  ['Readers', 'height: acked records that each has yet to read', proof.readers.map(readerLane)],
].map(([title, legend, lanes]) => ({ title, legend, lanes: lanes.filter(Boolean) })).filter(group => group.lanes.length);
const lanes = GROUPS.flatMap(group => group.lanes);

/** The steps that are numbered in the picture. */
let story = [];
/** Its `lane`, `time` and `y`, and the `step` that it stands on, if any. */
let cursor = null;

/** Round times in view. */
function ticks() {
  const least = Math.max(1, 75 * view.pixel), power = 10 ** Math.floor(Math.log10(least));
  const step = power * [1, 2, 5, 10].find(factor => factor * power >= least), first = Math.ceil(view.from / step);
  return Array.from({ length: Math.floor(view.to / step) - first + 1 }, (_, i) => (first + i) * step);
}

function axisLane() {
  return {
    name: '', height: 24, get stops() { return ticks(); },
    draw(pen) {
      for (const at of ticks()) pen.write('soft', `${at / 1000} s`, view.x(at) + 4, 18);
      // Which part of the whole run this is.
      const [left, width] = [view.from, lengthOf(view)].map(time => time / proof.length * view.width);
      if (width < view.width - 1) {
        pen.path('well', `M0,0H${view.width}v4H0`);
        pen.path('bar', `M${Math.min(left, view.width - 4)},0h${Math.max(4, width)}v4h${-Math.max(4, width)}`);
      }
    },
    tell: () => [`In view: ${duration(lengthOf(view))} of ${duration(proof.length)}.`],
  };
}

/** The steps of a story, each with its number, lane and height. */
function placed(steps) {
  return steps.map(({ lane: { kind, name }, ...step }, i) => {
    const named = name => lanes.find(lane => lane.kind === kind && (kind === 'shard' || lane.name === name));
    const lane = named(name) ?? named('others') ?? lanes[0];
    return { ...step, number: i + 1, lane, y: lane.middle?.(name) ?? lane.height / 2 };
  });
}

function draw() {
  view.width = Math.max(1, lanes[0].canvas.getBoundingClientRect().width);
  ruler.font = `${getComputedStyle(byId('lanes')).fontSize} system-ui, sans-serif`;
  for (const lane of lanes) {
    const pen = new Pen();
    pen.path('grid', ticks().map(at => `M${Math.round(view.x(at)) + .5},0v${lane.height}`).join(''));
    pen.badges(story.filter(step => step.lane === lane && view.from <= step.at && step.at <= view.to));
    lane.draw(pen);
    setChildren(lane.canvas, pen.shapes, pen.words);
  }
  drawCursor();
}

function drawCursor() {
  const line = byId('cursor'), ring = line.firstChild, { lane, time, y, step } = cursor ?? {};
  line.hidden = !cursor || time < view.from || time > view.to;
  byId('next').hidden = !step || step === story.at(-1);
  byId('told').parentNode.classList.toggle('telling', Boolean(cursor));
  const words = !cursor ? html('span', { class: 'soft' }, 'Point at a mark to read what it is.')
    : html('span', {}, html('b', {}, moment(time)), ' ', step?.says ?? (lane.tell(time, y).join(' ') || 'Nothing here.'));
  if (words.textContent !== byId('told').textContent) setChildren(byId('told'), words);
  if (line.hidden) return;
  const frame = byId('lanes').getBoundingClientRect(), own = lane.canvas.getBoundingClientRect();
  line.style.left = `${own.left - frame.left + view.x(time)}px`;
  ring.style.top = `${own.top - frame.top - line.offsetTop + y}px`;
  ring.hidden = Boolean(step);
}

function scaleOf(labels) {
  const texts = labels.map(({ text, y }) => svg('text', { class: 'soft end', x: '100%', dx: -4, y: y + 4 }, text));
  return svg('svg', { class: 'scale', 'aria-hidden': 'true' }, texts);
}

for (const lane of lanes) lane.canvas = svg('svg', { height: lane.height, 'aria-hidden': 'true' });
setChildren(byId('lanes'), html('div', { id: 'cursor' }, html('i')), GROUPS.map(({ title, legend, lanes }) => [
  title && html('p', {}, html('b', {}, title), ' ', html('span', { class: 'soft' }, legend)),
  lanes.map(({ name, canvas, scale }) => html('div', { class: 'lane' }, html('bdi', { title: name }, name), scale && scaleOf(scale), canvas)),
]));

