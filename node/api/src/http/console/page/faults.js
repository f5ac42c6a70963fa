// The view of faults: choose a zone or a link, do something to it, and see what the leaders do.

import { order } from './api.js';
import { endpoint, flag, onSend, quoted, showCommand } from './command.js';
import { condition, troubles } from './condition.js';
import { $, fill, make, offer, theirs } from './dom.js';
import { drawLanes } from './lanes.js';
import { HALTS, drawLinks, target, titleOf } from './links.js';
import { cluster } from './model.js';
import { SECOND, lasting } from './words.js';

const { kind, delay, loss, seconds, go } = $('impose').elements;
const healed = $('heal').elements.zone;

const isOfProcess = (fault) => fault in HALTS || fault === 'wipe';
const folder = () => (!cluster.folder || cluster.folder.endsWith('/tristream-data') ? [] : [flag('data-dir', cluster.folder)]);

/** What the form says, as an order to the node and as a command. */
function plan() {
  const [{ id: az, az: ownZone }, other] = target();
  const [fault, for_ms] = [kind.value, seconds.value * SECOND];
  if (fault === 'wipe') return { body: { do: 'wipe', az }, command: ['tristream fault wipe', quoted(az), ...endpoint(), ...folder()] };
  const command = [`tristream fault ${fault}`, flag('az', az), ...(other ? [flag('from', other.az)] : []), `--for ${seconds.value}s`];
  if (HALTS[fault]) return { body: { do: 'halt', az, how: fault, for_ms }, command: [...command, ...folder()] };
  const [amount, ...flags] = {
    partition: [{}],
    delay: [{ delay_ms: Number(delay.value) }, `--by ${delay.value}ms`],
    loss: [{ share: loss.value / 100 }, `--share ${loss.value}%`],
  }[fault];
  const others = (other ? [other] : cluster.firsts).map((zone) => zone.az).filter((name) => name !== ownZone);
  return { body: { do: 'impose', az, order: { fault, az: others, for_ms, ...amount } }, command: [...command, ...flags, ...endpoint()] };
}

const haltsThisNode = () => isOfProcess(kind.value) && target()[0] === cluster.me;

function drawForm() {
  for (const radio of kind) {
    radio.disabled = isOfProcess(radio.value) && (target().length > 1 || !cluster.folder);
    if (radio.disabled && radio.checked) kind.value = 'partition';
  }
  for (const select of [delay, loss]) select.parentNode.hidden = select.name !== kind.value;
  seconds.parentNode.hidden = kind.value === 'wipe';
  fill('target', titleOf(target()));
  fill(go, [...kind].find(({ checked }) => checked).parentNode.textContent.trim());
  showCommand($('impose'), plan().command);
  if (haltsThisNode()) fill('caution', `${cluster.me.name} serves this page, which will not update until the node is back.`);
  else if (kind.value === 'wipe') fill('caution', `This deletes the data of ${target()[0].name}. After 10 s, a new node replaces it and copies the data from the other two.`);
  else fill('caution', cluster.folder ? '' : 'Only nodes started by “tristream up” can be paused, killed and wiped from here.');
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
  showCommand($('heal'), ['tristream fault heal', ...(healed.value ? [flag('az', healed.value)] : []), ...endpoint(), ...folder()]);
}

async function send(body, expectsSilence) {
  try {
    await order('fault', body, $('token').value);
  } catch (error) {
    if (error.status === 401) $('token-field').hidden = false;
    if (error.status || !expectsSilence) throw error;
  }
}

showCommand($('faults-off'), ['tristream up', '--enable-faults']);
onSend($('impose'), () => send(plan().body, haltsThisNode()));
onSend($('heal'), () => send({ do: 'heal', az: healed.value || null }));
