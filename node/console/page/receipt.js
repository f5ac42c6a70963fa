// The chosen record and its receipt: which zones had it on disk when it was acked, and after how long.

import { ask } from './api.js';
import { showCommand, tristream } from './command.js';
import { $, badge, bar, fill, make, theirs } from './dom.js';
import { cluster } from './model.js';
import { bytes, count, day, listed, millis, stamp } from './words.js';

/**
 * @typedef {object} Choice
 * @property {string} number
 * @property {object} [record] Missing after a put, until a node has shown it.
 * @property {boolean} [isOwn] Whether this page has just put it.
 * @property {object} [receipt]
 * @property {string} [failure] Why there is no receipt yet.
 */

/**
 * Fetches what a choice still lacks.
 * @type {(stream: string, choice: Choice) => Promise<void>}
 */
export async function complete(stream, choice) {
  if (choice.receipt) return;
  const { number } = choice;
  try {
    choice.record ??= (await ask('records', { stream, number })).records[0];
    choice.receipt = choice.record && await ask('receipt', { stream, number });
    choice.failure = choice.receipt ? choice.receipt.ack_unknown : 'the record has yet to reach the node that was asked, or has expired';
  } catch (error) {
    choice.failure = error.message;
  }
}

function drawAck({ after_us, zones }) {
  const copies = cluster.firsts.map((zone) => ({ zone, ...zones.find(({ az }) => az === zone.az) }));
  const had = copies.filter((copy) => copy.on_disk_at_ack).map(({ zone }) => (zone.id === zone.az ? zone.name : zone.az));
  // A zone that got it much later must not squeeze the others.
  const longest = 1.1 * Math.min(Math.max(4 * after_us, 5_000), Math.max(1, after_us, ...zones.map((copy) => copy.on_disk_after_us)));
  fill('record-words', `Acknowledged after ${millis(after_us / 1000)}, when ${had.length ? listed(had) : 'no zone'} had it on disk.`);
  $('receipt').style.setProperty('--acked', after_us / longest);
  const row = ({ zone, on_disk_after_us: took = null }) => [
    badge(zone), make(`div.${zone.colour}`, bar(Math.min(1, took / longest))), make('span', took === null ? 'not yet' : millis(took / 1000)),
  ];
  fill('receipt', ...copies.flatMap(row), make('small', 'ack'));
}

function titleOf({ number, record, isOwn }) {
  if (!record) return [number ? 'Your record is stored' : 'No record selected'];
  return [isOwn ? 'Your record, with ' : 'Record with ', ...(record.key ? ['key ', theirs(record.key)] : ['no key'])];
}

/** @type {(stream: string, choice: ?Choice) => void} */
export function drawRecord(stream, choice) {
  const { record, receipt, failure } = choice ?? {};
  fill('record-title', ...titleOf(choice ?? {}));
  $('record').hidden = $('record-command').hidden = !record;
  if (receipt?.ack) drawAck(receipt.ack);
  else {
    fill('record-words', failure ? theirs(`Acknowledgment details are not available: ${failure}.`) : '');
    fill('receipt');
  }
  if (!record) return;
  const facts = {
    Place: `shard ${record.shard}${receipt ? `, term ${receipt.term}, index ${count(receipt.index)}` : ''}`,
    Arrived: `${day(record.time)}, ${stamp(record.time)}`,
    Number: record.number,
    ...(record.subsequence === undefined ? {} : { Within: `subsequence number ${record.subsequence}` }),
    Key: record.key,
    Size: bytes(record.bytes),
    [record.is_text ? 'Data' : 'As hex']: record.data + (record.is_cut ? '…' : ''),
  };
  fill('record', ...Object.entries(facts).flatMap(([name, value]) => [make('dt', name), make('dd.mono', theirs(value))]));
  showCommand($('record-command'), tristream('stream record', [stream, record.number]));
}
