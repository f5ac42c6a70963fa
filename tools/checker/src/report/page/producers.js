// The lanes of the producers, and of the times without acks.
// Invariant: however many calls are in view, a lane has a few paths, and no failure hides among the acks.

/** In the order of `Outcome` in `calls.rs`. A sign is a path around the end of a call. */
const OUTCOMES = [
  { words: 'acked', kind: 'bar', isAck: true, sign: 'm-2,0a2,2 0 1 0 4,0a2,2 0 1 0-4,0' },
  { words: 'refused', kind: 'sign', legend: '×\u00a0refused', sign: 'm-3,-3l6,6m0,-6l-6,6' },
  { words: 'of unknown outcome', kind: 'sign', legend: '○\u00a0outcome unknown', sign: 'm-3,0a3,3 0 1 0 6,0a3,3 0 1 0-6,0' },
  { words: 'sent again', kind: 'sign', legend: '▷\u00a0sent again', sign: 'm-3,-3l6,3l-6,3z' },
  { words: 'acked and part of a breach', kind: 'accused', isAck: true, legend: '◆\u00a0part of a breach', sign: 'm0,-4l4,4l-4,4l-4,-4z' },
];
const [ACKED] = OUTCOMES;
const BAR = 5, CALLS_HEIGHT = 26;

const producers = proof.producers.map(({ name, calls }) => ({
  name,
  calls: calls.map(([from, took, outcome, records, first, detail]) =>
    ({ from, to: from + took, outcome: OUTCOMES[outcome], records, first, detail: proof.details[detail] })),
})).sort((one, other) => proof.head.seed ? one.name.localeCompare(other.name, 'en', { numeric: true }) : 0);

function producersLegend() {
  const occurs = outcome => producers.some(({ calls }) => calls.some(call => call.outcome === outcome));
  return ['bars and dots: acks', ...(proof.gaps.length ? ['grey: none for anybody'] : []), ...OUTCOMES.slice(1).filter(occurs).map(outcome => outcome.legend)].join('; ');
}

/** Few calls: a line from sending to answer for each. */
function drawLines(pen, calls) {
  const rows = [13, 6, 20].map(y => ({ y, until: -1 }));
  for (const { from, to, outcome } of calls) {
    const row = rows.find(row => row.until <= from) ?? rows.reduce((one, other) => one.until <= other.until ? one : other);
    row.until = to;
    pen.path(outcome.kind === 'accused' ? 'accused' : 'call', `M${view.x(from)},${row.y}H${view.x(to)}`);
    pen.path(outcome.kind, `M${view.x(to)},${row.y}${outcome.sign}`);
  }
}

/** Many calls: bars of acked records, and a sign wherever a call ended otherwise. */
function drawBars(pen, calls) {
  const grain = BAR * view.pixel, bars = new Map(), signs = new Map();
  for (const call of calls) {
    const bar = Math.floor(call.to / grain);
    if (call.outcome.isAck) bars.set(bar, (bars.get(bar) ?? 0) + call.records);
    // Of signs that would cover each other, the gravest.
    if (call.outcome !== ACKED) signs.set(bar >> 1, Math.max(signs.get(bar >> 1) ?? 0, OUTCOMES.indexOf(call.outcome)));
  }
  const scale = (CALLS_HEIGHT - 10) / greatest([...bars.values()]);
  const shape = ([bar, records]) => `M${view.x(bar * grain)},${CALLS_HEIGHT}v${-Math.ceil(records * scale)}h${BAR - 1}V${CALLS_HEIGHT}`;
  pen.path('bar', [...bars].map(shape).join(''));
  for (const [pair, outcome] of signs) pen.path(OUTCOMES[outcome].kind, `M${view.x((2 * pair + 1) * grain)},6${OUTCOMES[outcome].sign}`);
}

function tellCalls(calls) {
  return OUTCOMES.flatMap(outcome => {
    const alike = calls.filter(call => call.outcome === outcome), records = total(alike.map(call => call.records));
    if (!records) return [];
    const [{ first, detail }] = alike, isOne = alike.length === 1;
    const which = records === 1 ? `record ${first}` : counted(records, 'record');
    const more = detail && (isOne || !outcome.isAck) ? ` (${detail})` : '';
    return `${which} ${outcome.words} ${isOne ? 'after' : 'within'} ${duration(greatest(alike.map(lengthOf)))}${more}`;
  }).join('; ');
}

function producerLane({ name, calls }) {
  return {
    kind: 'producer', name, height: CALLS_HEIGHT, stops: calls.map(call => call.to), stride: BAR,
    draw(pen) {
      for (const gap of proof.gaps) pen.box('well', gap, 0, CALLS_HEIGHT);
      const shown = calls.filter(view.shows);
      (shown.length > view.width / 12 ? drawBars : drawLines)(pen, shown);
    },
    tell: time => [`${name}: ${tellCalls(calls.filter(during(time, BAR * view.pixel))) || 'no call is under way'}.`],
  };
}

function gapLane(name, gaps) {
  const longestFirst = [...gaps].sort((one, other) => lengthOf(other) - lengthOf(one));
  return {
    name, height: 26, stops: bordersOf(gaps),
    draw(pen) {
      for (const gap of longestFirst.filter(view.shows)) {
        pen.path('sign', `M${view.x(gap.from)},2v7m0,-3.5H${view.x(gap.to)}m0,-3.5v7`);
        pen.near(duration(lengthOf(gap)), gap.from, 22);
      }
    },
    tell: time => gaps.filter(during(time)).map(gap => `Calls wait, and no ack comes from ${gap.shard ?? 'any shard'} for ${duration(lengthOf(gap))}.`),
  };
}

