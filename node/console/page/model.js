// What the page knows of the cluster, and which part of it is looked at. Knows nothing of how that is drawn.

import { ask, query } from './api.js';
import { HOUR, visible } from './words.js';

/** Time between two points of the hour. */
export const STEP = 5_000;
/** Entries that a replica may lack under load although it keeps up. */
const LAG_MAX = 20;

/** The cluster now; `null` before the first answer. */
export let cluster = null;
export const hour = { edition: 0, now: 0, points: [], reshards: [] };

/** Has the view drawn again, from what is known or from a new answer. */
export const redraw = () => dispatchEvent(new Event('redraw'));
export const refresh = () => dispatchEvent(new Event('refresh'));

/** Whether the page's address is that of one node. Behind a load balancer, `cluster.me` changes from request to request. */
export const isDirect = () => [location.host, location.host.replace('localhost', '127.0.0.1')].includes(cluster.me.kinesis);

export const usableStreams = () => cluster?.streams.filter(({ status }) => status !== 'DELETING') ?? [];

/** How an order names a stream, so that it cannot hit a later one of that name. */
export const referenceTo = ({ name, incarnation }) => ({ stream: name, incarnation });

export async function fetchCluster() {
  const askedAt = performance.now();
  const told = await ask('cluster');
  const zones = zonesOf(told);
  const group = (name, [zone, [id, term, rate, percent]]) => {
    const leader = zones[zone]?.isSilent === false ? zones[zone] : null;
    if (leader) leader.leads += 1;
    return { name, id, leader, term, rate, percent, behind: [], missing: [], holders: told.holders[id] ?? null };
  };
  const streams = told.streams.map((stream) => {
    const groups = stream.shards.map(([shard, state]) => Object.assign(group(`${stream.name} shard ${shard}`, state), { stream: stream.name, shard }));
    const retired = new Set(stream.retired);
    const awake = groups.filter(({ shard, leader }) => leader || !retired.has(shard));
    return { ...stream, closed: new Set(stream.closed), groups: awake, shards: new Map(groups.map((one) => [one.shard, one])), rate: groups.reduce((sum, { rate }) => sum + rate, 0) };
  });
  const system = [group('metadata', told.metadata), ...(told.tables ? [group('lease tables', told.tables)] : [])];
  const groups = [...system, ...streams.flatMap((stream) => stream.groups)];
  const byId = new Map(groups.map((one) => [one.id, one]));
  for (const [id, zone, lacks, isCopied] of told.lags) {
    if (!byId.has(id) || (lacks <= LAG_MAX && !isCopied)) continue;
    byId.get(id).behind[zone] = lacks;
    zones[zone].lacks += lacks;
    zones[zone].copies += isCopied;
  }
  for (const [id, zone] of told.missing) byId.get(id)?.missing.push(zone);
  const lanes = zones.toSorted((one, other) => one.colour.localeCompare(other.colour));
  lanes.forEach((zone, lane) => Object.assign(zone, { lane }));
  const firsts = lanes.filter((zone, at) => zone.az !== lanes[at - 1]?.az);
  cluster = { ...told, askedAt, me: zones[told.me], zones, lanes, firsts, streams, system, groups, byId };
}

/** One entry for each node. The nodes of a zone share its letter and its colour. */
function zonesOf({ zones, moves }) {
  const azs = [...new Set(zones.map(({ az }) => az))].sort();
  const endings = azs.map((az) => /[a-z\d]$/i.exec(az)?.[0].toUpperCase());
  const letters = new Set(endings.filter(Boolean)).size === azs.length ? endings : 'ABC';
  const routes = (name) => moves?.routes?.filter(({ to }) => to === name) ?? [];
  const isReplaced = ({ az, name }) => (zones.length === azs.length ? moves?.az === az : routes(name).some(({ reason }) => reason === 'replacement'));
  return zones.map((zone, index) => ({
    ...zone,
    index,
    id: zone.name,
    // Isolated, so that a name that runs from right to left does not reorder its sentence.
    name: /^[ -~]*$/.test(zone.name) ? zone.name : `\u2068${visible(zone.name)}\u2069`,
    letter: letters[azs.indexOf(zone.az)],
    colour: 'abc'[azs.indexOf(zone.az)],
    isSilent: zone.silent_ms !== null,
    faults: [...zone.health?.faults ?? [], ...zone.health?.local_faults ?? []],
    // Set while a new node receives the replicas of a lost one.
    moves: isReplaced(zone) ? moves : null,
    arriving: routes(zone.name).reduce((sum, { groups }) => sum + groups, 0),
    leads: 0,
    lacks: 0,
    copies: 0,
  }));
}

/** Asks once for each new point, a little after its end. */
export async function fetchHour() {
  const step = (time) => Math.floor((time - 1_500) / STEP);
  if (step(cluster.now) === step(hour.now)) return;
  const { edition, now, since, ...news } = await ask('hour', { edition: hour.edition, seen: hour.now });
  for (const list of ['points', 'reshards']) {
    hour[list] = hour[list].filter(({ time }) => time < since && time > now - HOUR).concat(news[list]);
  }
  Object.assign(hour, { edition, now });
}

/**
 * What is looked at. The address holds it, as `#stream?stream=orders&shard=7`. Nothing stands in for what the address
 * names: `stream` is missing unless the cluster has one of this `name`, and `isMissing` is set without that or the shard.
 */
export function place() {
  const [view, values] = location.hash.slice(1).split('?');
  const { stream: name, shard: shardText, find = '', ...others } = Object.fromEntries(new URLSearchParams(values));
  const stream = usableStreams().find((one) => one.name === name);
  const shard = /^\d+$/.test(shardText) ? Number(shardText) : shardText;
  const isMissing = !stream || (shard !== undefined && !stream.shards.has(shard));
  return { ...others, view, name, stream, shard, isMissing, find };
}

export const address = (view, values) => `#${view}?${query({ stream: place().name, ...values })}`;

/** Writes a default into the address, so that it does not change with the cluster. */
export const pin = (values) => history.replaceState(null, '', address(place().view, values));
