// What a text in the search field means: a sequence number, a time, or else a partition key.

import { flag, quoted, tristream } from './command.js';
import { theirs } from './dom.js';
import { cluster } from './model.js';
import { HOUR, MINUTE, SECOND, day, moment, stamp } from './words.js';

const UNITS = { s: SECOND, m: MINUTE, h: HOUR, d: 24 * HOUR };
const MONTHS = ['jan', 'feb', 'mar', 'apr', 'may', 'jun', 'jul', 'aug', 'sep', 'oct', 'nov', 'dec'];
const TIME_OF_DAY = /^(?:(?<date>\d\d?) (?<month>[a-z]{3})[a-z]* (?<year>\d{4}),? )?(?<hours>[01]?\d|2[0-3]):(?<minutes>[0-5]\d)(?::(?<seconds>[0-5]\d)(?:\.(?<fraction>\d{1,3}))?)?$/i;
const ISO_DATE = /^(?<year>\d{4})-(?<month>\d\d)-(?<date>\d\d)[T ]\d/;
const NUMBER_DIGITS = 56;
/** So many digits are more likely a mistyped sequence number than a key. */
const NEARLY_A_NUMBER = /^\d{50,62}$/;
/** A leader whose clock is wrong dates its records in the future. */
const AHEAD_MS_MAX = 5 * MINUTE;
const ENDING_DIGITS = 14;
const ELLIPSIS = /^(…|\.\.\.)(?=\d+$)/;
const REMEMBERED_MAX = 20_000;

/** @type {Map<string, {number: string, time: number}>} The records that the table has shown, by their short numbers and times. */
const remembered = new Map();

/** How the table shows a sequence number. */
export const endingOf = (number) => `…${number.slice(-ENDING_DIGITS)}`;

/** @param {{number: string, time: number}[]} records */
export function remember(records) {
  for (const { number, time } of records) {
    remembered.set(endingOf(number), { number, time });
    remembered.set(stamp(time), { number, time });
  }
  for (const oldest of remembered.keys()) {
    if (remembered.size <= REMEMBERED_MAX) break;
    remembered.delete(oldest);
  }
}

/** The last `14:30:05.123`, or that time on a day such as `6 Jan 2027`. */
function timeOfDay({ date, month, year, hours, minutes, seconds = 0, fraction = '' }) {
  const clock = [hours, minutes, seconds, fraction.padEnd(3, '0')].map(Number);
  if (year) return new Date(year, MONTHS.indexOf(month.toLowerCase()), date, ...clock).getTime();

  const latest = cluster.now + AHEAD_MS_MAX;
  const time = new Date(latest);
  time.setHours(...clock);
  if (time > latest) time.setDate(time.getDate() - 1);
  return time.getTime();
}

/** `5m` ago, a time of day, or a date with a time; else not a number. */
function timeOf(text) {
  const [, ago, unit] = /^(\d{1,6})([smhd])$/.exec(text) ?? [];
  if (ago) return Math.floor((cluster.now - ago * UNITS[unit]) / SECOND) * SECOND;

  const parts = TIME_OF_DAY.exec(text)?.groups;
  if (parts) return timeOfDay(parts);
  return ISO_DATE.test(text) ? Date.parse(text) : NaN;
}

/**
 * Whether a text names a day that no calendar has, which `Date` would take for one of the next month.
 * @type {(text: string) => boolean}
 */
function hasImpossibleDate(text) {
  const { year, month, date } = (TIME_OF_DAY.exec(text) ?? ISO_DATE.exec(text))?.groups ?? {};
  if (!year) return false;

  const monthIndex = Number(month) ? month - 1 : MONTHS.indexOf(month.toLowerCase());
  return new Date(year, monthIndex, date).getMonth() !== monthIndex;
}

/** Completes what the table abbreviates: the end of a number, and a time of an earlier day. */
export function completed(find) {
  const text = find.trim();
  const byNumber = remembered.get(`…${text.replace(ELLIPSIS, '')}`);
  if (byNumber) return byNumber.number;

  const byTime = remembered.get(text);
  return byTime && byTime.time !== timeOf(text) ? `${day(byTime.time)}, ${text}` : find;
}

/** The question to the node, its words, and the command that finds the same. Without `values`, there is nothing to ask. */
export function meaning({ find, shard, name }) {
  const only = shard === undefined ? [] : [flag('shard', shard)];
  const ofShard = shard === undefined ? '' : ` of shard ${shard}`;
  const tail = (...flags) => tristream('tail', [name], ...flags);
  if (!find) return { values: { shard }, isLive: true, words: [`The newest records${ofShard || ' of each shard'}.`], command: tail(...only) };

  const text = find.trim();
  const refusal = (...words) => ({ values: null, words, command: tail(...only) });
  if (NEARLY_A_NUMBER.test(text) && text.length === NUMBER_DIGITS) {
    return { values: { number: text }, words: ['The record with this sequence number.'], command: tristream('stream record', [name, text]) };
  }
  if (NEARLY_A_NUMBER.test(text)) return refusal(`A sequence number has ${NUMBER_DIGITS} digits, and this has ${text.length}. If it is a key, put key: before it.`);
  if (ELLIPSIS.test(text)) return refusal(`This is only the end of a sequence number, and this page has not shown its record. Enter all ${NUMBER_DIGITS} digits.`);
  if (hasImpossibleDate(text)) return refusal('There is no such date. If it is a key, put key: before it.');

  const from = Math.max(0, timeOf(text));
  if (!Number.isNaN(from)) {
    const command = tail(...only, flag('from', new Date(from).toISOString().replace('.000', '')));
    return { values: { from, shard }, words: [`The records${ofShard} since ${moment(from)}, oldest first.`], command };
  }

  const key = find.replace(/^key:/, '');
  const command = [...tail('--from trim-horizon', '--no-follow', '--json'), '| jq', quoted(`select(.partition_key == ${JSON.stringify(key)})`)];
  return { values: { key }, words: ['Records with the key “', theirs(key), '”, newest first.'], command };
}
