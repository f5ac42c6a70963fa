// The view of consumers: KCL applications, native groups, deliveries and mappings by their lag, and the shards of the selected one.

import { ask } from './api.js';
import { flag, showCommand, tristream } from './command.js';
import { $, bar, fill, isPointedAt, link, make, theirs } from './dom.js';
import { address, place } from './model.js';
import { SECOND, count, lasting, listed, millis, percent, several } from './words.js';

/** The share of the retention period above which a lag is highlighted, as in alerts.yml. */
const SHARE_MAX = 0.75;

/** The groups that lag most, and the selected one with its shards. `null` before the first response. */
let survey = null;

const keyOf = ({ kind, name, stream }) => `${kind} ${name} ${stream}`;
const share = ({ lag_ms }, { retention_ms }) => (retention_ms ? Math.min(1, lag_ms / retention_ms) : 0);
const span = (time) => (time === null ? '?' : time === 0 ? '0' : time < SECOND ? millis(time) : lasting(time));
const highest = ({ lag_ms, unknown_shards }) => `${lag_ms !== null && unknown_shards ? '≥\u00a0' : ''}${span(lag_ms)}`;
const tone = (one, group) => (share(one, group) > SHARE_MAX ? '.trouble' : '');
const titled = (title, node) => Object.assign(node, { title });
const isTroubled = ({ job }) => job && !['running', 'disabled'].includes(job.state);

/**
 * New groups come last.
 * @type {(groups: object[]) => object[]}
 */
function inShownOrder(groups) {
  const places = new Map(survey.groups.map((group, at) => [keyOf(group), at]));
  const placeOf = (group) => places.get(keyOf(group)) ?? places.size;
  return groups.toSorted((one, other) => placeOf(one) - placeOf(other));
}

export async function load() {
  const asked = place().group;
  const told = await ask('consumers', { selected: asked });
  survey = { ...told, groups: isPointedAt('lag-groups') ? inShownOrder(told.groups) : told.groups, asked };
}

function headline({ groups, group_count }) {
  if (!group_count) return ['There are no consumer groups yet.'];
  const troubled = groups.find(isTroubled);
  if (troubled) {
    const { name, job } = troubled;
    return [make('span.trouble', `The ${job.kind} `, theirs(name), job.state === 'no worker' ? ' has no worker.' : ` is ${job.state}.`)];
  }
  const worst = groups.reduce((one, other) => (share(other, other) > share(one, one) ? other : one));
  const total = `There ${group_count === 1 ? 'is' : 'are'} ${several(group_count, 'consumer group')}. `;
  if (!worst.lag_ms) return [total, groups.every((one) => one.lag_ms === 0 && !one.unknown_shards) ? 'Nothing is waiting to be processed.' : ''];
  const near = tone(worst, worst) && `, ${percent(100 * share(worst, worst))} of the retention period`;
  return [total, make(`span${tone(worst, worst)}`, theirs(worst.name), ` is ${span(worst.lag_ms)} behind${near}.`)];
}

function groupRow(group) {
  return make(
    keyOf(group) === (place().group ?? keyOf(survey.selected)) ? 'tr.chosen' : 'tr',
    make('td', titled(group.name, link(address('consumers', { group: keyOf(group) }), theirs(group.name)))),
    make('td.wide', group.job?.kind ?? (group.kind === 'kcl' ? 'KCL' : 'native')),
    titled(group.stream, make(group.stream ? 'td' : 'td.soft', group.stream || 'unknown')),
    isTroubled(group) ? make('td.wide.figure.trouble', group.job.state) : make('td.wide.figure', count(group.owners)),
    make(`td.figure${tone(group, group)}`, highest(group)),
    make(`td.wide${tone(group, group)}`, make('div', bar(share(group, group)))),
  );
}

function shardRow(shard) {
  const { shard_index, owner, state, checkpoint, sub_sequence_number: sub } = shard;
  const short = checkpoint.length > 12 ? `…${checkpoint.slice(-11)}` : checkpoint;
  return make(
    'tr',
    make('td', String(shard_index)),
    state === 'owned' ? titled(owner, make('td', theirs(owner))) : make('td.soft', state),
    titled(sub ? `${checkpoint}/${sub}` : checkpoint, checkpoint ? make('td.mono', theirs(short)) : make('td.soft', 'no lease')),
    make(`td.figure${tone(shard, survey.selected)}`, span(shard.lag_ms)),
  );
}

function note({ stream, candidates, unfinished_shards, owners, retention_ms, job }) {
  if (job && !retention_ms) return `It has no checkpoints in ${stream}.`;
  if (candidates.length) return `Its leases fit several streams (${listed(candidates)}), so its lag is unknown. Add --stream to this command.`;
  if (!stream) return 'It has no leases of an existing stream, so its lag is unknown.';
  return `It has ${several(unfinished_shards, 'unfinished shard')} and ${several(owners, 'owner')}. ${stream} keeps records for ${lasting(retention_ms)}.`;
}

/** The state of a delivery or a mapping, its counts, and what is wrong. */
function jobLines(group) {
  const { kind, target, state, report } = group.job;
  const { delivered, set_aside, filtered, discarded, blocking, last_error: error } = report;
  const age = (time) => lasting(Math.max(SECOND, Date.now() - time));
  const counts = `${count(delivered)} delivered, ${count(set_aside)} set aside, ${count(filtered)} filtered, ${count(discarded)} discarded.`;
  const lines = [make('p', `This ${kind} goes to the `, theirs(target), ` (${state}). Records: ${counts}`)];
  if (blocking) lines.push(make('p.trouble', `Blocked for ${age(blocking.since_ms)} in `, theirs(blocking.shard), ' at ', theirs(blocking.sequence_number), '.'));
  if (error) lines.push(make(isTroubled(group) ? 'p.trouble' : 'p', `Last error, ${age(error.time_ms)} ago: `, theirs(`${error.code}: ${error.message}`)));
  return lines;
}

const rest = (total, shown, noun) => (total > shown.length ? `These are the ${count(shown.length)} of ${several(total, noun)} that lag most.` : '');

export function draw() {
  const selected = survey?.selected;
  $('lags').hidden = !selected;
  $('no-groups').hidden = survey?.group_count !== 0;
  fill('lag-words', ...(survey ? headline(survey) : []));
  if (!selected) return;
  fill('lag-groups', ...survey.groups.map(groupRow));
  fill('more-groups', rest(survey.group_count, survey.groups, 'group'));

  // Without the group that the address names, the node describes the first one.
  const isAsked = (place().group ?? keyOf(selected)) === keyOf(selected);
  $('lags').querySelector('aside').hidden = !isAsked;
  $('no-such-group').hidden = isAsked || survey.asked !== place().group;
  fill('lag-title', theirs(selected.name));
  fill('lag-note', note(selected));
  fill('lag-job', ...(selected.job ? jobLines(selected) : []));
  showCommand($('lag-command'), tristream('group show', [selected.name], ...(selected.stream ? [flag('stream', selected.stream)] : [])));
  fill('lag-shards', ...selected.shards.map(shardRow));
  fill('more-shards', rest(survey.shard_count, selected.shards, 'shard'));
}

$('lag-groups').onclick = ({ target }) => {
  if (!target.closest('a')) target.closest('tr')?.querySelector('a').click();
};
