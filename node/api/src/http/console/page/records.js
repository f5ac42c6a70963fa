// The view of records: the newest flow by, a search stands still, and one can be put by hand.

import { ask, order } from './api.js';
import { flag, onSend, showCommand, tristream } from './command.js';
import { $, badge, fill, link, make, theirs } from './dom.js';
import { address, place, redraw, refresh } from './model.js';
import { chooseRecord, chosenRecord, drawRecord } from './receipt.js';
import { meaning } from './search.js';
import { clock, count, day, several, stamp } from './words.js';

const rows = $('rows');
/** What is looked for, and what was found. An answer goes to the search that asked, which may be over by then. */
let search = null;

function current() {
  const { stream, shard, find } = place();
  const id = address('records', { shard, find });
  if (search?.id !== id) {
    search = { id, stream: stream.name, ...meaning(place()) };
    $('search').elements.text.value = find;
  }
  return search;
}

/** A stored record, followed by its user records if the KPL aggregated them. */
const unpacked = ({ aggregate, ...stored }) => [{ ...stored, aggregate }, ...(aggregate?.records ?? []).map((user) => ({ ...stored, ...user }))];

export async function load() {
  const own = current();
  const isFirst = !own.found;
  if (!isFirst && (!own.isLive || own.isHeld)) return;
  const found = await ask('records', { stream: own.stream, ...own.values, next: own.next }).catch(({ message }) => ({ records: [], failure: message }));
  found.records = found.records.flatMap(unpacked);
  if (isFirst || !own.isHeld) own.found = found;
  if (own === search && found.records.length && (!own.isLive || !chosenRecord())) chooseRecord(own.stream, found.records[0]);
}

/** Wraps, unlike the cells of data, so that its end can be read on a narrow screen. */
function summaryCell(parts) {
  const cell = make('td.soft', ...parts);
  cell.style.whiteSpace = 'normal';
  return cell;
}

function aggregateSummary(number, { count: all, is_skipped: isSkipped, records }) {
  const parts = [`KPL aggregate of ${several(all, 'user record')}`];
  if (isSkipped) parts.push(make('span.trouble', ', skipped by consumers: a key belongs to another shard'));
  if (records.length === all) return parts;
  const rest = 'number' in search.values ? `the first ${records.length} are shown, and tail --unpack prints all` : link(address('records', { find: number }), 'open');
  return [...parts, ' · ', rest];
}

function row({ shard, number, time, key, data, is_text, aggregate, subsequence }, isFirst) {
  const isUser = subsequence !== undefined;
  const content = [isUser ? make('span.soft', `#${subsequence} `) : '', is_text ? '' : make('span.soft', 'hex '), theirs(data.slice(0, 200))];
  const leader = place().stream.shards.get(shard)?.leader;
  return make(isFirst ? 'tr.first' : 'tr',
    make('td', leader ? badge(leader) : '', ` ${shard}`),
    make('td.wide.mono', isUser ? '' : stamp(time)),
    make('td.wide.mono.soft', isUser ? '' : `…${number.slice(-14)}`),
    make('td.mono', theirs(key)),
    aggregate ? summaryCell(aggregateSummary(number, aggregate)) : make('td.mono', ...content));
}

/** Only the chosen row takes the tab key; arrow keys lead to the others. */
function drawRows(records) {
  const hadFocus = rows.contains(document.activeElement);
  const chosen = records.findIndex(({ number, subsequence }) => number === chosenRecord()?.number && subsequence === chosenRecord().subsequence);
  fill(rows, ...records.map((record, at) => Object.assign(row(record, record.shard !== records[at - 1]?.shard), {
    ariaSelected: String(at === chosen),
    tabIndex: at === Math.max(0, chosen) ? 0 : -1,
  })));
  if (hadFocus) rows.children[Math.max(0, chosen)]?.focus({ preventScroll: true });
}

function outcome({ records, failure, reached }) {
  if (failure) return make('span.trouble', theirs(failure));
  if (reached) return `${records.length ? 'Searched' : 'None'} back to ${day(reached)}, ${clock(reached)}.`;
  return records.length ? '' : 'None found.';
}

export function draw() {
  const { stream, words, command, values, found, next, isLive, isHeld } = current();
  fill('flow', `receives ${count(place().stream.rate)} records/s.`);
  fill('meaning', ...words, ' ', found ? outcome(found) : 'Searching…', isLive && isHeld ? ' The list is paused.' : '');
  const unpacks = command[0].endsWith('tristream tail') && found?.records.some(({ aggregate }) => aggregate);
  showCommand($('search'), unpacks ? command.toSpliced(1, 0, '--unpack') : command);
  drawRows(found?.records ?? []);
  fill('hold', isHeld ? 'Follow' : 'Pause');
  fill('more', 'key' in values ? 'Search further back' : 'Next shards');
  [$('hold').hidden, $('first').hidden, $('more').hidden] = [!isLive, !next, !found?.next];
  drawRecord();
  const [key, data] = ['key', 'data'].map((name) => $('put').elements[name].value);
  // The command takes a lone dash for its standard input.
  showCommand($('put'), [...(data === '-' ? ['echo - |'] : []), ...tristream('put', [stream, data], flag('key', key))]);
}

function turnTo(next) {
  search = { ...search, next, found: null, isHeld: false };
  refresh();
}

function pick(event, step) {
  const record = search.found?.records[event.target.closest('tr')?.sectionRowIndex + step];
  if (!record || event.target.closest('a')) return;
  event.preventDefault();
  search.isHeld = true;
  chooseRecord(search.stream, record);
}

rows.onclick = (event) => { pick(event, 0); $('record-title').scrollIntoView({ block: 'nearest' }); };
rows.onkeydown = (event) => pick(event, { ArrowDown: 1, ArrowUp: -1, Enter: 0, ' ': 0 }[event.key]);
$('hold').onclick = () => { search.isHeld = !search.isHeld; redraw(); };
$('more').onclick = () => turnTo(search.found?.next);
$('first').onclick = () => turnTo(null);

onSend($('search'), async ({ text }) => {
  search.id = null;
  location.hash = address('records', { find: text.value || null });
});

onSend($('put'), async ({ key, data }) => {
  const { stream } = search;
  const { number } = await order('change', { do: 'put', stream, key: key.value, data: data.value });
  const { records: [record] } = await ask('records', { stream, number }).catch(() => ({ records: [] }));
  if (!record) throw new Error(`Stored as ${number}, but this node does not have it yet.`);
  turnTo(search.next);
  await chooseRecord(stream, record);
});
