// How the cluster is, in words: what is well, what is not, and what follows from it.

import { make } from './dom.js';
import { cluster } from './model.js';
import { HALTS, SECOND, bytes, count, lasting, listed, millis, received, several, visible } from './words.js';

const RISKS = {
  'quorum-memory': 'two zones have it in memory. A power failure can lose acknowledged records',
  'leader-fsync': 'the leader has it on disk. A leader change can lose acknowledged records',
  'leader-memory': 'the leader has it in memory. Any leader failure can lose acknowledged records',
};

const unled = () => cluster.groups.filter(({ leader }) => !leader).length;
const isDeaf = (zone, other) => zone.health?.links[other.index]?.silent_ms !== undefined;

/** Empty while every node is set to the full promise. */
export function durability() {
  const weak = cluster.zones.filter(({ health }) => RISKS[health?.durability]);
  if (!weak.length) return '';
  const level = weak[0].health.durability;
  if (cluster.zones.every(({ health }) => !health || health.durability === level)) {
    return `Durability is reduced to ${level}: a record is acknowledged once ${RISKS[level]}.`;
  }
  return `Durability is reduced on ${listed(weak.map(({ name, health }) => `${name} (${health.durability})`))}. The nodes disagree: use the same setting on all of them.`;
}

/** Empty unless a node delays its messages to other zones. */
export function zoneDelay() {
  const delays = cluster.zones.filter(({ health }) => health).map(({ health }) => health.zone_delay_ms ?? 0);
  const [least, most] = [Math.min(...delays), Math.max(0, ...delays)];
  return most ? `The zones are ${least < most ? `${least} to ` : ''}${most} ms apart in each direction (--zone-delay-ms).` : '';
}

function ofMoves({ name, moves }) {
  const time = moves.seconds_left ? `, about ${lasting(moves.seconds_left * SECOND)}` : '';
  const left = moves.bytes_left ? `${bytes(moves.bytes_left)} left${time}.` : 'the rest have two copies.';
  return [`The new node in ${name} has ${received(moves)};`, moves.waits.length ? `${visible(moves.waits.join('; '))}.` : left];
}

/** What follows from a silent zone. A group that a new node has yet to receive needs both other zones. */
function without(zone) {
  if (!cluster.groups.some(({ holders, id }) => id && (holders?.includes(zone.index) ?? true)) && cluster.zones.length > 3) return 'it holds no replicas. Start it, or remove it.';
  const moving = cluster.zones.find((other) => other.moves && other !== zone);
  if (moving) return `the groups that ${moving.name} has yet to receive have no majority.`;
  return unled() ? 'the others are electing new leaders.' : 'puts continue with two copies.';
}

/** What is wrong, the worst first: each a cause and its effect. */
export function troubles() {
  const { zones, figures } = cluster;
  const [silent, heard] = [zones.filter((zone) => zone.isSilent), zones.filter((zone) => !zone.isSilent)];
  // A node that is alone cannot know whether the other two go on without it.
  if (heard.length === 1) return [[`${listed(silent.map(({ name }) => name))} do not respond to ${heard[0].name};`, 'puts there wait, and reads may be stale.']];
  if (!heard.length) return [['No two zones can reach each other;', 'puts wait, and reads may be stale.']];
  const each = (which, words) => heard.filter(which).map(words);
  const deaf = heard.flatMap((zone) => each((other) => other.index > zone.index && (isDeaf(zone, other) || isDeaf(other, zone)), (other) => [zone, other]));
  return [
    ...each(({ health }) => health?.is_disk_low, ({ name }) => [`The disk of ${name} is nearly full;`, 'puts to its shards need room in both other zones.']),
    ...silent.map((zone) => [`${zone.name} ${zone.halted ? `is ${HALTS[zone.halted]} and ` : ''}has not responded for ${lasting(zone.silent_ms)};`, without(zone)]),
    ...zones.filter(({ moves }) => moves).map(ofMoves),
    ...deaf.map(([one, other]) => [`${one.name} and ${other.name} cannot reach each other;`, 'the groups that they lead have two copies.']),
    ...each(({ health }) => health?.damaged, ({ name, health }) => [`${name} has ${several(health.damaged, 'damaged entry', 'damaged entries')};`, 'it is repairing its log from the other nodes.']),
    ...(unled() && !silent.length ? [[`${several(unled(), 'group has', 'groups have')} no leader;`, 'puts there wait.']] : []),
    ...(figures.throttled ? [[`${several(figures.throttled, 'put')} throttled per second;`, 'split the hot shards.']] : []),
  ];
}

/** What is worth a sentence while nothing is wrong. */
function remark() {
  const { zones } = cluster;
  const [faulty, late, warning] = [({ faults }) => faults.length, ({ lacks }) => lacks, ({ health }) => health?.warnings.length].map((is) => zones.find(is));
  if (faulty) return [`Fault on ${faulty.name}:`, `${visible(faulty.faults[0].words)}.`];
  const [route, ...more] = cluster.moves?.routes ?? [];
  if (route) return ['', `${several(cluster.moves.groups_left, 'group is', 'groups are')} moving${more.length ? '' : ` from ${visible(route.from)} to ${visible(route.to)}`} (${route.reason.replace('_', ' ')}).`];
  const drained = zones.find(({ health }) => health?.drained_ms);
  if (drained) return ['', `${drained.name} is drained for another ${lasting(drained.health.drained_ms)}.`];
  if (late) return ['', `${late.name} is catching up.`];
  if (warning) return [`${warning.name} has a warning.`, ''];
  return ['', zones.every(({ health }) => health) ? `All ${zones.length > 3 ? `${zones.length} nodes` : 'three zones'} are in sync.` : 'Metrics from a zone are missing.'];
}

/** The sentence at the top of a view. */
export function condition() {
  const { groups: { length }, figures: { records, p99_ms }, streams } = cluster;
  const led = unled() ? `${count(length - unled())} of ${several(length, 'group')} ${length - unled() === 1 ? 'has' : 'have'} a leader.` : `All ${count(length)} groups have a leader.`;
  const flow = records ? `${count(records)} records/s, p99 ${millis(p99_ms)}.` : 'No puts at the moment.';
  const said = troubles().length ? troubles().slice(0, 2) : [remark()];
  return [streams.length ? `${led} ${flow}` : 'No streams yet.', ...said.flatMap(([cause, effect]) => [' ', make('span.trouble', cause), ` ${effect}`])];
}
