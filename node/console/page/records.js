// The view of records: the newest flow by, a search stands still, and one can be put by hand.

import { ask, failure, mayHaveEffect, order } from './api.js';
import { flag, onSend, showCommand, tristream } from './command.js';
import { $, badge, enable, fill, isPointedAt, link, make, theirs } from './dom.js';
import { address, place, redraw, referenceTo, refresh } from './model.js';
import { complete, drawRecord } from './receipt.js';
import { completed, endingOf, meaning, remember } from './search.js';
import { clock, count, day, several, stamp } from './words.js';

/** The limit of an order in `mod.rs` of the console's API leaves room for this. */
const DATA_BYTES_MAX = 64 * 1024;
const BAD_REQUEST = 400;

const rows = $('rows');
/**
 * One page of what is looked for, with what was `found` and the `choice` among it. A response goes to the search that
 * asked, which may be over by then. A choice is `undefined` until it is made, and `null` if there is to be none.
 */
let search = null;

function current() {
  const { stream, shard, find } = place();
  const id = `${stream.incarnation} ${address('records', { shard, find })}`;
  if (search?.id !== id) {
    search = { id, reference: referenceTo(stream), stream: stream.name, ...meaning(place()), page: {}, earlierPages: [] };
    $('search').elements.text.value = find;
  }
  return search;
}

/** A stored record, followed by its user records if the KPL aggregated them. */
const unpacked = ({ aggregate, ...stored }) => [{ ...stored, aggregate }, ...(aggregate?.records ?? []).map((user) => ({ ...stored, ...user }))];

/** @type {(own: object) => boolean} */
const isPaused = ({ isLive, isHeld, found }) => Boolean(isLive && found) && (isHeld || (isPointedAt('rows') && !found.problem));

/** @type {(error: import('./api.js').Failure) => object} */
const failed = ({ message, status }) => ({ records: [], problem: message, isRefused: status === BAD_REQUEST });

async function fetchPage(own) {
  own.isDue = false;
  const found = await ask('records', { stream: own.stream, ...own.values, ...own.page }).catch(failed);
  if (isPaused(own)) return;

  remember(found.records);
  own.found = { ...found, records: found.records.flatMap(unpacked) };
  const [first] = own.found.records;
  if (first && own.choice === undefined) own.choice = { number: first.number, record: first };
}

export async function load() {
  const own = current();
  const mayWorkNow = own.found?.problem && !own.found.isRefused;
  const isDue = !own.found || mayWorkNow || own.isDue || (own.isLive && !isPaused(own));
  if (own.values && isDue) await fetchPage(own);
  if (own.choice) await complete(own.stream, own.choice);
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
    make('td.arrival.mono', isUser ? '' : stamp(time)),
    Object.assign(make('td.wide.mono.soft', isUser ? '' : endingOf(number)), { title: number }),
    make('td.mono', theirs(key)),
    aggregate ? summaryCell(aggregateSummary(number, aggregate)) : make('td.mono', ...content));
}

/** Only the chosen row takes the tab key; arrow keys lead to the others. */
function drawRows(records) {
  const hadFocus = rows.contains(document.activeElement);
  const chosen = records.findIndex(({ number, subsequence }) => number === search.choice?.number && subsequence === search.choice.record?.subsequence);
  fill(rows, ...records.map((record, at) => Object.assign(row(record, record.shard !== records[at - 1]?.shard), {
    ariaSelected: String(at === chosen),
    tabIndex: at === Math.max(0, chosen) ? 0 : -1,
  })));
  if (hadFocus) rows.children[Math.max(0, chosen)]?.focus({ preventScroll: true });
}

function outcome({ values, found }) {
  if (!values) return '';
  if (!found) return 'Searching…';

  const { records, problem, isRefused, reached, next, next_shards: nextShards } = found;
  if (isRefused && 'number' in values) return make('span.trouble', 'No record can have this number: check it for a typing error.');
  if (isRefused) return make('span.trouble', theirs(`The search was refused: ${problem}.`));
  if (problem) return make('span.trouble', theirs(`The search has failed, and is being repeated: ${problem}.`));
  if (reached) return `${records.length ? 'Searched' : 'None'} back to ${day(reached)}, ${clock(reached)}.`;
  if (!records.length) return 'None found.';
  if (nextShards || search.page.skip) return 'These are from only some of the shards.';
  return 'from' in values && !next ? 'No later record was there yet.' : '';
}

function drawPaging({ values, found, isLive, isHeld, page, earlierPages }) {
  const isByTime = Boolean(values && 'from' in values);
  const isByKey = Boolean(values && 'key' in values);
  $('hold').hidden = !isLive;
  fill('hold', isHeld ? 'Follow' : 'Pause');

  $('more').hidden = !isByTime && !isByKey;
  fill('more', isByKey ? 'Search further back' : 'Later records');
  enable($('more'), found?.next);

  $('next-shards').hidden = !found?.next_shards && !page.skip;
  enable($('next-shards'), found?.next_shards);

  $('previous').hidden = $('more').hidden && $('next-shards').hidden;
  enable($('previous'), earlierPages.length);
  rows.parentNode.classList.toggle('by-time', isByTime);
}

export function draw() {
  const { stream, words, command, found, choice, isHeld } = current();
  fill('flow', `receives ${count(place().stream.rate)} records/s.`);
  fill('meaning', ...words, ' ', outcome(search), isPaused(search) ? ` The list is paused${isHeld ? '' : ' while you point at it'}.` : '');
  const unpacks = command[0].endsWith('tristream tail') && found?.records.some(({ aggregate }) => aggregate);
  showCommand($('search'), unpacks ? command.toSpliced(1, 0, '--unpack') : command);
  drawRows(found?.records ?? []);
  drawPaging(search);
  drawRecord(stream, choice);
  const [key, data] = ['key', 'data'].map((name) => $('put').elements[name].value);
  // The command takes a lone dash for its standard input.
  showCommand($('put'), [...(data === '-' ? ['echo - |'] : []), ...tristream('put', [stream, data], flag('key', key))]);
}

function turnTo(page, earlierPages = [...search.earlierPages, search.page]) {
  search = { ...search, page, earlierPages, found: null, choice: undefined, isHeld: false };
  redraw();
  refresh();
}

function pick(event, step) {
  const record = search.found?.records[event.target.closest('tr')?.sectionRowIndex + step];
  if (!record || event.target.closest('a')) return;
  event.preventDefault();
  search.isHeld = true;
  search.choice = { number: record.number, record };
  redraw();
  refresh();
}

rows.onclick = (event) => { pick(event, 0); $('record-title').scrollIntoView({ block: 'nearest' }); };
rows.onkeydown = (event) => pick(event, { ArrowDown: 1, ArrowUp: -1, Enter: 0, ' ': 0 }[event.key]);
$('hold').onclick = () => { search.isHeld = !search.isHeld; redraw(); };
$('more').onclick = () => turnTo({ ...search.page, next: search.found.next });
$('next-shards').onclick = () => turnTo({ skip: search.found.next_shards });
$('previous').onclick = () => turnTo(search.earlierPages.at(-1), search.earlierPages.slice(0, -1));

onSend($('search'), ({ text }) => {
  search.id = null;
  location.hash = address('records', { find: completed(text.value) || null });
  redraw();
});

onSend($('put'), async ({ key, data }) => {
  const own = search;
  own.choice = null;
  redraw();

  const size = new TextEncoder().encode(data.value).length;
  if (size > DATA_BYTES_MAX) {
    throw failure(`The console puts at most ${count(DATA_BYTES_MAX)} bytes, and this has ${count(size)}`, 'request', 'Nothing was stored: use tristream put.');
  }

  try {
    const { number } = await order('change', { do: 'put', ...own.reference, key: key.value, data: data.value });
    Object.assign(own, { choice: { number, isOwn: true }, isHeld: false, isDue: true });
  } catch (error) {
    if (mayHaveEffect(error)) error.remainder = 'The last put may have been stored. Search for its key before you put it again.';
    throw error;
  }
});
