// The view of faults: choose a zone or a link, do something to it, and see what the leaders do.

import { FAULTS } from './catalog.js';
import { endpoint, flag, onSend, program, quoted, showCommand } from './command.js';
import { condition, troubles } from './condition.js';
import { askFirst } from './confirmation.js';
import { $, enable, fill, make, offer, offerSteadily, theirs } from './dom.js';
import { heal, inject, isOfProcess, whyUnhealed } from './injection.js';
import { drawLanes } from './lanes.js';
import { drawLinks, pinTarget, target, titleOf } from './links.js';
import { cluster, isDirect, usableStreams } from './model.js';
import { HALTS, SECOND, haltOf, lasting } from './words.js';

const { kind, disk, calls, more, stream, delay, loss, amount, seconds, go } = $('impose').elements;
const healed = $('heal').elements.zone;

const isOfLink = (fault) => FAULTS[fault]?.scope === 'links';
const chosen = () => ({ disk, calls, more }[kind.value] ?? kind).value;

/** The list that offers a fault, unless it has a button of its own. */
function listOf(fault) {
  const { scope, effect } = FAULTS[fault];
  if ([...kind].some(({ value }) => value === fault)) return null;
  if (scope === 'calls') return calls;
  if (scope === 'archive') return cluster.archive ? disk : null;
  return effect.endsWith('disk') || fault === 'failed_sync' ? disk : more;
}

/** The required parameter of the chosen fault that has no field of its own. */
const otherParameter = () => FAULTS[chosen()].parameters.find(({ member, required }) => required && !['delay_ms', 'share'].includes(member));

/** The fields that the chosen fault needs, each with its member of the order and its flag. */
function settings() {
  const { parameters, needs_stream, destroys } = FAULTS[chosen()];
  const takes = (name) => parameters.some(({ member }) => member === name);
  const other = otherParameter();
  return [
    [needs_stream, stream, { stream: stream.value }, flag('stream', stream.value)],
    [!destroys, seconds, { for_ms: seconds.value * SECOND }, `--for ${seconds.value}s`],
    [takes('delay_ms'), delay, { delay_ms: Number(delay.value) }, `--by ${delay.value}ms`],
    [takes('share'), loss, { share: loss.value / 100 }, `--share ${loss.value}%`],
    [other, amount, { [other?.member]: Number(amount.value) }, `--${other?.flag} ${amount.selectedOptions[0]?.text}`],
  ].filter(([isNeeded]) => isNeeded).map(([, field, member, words]) => ({ field, member, words }));
}

const folder = () => (!cluster.folder || cluster.folder.endsWith('/tristream-data') ? [] : [flag('data-dir', cluster.folder)]);

/** What the form says, as an order to the node and as a command. */
function plan() {
  const [{ id: az, az: ownZone }, other] = target();
  const [fault, needed, isOfCalls] = [chosen(), settings(), kind.value === 'calls'];
  const wanted = Object.assign({ fault, for_ms: fault === 'wipe' ? 1 : 10 * SECOND }, ...needed.map(({ member }) => member));
  const node = FAULTS[fault].destroys ? quoted(az) : flag('az', az);
  const where = isOfCalls ? [] : [node, ...(other ? [flag('from', other.az)] : [])];
  const command = [`${program()} fault ${fault.replace('_', '-')}`, ...where, ...needed.map(({ words }) => words)];
  if (cluster.folder && fault === 'wipe') return { body: { do: 'wipe', az }, command: [...command, ...endpoint(), ...folder()] };
  if (cluster.folder && HALTS[fault]) return { body: { do: 'halt', az, how: fault, for_ms: wanted.for_ms }, command: [...command, ...folder()] };
  if (FAULTS[fault].cuts_power) wanted.after_ms = SECOND / 2;
  if (isOfLink(fault)) wanted.az = (other ? [other] : cluster.firsts).map((zone) => zone.az).filter((name) => name !== ownZone);
  return { body: { do: 'inject', az: isOfCalls ? null : az, order: wanted }, command: [...command, ...endpoint()] };
}

const verb = () => (chosen() === kind.value ? [...kind].find(({ checked }) => checked).parentNode.textContent.trim() : 'Inject');
const haltsThisNode = () => isOfProcess(chosen()) && isDirect() && target()[0] === cluster.me;

/** @type {() => string | undefined} What the chosen fault destroys, if anything. */
const destruction = () => ({
  wipe: `This deletes the data of ${target()[0].name}. After 10 s, a new node replaces it and copies the data from the other two.`,
  flip_bit: `This corrupts a record on the disk of ${target()[0].name}, which repairs it from another zone.`,
})[chosen()];

function drawForm() {
  $('impose').hidden = !target();
  $('no-target').hidden = Boolean(target());
  if (!target()) {
    fill('target', 'No node is selected');
    return;
  }

  for (const radio of kind) {
    radio.disabled = !isOfLink(radio.value) && target().length > 1;
    if (radio.disabled && radio.checked) kind.value = 'partition';
  }
  for (const list of [disk, calls, more]) {
    offer(list, Object.keys(FAULTS).filter((fault) => listOf(fault) === list).map((fault) => [fault.replace('_', '-'), fault]));
  }
  offer(amount, otherParameter()?.choices ?? []);
  fill('amount-name', otherParameter()?.flag ?? '');
  const hasStream = offerSteadily(stream, usableStreams().map(({ name }) => [name, name]));
  const shown = [kind.value, ...settings().map(({ field }) => field.name)];
  for (const select of [disk, calls, more, stream, delay, loss, amount, seconds]) select.parentNode.hidden = !shown.includes(select.name);
  fill('target', kind.value === 'calls' ? 'All nodes' : titleOf(target()));
  fill(go, verb(), destruction() ? '…' : '');
  const lacksStream = shown.includes('stream') && !hasStream;
  enable(go, !lacksStream);
  showCommand($('impose'), plan().command);
  if (haltsThisNode()) fill('caution', `${cluster.me.name} serves this page, which will not update until the node is back.`);
  else if (lacksStream) fill('caution', 'This fault needs a stream. Select or create one first.');
  else if (destruction()) fill('caution', destruction());
  else if (kind.value === 'calls') fill('caution', 'This affects the Kinesis API, but not native clients.');
  else fill('caution', chosen() === kind.value ? '' : FAULTS[chosen()].about);
}

function imposedOn(zone) {
  const { name, halted, faults } = zone;
  const lines = faults.map(({ words, heals_in_ms }) => make('li', `${name}: `, theirs(words), make('p.soft', `ends automatically in ${lasting(heals_in_ms)}`)));
  return halted ? [make('li', `${name} is ${haltOf(zone)}`), ...lines] : lines;
}

export function draw() {
  pinTarget();
  const isOn = cluster.me.health.faults !== null;
  const imposed = cluster.zones.flatMap(imposedOn);
  const calm = isOn ? 'No faults are active. Select a zone or a link, and see how the cluster responds.' : 'Faults are disabled on this node.';
  fill('fault-words', ...(imposed.length || troubles().length ? condition() : [calm]));
  [$('faults-on').hidden, $('faults-off').hidden] = [!isOn, isOn];
  drawLinks();
  drawLanes($('fault-lanes'));
  drawForm();
  fill('imposed-title', imposed.length ? 'Active faults' : 'No active faults');
  fill('imposed', ...imposed);
  fill('unhealed', whyUnhealed());
  const isKnown = offerSteadily(healed, [['everything', ''], ...cluster.zones.map(({ name, id }) => [name, id])]);
  enable($('heal').elements[0], isKnown);
  showCommand($('heal'), [`${program()} fault heal`, ...(healed.value ? [flag('az', healed.value)] : []), ...endpoint(), ...folder()]);
  showCommand($('faults-off'), cluster.compose ? ['TRISTREAM_ENABLE_FAULTS=1', `${cluster.compose} up -d`] : ['tristream up', '--enable-faults']);
  fill('token-command', `${program()} fault token`);
}

function askForToken(error) {
  if (error.status === 401) $('token-field').hidden = false;
  throw error;
}

function impose() {
  const { body, command } = plan();
  const action = () => inject(body).catch(askForToken);
  if (!destruction()) return action();

  const question = `${chosen() === 'wipe' ? 'Wipe' : 'Corrupt a record on'} ${target()[0].name}?`;
  return askFirst({ question, consequence: destruction(), verb: verb(), command, action });
}

const notices = [
  onSend($('impose'), impose),
  onSend($('heal'), () => heal(healed.value || null).catch(askForToken)),
];
$('token').addEventListener('input', () => notices.forEach((notice) => notice.clearRefusal()));
