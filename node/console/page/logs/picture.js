// Draws the logs of one frame: a row for each node, with a strip of entries for each shard, and the cuts between the rows.

import { $, badge, fill, make, theirs } from '../dom.js';
import { cluster } from '../model.js';
import { clamp } from '../sheet.js';
import { haltOf, lasting, listed, several } from '../words.js';
import { decisionOf } from './elections.js';
import { isGone, stateOf } from './family.js';
import { columns, entryAt, fateOf, hasOnDisk, hasWaited, isCutOff, isSame, leaderOf, letterOf, retryOf } from './replica.js';
import { sealOf, stepThatWrites } from './reshard.js';
import { isLost } from './story.js';

/** @import { Entry, Log, Replica } from './replica.js' */
/** @import { Frame, History, SeenShard } from './history.js' */
/** @import { Watch } from './watch.js' */
/** @typedef {{shard: SeenShard, indexes: number[], count: number, frame: Frame, history: History}} Section One shard's columns. */

const COLUMN_PX = 62;
const COLUMNS_MAX = 16;
/** The shards are below one another instead of side by side: see logs.css. */
const stacked = matchMedia('(max-width: 1100px)');

/** The label and the meaning of each kind of entry without records. */
const KINDS = {
  elected: ['elected', "a new leader's empty first entry"],
  members: ['members', 'names the nodes that have a replica'],
  seal: ['seal', 'ends the shard'],
  inherit: ['inherit', "the IDs of a parent's recent puts"],
  open: ['open', 'lets a child accept records'],
  trim: ['trim', 'removes expired records'],
  fence: ['new key', 'changes the encryption key'],
  archived: ['archived', 'notes which records the archive has'],
  claim: ['late put', 'notes a put that arrived after its own retry'],
  unknown: ['unknown', 'a kind of entry that this release does not know'],
  unread: ['unread', 'no node has reported its kind yet'],
};

/** @type {(node: ?string) => {colour: string, letter: string, az: string} | undefined} */
const zoneOf = (node) => cluster.zones.find(({ id }) => id === node);
/** @type {(flags: Record<string, unknown>) => string} */
const classes = (flags) => Object.keys(flags).filter((name) => flags[name]).map((name) => `.${name}`).join('');
/** @type {(frame: Frame, node: string) => Replica[]} */
const replicasAt = ({ shards }, node) => shards.flatMap(({ replicas }) => replicas.filter((replica) => replica.node === node));
/** @type {(frame: Frame, node: string) => Log | undefined} */
const presentLog = (frame, node) => replicasAt(frame, node).find(({ log, absent }) => log && !absent)?.log;

/** @type {(entry: Entry, section: Section) => {kind: string, text: string, meaning?: string, waited?: boolean}} */
function describe(entry, { shard, frame: { puts }, history }) {
  const own = puts.filter((put) => put.shard === shard.id && isSame(put.entry, entry));
  if (own.length) {
    const mark = own.some(isLost) ? ' ◆' : own.some(({ outcome }) => outcome === 'acknowledged') ? ' ✓' : '';
    return { kind: 'records', text: `put ${own.map(letterOf).join(', ')}${mark}`, waited: own.some((put) => hasWaited(put, puts)) };
  }

  const { kind, count } = history.labelOf(shard.id, entry) ?? { kind: entry.opensTerm ? 'elected' : 'unread' };
  if (kind === 'records') return { kind, text: `${count} rec.`, meaning: several(count, 'record') };
  const [text, meaning] = KINDS[kind] ?? KINDS.unknown;
  return { kind, text, meaning };
}

/** @type {(replica: Replica, index: number, section: Section) => HTMLElement[]} */
function cell({ log, discarded }, index, section) {
  const { shard, frame } = section;
  const entry = entryAt(log, index);
  const gone = discarded?.find((one) => one.index === index);
  const ghost = gone ? [make('del', describe(gone, section).text)] : [];
  if (!entry) return index < log?.first ? [make('small.soft', 'purged')] : ghost;

  const { kind, text, meaning, waited } = describe(entry, section);
  const unsynced = !hasOnDisk(log, entry);
  const diverged = fateOf(entry, shard.replicas) === 'replaced';
  const later = frame.isLate && stepThatWrites(shard, kind) > frame.step;
  const border = kind === (shard.isChild ? 'open' : 'seal');
  const box = make(`div.entry${classes({ [zoneOf(entry.leader)?.colour ?? 'gone']: true, unsynced, diverged, later, border })}`, `term ${entry.term}`, make('small', text));
  box.title = `Entry ${index}${meaning ? ` (${meaning})` : ''}, ${unsynced ? 'only in memory' : 'on disk'}${diverged ? ', to be discarded' : ''}`;
  Object.assign(box.dataset, { kind, index });
  return [box, ...(waited && !gone && !later ? [make('ins', 'waited')] : ghost)];
}

/** @type {(section: Section, content: (index: number, isAfterGap: boolean) => (string | HTMLElement)[], committed?: number) => HTMLElement} */
function strip({ indexes }, content, committed) {
  return make('div.strip', ...indexes.map((index) => {
    const gap = index > indexes[0] && !indexes.includes(index - 1);
    return make(`div${classes({ gap, commit: index === committed })}`, ...content(index, gap));
  }));
}

/** @type {(section: Section, tag: string, ...children: HTMLElement[]) => HTMLElement} */
function part({ shard, count }, tag, ...children) {
  const element = make(tag, ...children);
  element.dataset.shard = shard.id;
  element.style.setProperty('--columns', count);
  return element;
}

/** @type {(replica: Replica, replicas: Replica[], hasStood: boolean) => string} */
function roleOf(replica, replicas, hasStood) {
  const { log, absent } = replica;
  if (log.is_dormant) return 'dormant';
  if (log.is_learner) return 'learner';
  if (log.leads) return absent ? 'was leader' : replica === leaderOf(replicas) ? 'leader' : 'old leader';
  const isTermDecided = log.terms.at(-1)?.last.term === log.term;
  return hasStood && !isTermDecided ? 'candidate' : 'follower';
}

/** @type {(node: string, section: Section) => HTMLElement} */
function replicaPart(node, section) {
  const { shard } = section;
  const replica = shard.replicas.find((one) => one.node === node);
  const name = make('span.shard-name', `Shard ${shard.id}: `);
  if (!replica?.log) {
    const reason = isGone(shard) ? shard.state : replica ? replica.absent ?? 'no report yet' : 'no replica on this node';
    return part(section, 'div.part', make('p.soft', name, reason), make('div.strip'));
  }

  const { log, absent } = replica;
  const vote = shard.ballots.findLast(({ voter, term, is_pre_vote, decision }) => voter === node && term === log.term && !is_pre_vote && ['stood', 'granted'].includes(decision));
  const role = roleOf(replica, shard.replicas, vote?.decision === 'stood');
  const caption = make('p', name, make(role === 'leader' ? 'b.role' : 'span.role', `${role}, term ${log.term}`), vote ? make('span.soft', ', ', theirs(decisionOf(vote))) : '');
  return part(section, absent ? 'div.part.old' : 'div.part', caption, strip(section, (index) => cell(replica, index, section), log.committed));
}

/** @type {(section: Section) => HTMLElement} */
function headPart(section) {
  const { shard, frame: { shards, puts } } = section;
  const kinship = shards.length === 1 ? 'Shard' : shard.isChild ? 'Child' : 'Parent';
  // A put that is still left once the parent is dormant has lost its producer. One that a child has refused goes to a
  // shard which is not shown.
  const isRecent = !shard.isChild && ['sealed', 'closed'].includes(stateOf(shard));
  const waiting = puts.filter((put) => isRecent && put.shard === shard.id && put.met_seal && !retryOf(put, puts));
  const keyNote = shard.isChild ? make('span.soft', shard.hasKey ? ', for our key' : ', for other keys') : '';
  const note = waiting.length ? make('ins', `put ${listed(waiting.map(letterOf))} waits`) : keyNote;
  const title = make('p', make('b', `${kinship} ${shard.id}`), ' is ', make('span.state', stateOf(shard)), note);
  return part(section, 'div.part', title, strip(section, (index, isAfterGap) => [`${isAfterGap ? '… ' : ''}${index}`]));
}

/** @type {(node: string, frame: Frame, isPast: boolean) => string[]} */
function troublesOf(node, frame, isPast) {
  const log = presentLog(frame, node);
  if (log) return [...new Set(log.faults?.filter(({ fault }) => fault !== 'partition').map(({ fault }) => fault.replace('_', ' ')))];

  const { absent, seen } = replicasAt(frame, node)[0] ?? {};
  if (absent && !isPast && zoneOf(node)?.halted) return [haltOf(zoneOf(node))];
  return [absent, seen && `seen ${lasting((isPast ? frame.time : Date.now()) - seen)} ago`].filter(Boolean);
}

/** @type {(node: string, frame: Frame, isPast: boolean) => HTMLElement[]} */
function heading(node, frame, isPast) {
  const trouble = troublesOf(node, frame, isPast);
  return [make('p', zoneOf(node) ? badge(zoneOf(node)) : '', ' ', make('b', theirs(node))), make('small.trouble', trouble.join(', '))];
}

/**
 * What the partitions of a node hold back between it and the nodes on one side of its row.
 * @type {(node: string, beyond: string[], frame: Frame) => string[]}
 */
function cutsOf(node, beyond, frame) {
  const log = presentLog(frame, node);
  if (isCutOff(log)) return [`${node} is cut off`];
  return (log?.faults ?? []).filter(({ fault }) => fault === 'partition').flatMap(({ az, direction }) => {
    const others = beyond.filter((other) => az.includes(zoneOf(other)?.az) && !isCutOff(presentLog(frame, other)));
    return others.map((other) => ({ to: `cut from ${node} to ${other}`, from: `cut from ${other} to ${node}` })[direction] ?? `cut between ${listed([node, other].sort())}`);
  });
}

/** @type {(nodes: string[], at: number, frame: Frame) => string} */
function cutBelow(nodes, at, frame) {
  if (at + 1 === nodes.length) return '';
  const cuts = [...cutsOf(nodes[at], nodes.slice(at + 1), frame), ...cutsOf(nodes[at + 1], nodes.slice(0, at + 1), frame)];
  return [...new Set(cuts)].join('; ');
}

/**
 * Keeps the rows from frame to frame, so that no button is replaced during a click.
 * @type {(count: number) => HTMLElement[]}
 */
function rowsFor(count) {
  const rows = $('log-rows');
  while (rows.children.length < count) rows.append($('log-row').content.firstElementChild.cloneNode(true));
  while (rows.children.length > count) rows.lastChild.remove();
  return [...rows.children];
}

/** @type {(shard: SeenShard, frame: Frame, history: History) => Section} */
function sectionOf(shard, frame, history) {
  const weight = ({ hasKey, isChild }) => (!hasKey ? 4 : isChild ? 6 : 5);
  const share = stacked.matches ? 1 : weight(shard) / frame.shards.reduce((sum, one) => sum + weight(one), 0);
  const count = clamp(Math.floor(share * $('log-indexes').clientWidth / COLUMN_PX), 3, COLUMNS_MAX);

  // The entries of the reshard stay in sight while the logs grow.
  const firstPut = frame.puts.find((put) => put.shard === shard.id && put.fate === 'committed');
  const pinned = shard.isChild ? [shard.firsts.open, firstPut?.entry.index ?? shard.firsts.records, shard.firsts.inherit] : [sealOf(shard)];
  return { shard, frame, history, count, indexes: columns(shard.replicas, count, frame.time, pinned) };
}

/**
 * Returns the indexes of the entries whose kind is not known.
 * @type {(frame: Frame, watch: Watch, isPast: boolean) => number[]}
 */
export function drawLogs(frame, { history, rows }, isPast) {
  const sections = frame.shards.map((shard) => sectionOf(shard, frame, history));
  const nodes = [...rows];
  fill('log-indexes', ...sections.map(headPart));
  rowsFor(nodes.length).forEach((row, at) => {
    const node = nodes[at];
    const cut = cutBelow(nodes, at, frame);
    row.dataset.node = row.ariaLabel = node;
    row.querySelector('.parts').dataset.name = node;
    row.classList.toggle('isolated', isCutOff(presentLog(frame, node)));
    fill(row.querySelector('.who'), ...heading(node, frame, isPast));
    fill(row.querySelector('.parts'), ...sections.map((section) => replicaPart(node, section)));
    fill(row.querySelector('.cut'), cut && theirs(cut));
  });

  const drawn = [...$('log-rows').querySelectorAll('.entry')].map(({ dataset }) => dataset);
  const kinds = Object.keys(KINDS).filter((kind) => drawn.some((entry) => entry.kind === kind));
  fill('log-kinds', ...[['N rec.', 'records of other producers'], ...kinds.map((kind) => KINDS[kind])].map(([text, meaning]) => make('span', make('strong', text), `: ${meaning}`)));
  return [...new Set(drawn.filter(({ kind }) => kind === 'unread').map(({ index }) => Number(index)))];
}
