// What a text in the search field means: a sequence number, a time, or else a partition key.

import { flag, quoted, tristream } from './command.js';
import { theirs } from './dom.js';
import { cluster } from './model.js';
import { HOUR, MINUTE, SECOND, clock, day } from './words.js';

/** `5m` ago, the last `14:30`, or a date with a time; else not a number. */
function timeOf(text) {
  const [, ago, unit] = /^(\d{1,6})([smhd])$/.exec(text) ?? [];
  if (ago) return cluster.now - ago * { s: SECOND, m: MINUTE, h: HOUR, d: 24 * HOUR }[unit];
  const [, hours, minutes, seconds = 0] = /^([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d))?$/.exec(text) ?? [];
  if (!hours) return /^\d{4}-\d\d-\d\d[T ]\d/.test(text) ? Date.parse(text) : NaN;
  const date = new Date(cluster.now);
  return date.setHours(hours, minutes, seconds, 0) > cluster.now ? date.setDate(date.getDate() - 1) : date.getTime();
}

/** The question to the node, its words, and the command that finds the same. */
export function meaning({ find, shard, stream: { name } }) {
  const [which, only] = shard === undefined ? ['each shard', []] : [`shard ${shard}`, [flag('shard', shard)]];
  const tail = (...flags) => tristream('tail', [name], ...flags);
  if (!find) return { values: { shard }, isLive: true, words: [`The newest records of ${which}.`], command: tail(...only) };
  const text = find.trim();
  if (/^\d{56}$/.test(text)) {
    return { values: { number: text }, words: ['The record with this sequence number.'], command: tristream('stream record', [name, text]) };
  }
  const from = Math.max(0, Math.floor(timeOf(text) / SECOND) * SECOND);
  if (!Number.isNaN(from)) {
    const command = tail(...only, flag('from', new Date(from).toISOString().replace('.000', '')));
    return { values: { from, shard }, words: [`The first records of ${which} since ${day(from)}, ${clock(from)}.`], command };
  }
  const key = find.replace(/^key:/, '');
  const command = [...tail('--from trim-horizon', '--no-follow', '--json'), '| jq', quoted(`select(.partition_key == ${JSON.stringify(key)})`)];
  return { values: { key }, words: ['Records with the key “', theirs(key), '”, newest first.'], command };
}
