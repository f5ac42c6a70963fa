// Draws one frame: a row of entries for each replica, as in the report of a run, and the list of puts.

import { $, badge, fill, make, theirs } from '../dom.js';
import { cluster } from '../model.js';
import { clamp } from '../sheet.js';
import { SECOND, lasting } from '../words.js';
import { columns, entryAt, fateOf, hasOnDisk, isCutOff, isSame, leaderOf } from './replica.js';
import { isLost } from './story.js';

/** @import { Entry, Put, Replica } from './replica.js' */
/** @import { Frame } from './history.js' */

const COLUMN_PX = 70;
const COLUMNS_MAX = 16;
const STALE_MS = 2 * SECOND;
const OUTCOMES = { waiting: 'nothing yet', acknowledged: 'acknowledged', refused: 'refused', unknown: 'outcome unknown' };

/** @type {(node: ?string) => {colour: string, letter: string} | undefined} */
const zoneOf = (node) => cluster.zones.find(({ id }) => id === node);
/** @type {(flags: Record<string, unknown>) => string} */
const classes = (flags) => Object.keys(flags).filter((name) => flags[name]).map((name) => `.${name}`).join('');

/** @type {(entry: Entry, puts: Put[]) => string} */
function label(entry, puts) {
  const own = puts.filter((put) => isSame(put.entry, entry));
  if (!own.length) return entry.opensTerm ? 'elected' : '';
  const mark = own.some(isLost) ? ' ◆' : own.some(({ outcome }) => outcome === 'acknowledged') ? ' ✓' : '';
  return `put ${own.map(({ number }) => number).join(', ')}${mark}`;
}

/** @type {(replica: Replica, index: number, frame: Frame) => HTMLElement[]} */
function cell({ log, discarded }, index, { replicas, puts }) {
  const [entry, gone] = [entryAt(log, index), discarded?.find((one) => one.index === index)];
  const ghost = gone ? [make('del', label(gone, puts) || `term ${gone.term}`)] : [];
  if (!entry) return ghost;
  const [unsynced, diverged] = [!hasOnDisk(log, entry), fateOf(entry, replicas) === 'replaced'];
  const box = make(`div.entry${classes({ [zoneOf(entry.leader)?.colour ?? 'gone']: true, unsynced, diverged })}`, `term ${entry.term}`, make('small', label(entry, puts)));
  box.title = `Entry ${index}, ${unsynced ? 'only in memory' : 'on disk'}${diverged ? ', to be discarded' : ''}`;
  return [box, ...ghost];
}

/** @type {(replica: Replica, frame: Frame, age: ?number) => HTMLElement[]} */
function heading(replica, { replicas }, age) {
  const { node, log, absent } = replica;
  const role = !log?.leads ? 'follower' : age !== null ? 'was leader' : replica === leaderOf(replicas) ? 'leader' : 'old leader';
  const faults = new Set(log?.faults?.map(({ fault }) => (fault === 'partition' && isCutOff(log) ? 'cut off' : fault.replace('_', ' '))));
  const trouble = age === null ? [...faults] : [absent, log && `seen ${lasting(age)} ago`].filter(Boolean);
  return [
    make('p', zoneOf(node) ? badge(zoneOf(node)) : '', ' ', make('b', theirs(node)), ' ', make(role === 'leader' ? 'b.role' : 'span.role', log ? `${role}, term ${log.term}` : '')),
    make('small.trouble', trouble.join(', ')),
  ];
}

/**
 * Keeps the rows from frame to frame, so that no button is replaced during a click.
 * @type {(replicas: Replica[]) => HTMLElement[]}
 */
function rowsOf(replicas) {
  const rows = $('log-rows');
  while (rows.children.length < replicas.length) rows.append($('log-row').content.firstElementChild.cloneNode(true));
  while (rows.children.length > replicas.length) rows.lastChild.remove();
  return [...rows.children];
}

/** @type {(frame: Frame, now: number) => void} */
export function drawLogs(frame, now) {
  const count = clamp(Math.floor($('log-indexes').clientWidth / COLUMN_PX), 4, COLUMNS_MAX);
  const indexes = columns(frame.replicas, count, frame.time);
  const isAfterGap = (index) => index > indexes[0] && !indexes.includes(index - 1);
  const strip = (content, committed) => indexes.map((index) => make(`div${classes({ gap: isAfterGap(index), commit: index === committed })}`, ...content(index)));
  $('log-board').style.setProperty('--columns', count);
  fill('log-indexes', ...strip((index) => [`${isAfterGap(index) ? '… ' : ''}${index}`]));
  rowsOf(frame.replicas).forEach((row, at) => {
    const replica = frame.replicas[at];
    const age = replica.absent || now - replica.seen > STALE_MS ? now - replica.seen : null;
    row.dataset.node = row.ariaLabel = replica.node;
    row.classList.toggle('old', age !== null);
    fill(row.querySelector('.who'), ...heading(replica, frame, age));
    fill(row.querySelector('.strip'), ...strip((index) => cell(replica, index, frame), replica.log?.committed));
  });
}

/** @type {(put: Put, replicas: Replica[]) => string} */
function recordOf(put, replicas) {
  if (isLost(put)) return 'lost ◆';
  if (put.fate === 'replaced' || put.outcome === 'refused') return 'not stored';
  if (!put.entry) return '';
  const disks = replicas.filter(({ log }) => hasOnDisk(log, put.entry)).length;
  // The accounts are not simultaneous, so a commit can be seen before the second disk.
  return put.fate ? `committed${disks > 1 ? `, ${disks} disks` : ''}` : `on ${disks} of ${replicas.length} disks`;
}

/** @param {Frame} frame */
export function drawPuts({ puts, replicas }) {
  fill('log-puts', ...puts.toReversed().map((put) => make(
    isLost(put) ? 'tr.first.trouble' : 'tr.first',
    make('td', put.number),
    make('td', put.entry?.index ?? (put.outcome === 'refused' ? 'none' : '?'), ' at ', theirs(put.node)),
    Object.assign(make('td', OUTCOMES[put.outcome]), { title: put.reason ?? '' }),
    make('td', recordOf(put, replicas)),
  )));
}
