// What the faults cost: the table, and the lanes that show its figures over time.
/* global proof, view, html, during, duration, counted, greatest, bordersOf, timeScale */
/* exported costLanes, costTable */

/** @typedef {{ ms: ?number, too_few: boolean }} Percentile `ms` is null if the call never ended. */

/** @param {?Percentile} time */
function percentileInWords(time) {
  if (!time) return 'unknown';
  return `${time.ms === null ? 'never' : duration(time.ms)}${time.too_few ? ' (too few calls)' : ''}`;
}

/** Shades the time of each fault. @param {Pen} pen @param {number} height */
function shadeFaults(pen, height) {
  for (const cost of proof.costs.faults) pen.box('well', { from: cost.at_ms, to: cost.until_ms }, 3, height - 6);
}

/** A line with one level for each of these steps. @param {object[]} steps @param {(step: object) => number} y */
function stairs(steps, y) {
  const parts = steps.map((step, i) => {
    const start = steps[i - 1]?.to === step.from ? 'V' : `M${view.x(step.from)},`;
    return `${start}${y(step)}H${view.x(step.to)}`;
  });
  return parts.join('');
}

function rateLane() {
  const height = 56;
  const floor = height - 6;
  const usual = proof.costs.without_faults.acked_per_second;
  const most = Math.ceil(greatest([1, usual, ...proof.steps.map(step => step.acked_per_second)]));
  const y = rate => floor - rate / most * (floor - 10);
  return {
    name: 'acked puts/s', height, stops: bordersOf(proof.steps),
    scale: [0, most].map(rate => ({ text: String(rate), y: y(rate) })),
    draw(pen) {
      shadeFaults(pen, height);
      pen.path('grid', `M0,${floor}H${view.width}`);
      if (usual !== null) pen.path('usual', `M0,${y(usual)}H${view.width}`);
      pen.path('median', stairs(proof.steps, step => y(step.acked_per_second)));
    },
    tell: time => proof.steps.filter(during(time)).map(step =>
      `${step.acked_per_second} puts are acked per second. Without faults: ${usual ?? 'unknown'}.`),
  };
}

/** The median and the p99, on a logarithmic scale. @param {string} name @param {'put' | 'read'} of */
function percentileLane(name, of) {
  const height = 84;
  const floor = height - 8;
  const median = figures => figures[`${of}_median`];
  const p99 = figures => figures[`${of}_p99`];
  const steps = proof.steps.filter(median);
  const usual = proof.costs.without_faults;

  const slowest = greatest(steps.flatMap(step => [median(step).ms, p99(step).ms]));
  const decades = Math.max(2, Math.ceil(Math.log10(slowest)));
  const levels = Array.from({ length: decades + 1 }, (_, power) => 10 ** power);
  const y = ms => ms === null ? 7 : floor - Math.log10(Math.max(1, ms)) / decades * (floor - 16);
  const cross = step => `M${view.x((step.from + step.to) / 2) - 3},4l6,6m0,-6l-6,6`;
  const inWords = figures => `median ${percentileInWords(median(figures))}, p99 ${percentileInWords(p99(figures))}`;

  return steps.length && {
    name, height, stops: bordersOf(steps), scale: timeScale(levels, y),
    draw(pen) {
      shadeFaults(pen, height);
      pen.path('grid', levels.map(ms => `M0,${y(ms)}H${view.width}`).join(''));
      if (median(usual)) pen.path('usual', `M0,${y(median(usual).ms)}H${view.width}`);
      pen.path('call', stairs(steps, step => y(p99(step).ms)));
      pen.path('median', stairs(steps, step => y(median(step).ms)));
      pen.path('sign', steps.filter(step => p99(step).ms === null).map(cross).join(''));
    },
    tell: time => steps.filter(during(time)).map(step =>
      `The ${name} of ${counted(step.puts, 'put')}: ${inWords(step)}. Without faults: ${inWords(usual)}.`),
  };
}

function costLanes() {
  if (!proof.steps.length) return [];
  return [rateLane(), percentileLane('put latency', 'put'), percentileLane('read delay', 'read')];
}

/** Each row begins with its time and its fault. A cell has its heading, which is shown where the table is too narrow. */
function costTable() {
  const faultSecond = texts => [texts[0], texts.at(-1), ...texts.slice(1, -1)];
  const [headings, ...rows] = proof.cost_table.rows.map(faultSecond);
  const row = texts => html('tr', {}, texts.map((text, i) => html('td', { 'data-heading': headings[i] }, text)));
  return proof.steps.length && [
    html('h2', {}, 'What it cost'),
    html('table', {}, html('thead', {}, html('tr', {}, headings.map(text => html('th', {}, text)))), html('tbody', {}, rows.map(row))),
    proof.cost_table.footnotes.map(text => html('p', { class: 'soft' }, text)),
  ];
}

