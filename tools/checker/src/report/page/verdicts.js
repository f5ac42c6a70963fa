// The words of the page: its head, the losses, and each promise with its story. Then the first drawing.

const { head } = proof;
const kind = head.runs[0]?.kind;
const RULINGS = { held: ['✓', 'held'], broken: ['✕', 'broken'], not_applicable: ['–', 'not tested'] };

function facts() {
  const reshards = new Set(proof.shards.filter(shard => shard.from > 0).map(shard => shard.parents.join())).size;
  const moves = total(proof.shards.map(({ reigns }) =>
    reigns.filter(reign => reign.node !== null).filter((reign, i, led) => i && reign.node !== led[i - 1].node).length));
  const longest = greatest([...proof.gaps, ...proof.shard_gaps].map(lengthOf));
  const foreign = proof.faults.filter(fault => fault.foreign).length;
  const all = [
    { chaos: 'Chaos on real processes', simulate: 'Simulation' }[kind] ?? `Stream ${head.stream}`,
    kind !== 'simulate' && new Date(head.began).toJSON()?.replace(/T(.{5}).*/, ' $1 UTC'),
    kind && `version ${head.runs[0].version}`,
    head.durability && `durability ${head.durability}`,
    head.zone_delay_ms && `zones ${head.zone_delay_ms} ms apart`,
    head.seed && `seed ${head.seed}`,
    duration(proof.length),
    !proof.clean && `${counted(head.acked, 'record')} acked`,
    head.unknown && counted(head.unknown, 'unknown outcome'),
    proof.watches.length && (moves || !proof.application) && counted(moves, 'change of leader', 'changes of leader'),
    foreign && `${counted(foreign, 'foreign fault')} that this run did not inject`,
    reshards && counted(reshards, 'split or merge', 'splits and merges'),
    longest && `a shard without acks for up to ${duration(longest)}`,
  ];
  return html('p', {}, all.filter(Boolean).map((fact, i) => [i && ' · ', html('bdi', {}, fact)]));
}

/** Lines end between its words, not within a flag. */
const commandLine = command => html('code', {}, command.split(' ').map((word, i) => [i && ' ', html('bdi', {}, word)]));

function commands() {
  const repeated = head.runs[0]?.command.includes('--load-only') ? 'load' : 'faults';
  const lead = { chaos: `The same ${repeated} again: `, simulate: 'The same run again: ', trial: 'The same trial again: ' }[kind] ?? 'Recorded by: ';
  const lines = [...new Set(head.runs.map(run => run.command))].map(command => html('p', {}, lead, commandLine(command)));
  return [lines, head.more_runs && html('p', {}, `And by ${counted(head.more_runs, 'more command')}.`)];
}

function excerpt({ rounds, acked, earlier_faults: earlier }) {
  const faults = earlier ? ` The nodes and the leaders are shown without the first ${counted(earlier, 'fault')}.` : '';
  return html('p', {}, `The run was checked in ${counted(rounds, 'round')}. Its recording keeps ${counted(acked, 'acked record')}.${faults}`);
}

function shortest({ command, faults, of, page }) {
  const name = 'The shortest run found';
  return html('p', {}, page ? html('a', { href: `./${encodeURIComponent(page)}` }, name) : name,
    ` needs ${faults} of the ${of} faults that were drawn: `, commandLine(command));
}

function losses() {
  const which = ({ records, count }) => records.length && html('details', {},
    html('summary', {}, records.length < count ? `the first ${records.length}` : 'list them'),
    html('ul', { tabindex: 0 }, records.map(record => html('li', {}, record))));
  const row = (cell, texts) => html('tr', {}, texts.map(text => html(cell, {}, text)));
  return html('table', {},
    html('caption', {}, `${counted(total(head.losses.map(loss => loss.count)), 'acked record')} lost, by fault`),
    html('thead', {}, row('th', ['Fault', 'Why', 'Lost', 'Records'])),
    html('tbody', {}, head.losses.map(loss => row('td', [loss.fault, loss.why, digits(loss.count), which(loss)]))));
}

/** The steps of a breach. The first story is open, and numbered in the picture. */
function stepList(told) {
  const steps = placed(told);
  if (!story.length) story = steps;
  for (const step of steps) {
    step.button = html('button', { class: step.wrong && 'wrong', click: () => showStep(steps, step) },
      html('b', {}, String(step.number)), html('span', {}, html('time', {}, moment(step.at)), ' ', step.says));
  }
  return html('details', { open: story === steps },
    html('summary', {}, `The first breach in ${steps.length} steps`),
    html('ol', { class: 'steps' }, steps.map(step => html('li', {}, step.button))));
}

function entry(ruling, name, ...body) {
  const [sign, word] = RULINGS[ruling];
  return html('li', { class: `promise ${ruling}` }, html('span', { role: 'img', 'aria-label': word }, sign), html('h3', {}, name), body);
}

function promiseEntry({ promise, name, ruling, evidence, damage, breach, story: steps }) {
  return entry(ruling, name,
    html('p', { title: promise }, damage && `${sentence(damage)} In all: `, sentence(evidence)),
    steps.length && stepList(steps),
    breach && html('details', { open: !steps.length }, html('summary', {}, 'In the words of the check'), `${promise}: ${breach}`));
}

const titled = (title, entries) => entries.length && [html('h2', {}, title), html('ul', {}, entries)];
const isExpectation = promise => promise.promise === 'scenario_expectations';
const ruled = ruling => proof.promises.filter(promise => promise.ruling === ruling && !isExpectation(promise)).map(promiseEntry);
const expectations = () => titled('The scenario', proof.promises.filter(isExpectation).map(promiseEntry));

function coverageList(coverage) {
  const item = ({ name, status, reason }) => html('p', {}, html('b', {}, name), ` ${status.replace('_', ' ')}: ${reason}.`);
  return html('details', { open: kind === 'trial' }, html('summary', {}, 'Which mistakes were tested'), coverage.map(item));
}

function application({ mistakes, coverage, ordered, processed, unreached }) {
  const entries = undecided => mistakes.filter(mistake => mistake.undecided === undecided).map(({ name, title, count, first, remedy }) =>
    entry('broken', title, html('p', { title: name }, `${counted(count, 'record')}. The first: ${first}.`), html('p', {}, html('b', {}, 'Remedy: '), remedy)));
  const checked = html('p', {}, `${counted(ordered, 'put')} checked for order, ${counted(processed, 'record')} processed, ${digits(unreached)} not reached.`);
  const clean = entry(ordered + processed ? 'held' : 'not_applicable', 'No mistake was found', checked);
  return [titled('The application', mistakes.length ? entries(false) : [clean]), titled('Undecided', entries(true)), coverageList(coverage)];
}

byId('durability').hidden = !head.turned_down;
setChildren(byId('durability'), html('b', {}, 'Durability is turned down to ', html('bdi', {}, head.durability), '.'),
  ' An ack of this cluster does not mean that two disks have the record.');
setChildren(byId('head'), facts(), commands(), head.excerpt && excerpt(head.excerpt), head.shortest && shortest(head.shortest), head.losses.length && losses());
setChildren(byId('breaches'), titled('Promises that are broken', ruled('broken')), expectations(), proof.application && application(proof.application),
  titled('Failures', head.failures.map(failure => entry('broken', 'The run failed', html('p', {}, failure)))));
const heldTitle = proof.application ? 'Promises that the cluster kept, whatever the application did' : 'Promises that held';
setChildren(byId('promises'), titled(heldTitle, ruled('held')), titled('Not tested by this run', ruled('not_applicable')));
setChildren(byId('costs'), costTable());
setChildren(byId('reasons'), reasonList());
draw();
