// The view of faults: choose a zone or a link, do something to it, and see what the leaders do.

import { order } from './api.js';
import { FAULTS } from './catalog.js';
import { endpoint, flag, onSend, program, quoted, showCommand } from './command.js';
import { condition, troubles } from './condition.js';
import { $, fill, make, offer, theirs } from './dom.js';
import { drawLanes } from './lanes.js';
import { HALTS, drawLinks, target, titleOf } from './links.js';
import { cluster } from './model.js';
import { faultToken } from './token.js';
import { SECOND, lasting } from './words.js';

const { kind, disk, calls, more, stream, delay, loss, amount, seconds, go } = $('impose').elements;
const healed = $('heal').elements.zone;

const isOfProcess = (fault) => ['down', 'paused'].includes(FAULTS[fault].effect);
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

const haltsThisNode = () => isOfProcess(chosen()) && target()[0] === cluster.me;

function drawForm() {
  for (const radio of kind) {
    radio.disabled = !isOfLink(radio.value) && target().length > 1;
    if (radio.disabled && radio.checked) kind.value = 'partition';
  }
  for (const list of [disk, calls, more]) {
    offer(list, Object.keys(FAULTS).filter((fault) => listOf(fault) === list).map((fault) => [fault.replace('_', '-'), fault]));
  }
  offer(amount, otherParameter()?.choices ?? []);
  fill('amount-name', otherParameter()?.flag ?? '');
  offer(stream, cluster.streams.map(({ name }) => [name, name]));
  const shown = [kind.value, ...settings().map(({ field }) => field.name)];
  for (const select of [disk, calls, more, stream, delay, loss, amount, seconds]) select.parentNode.hidden = !shown.includes(select.name);
  fill('target', kind.value === 'calls' ? 'All nodes' : titleOf(target()));
  fill(go, chosen() === kind.value ? [...kind].find(({ checked }) => checked).parentNode.textContent.trim() : 'Inject');
  go.disabled = shown.includes('stream') && !stream.value;
  showCommand($('impose'), plan().command);
  if (haltsThisNode()) fill('caution', `${cluster.me.name} serves this page, which will not update until the node is back.`);
  else if (kind.value === 'wipe') fill('caution', `This deletes the data of ${target()[0].name}. After 10 s, a new node replaces it and copies the data from the other two.`);
  else if (go.disabled) fill('caution', 'This fault needs a stream. Create one first.');
  else if (chosen() === 'flip_bit') fill('caution', `This corrupts a record on the disk of ${target()[0].name}, which repairs it from another zone.`);
  else if (kind.value === 'calls') fill('caution', 'This affects the Kinesis API, but not native clients.');
  else fill('caution', chosen() === kind.value ? '' : FAULTS[chosen()].about);
}

function imposedOn({ name, halted, faults }) {
  const lines = faults.map(({ words, heals_in_ms }) => make('li', `${name}: `, theirs(words), make('p.soft', `ends automatically in ${lasting(heals_in_ms)}`)));
  return halted ? [make('li', `${name} is ${HALTS[halted]}`), ...lines] : lines;
}

export function draw() {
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
  offer(healed, [['everything', ''], ...cluster.zones.map(({ name, id }) => [name, id])]);
  showCommand($('heal'), [`${program()} fault heal`, ...(healed.value ? [flag('az', healed.value)] : []), ...endpoint(), ...folder()]);
  showCommand($('faults-off'), cluster.compose ? ['TRISTREAM_ENABLE_FAULTS=1', `${cluster.compose} up -d`] : ['tristream up', '--enable-faults']);
  fill('token-command', `${program()} fault token`);
  for (const removeOutdatedError of forms) removeOutdatedError();
}

async function send(body, expectsSilence) {
  try {
    await order('fault', body, faultToken());
  } catch (error) {
    if (error.status === 401) $('token-field').hidden = false;
    if (error.status || !expectsSilence) throw error;
  }
}

const forms = [
  onSend($('impose'), () => send(plan().body, haltsThisNode())),
  onSend($('heal'), () => send({ do: 'heal', az: healed.value || null })),
];
