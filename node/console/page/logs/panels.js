// Draws what explains the logs of one frame: the steps of a reshard, the votes of elections, and the list of puts.

import { $, fill, make, theirs } from '../dom.js';
import { capital, listed } from '../words.js';
import { candidacies, comparisonOf, decisionOf, endOf } from './elections.js';
import { showSameShards } from './history.js';
import { hasWaited, letterOf, retryOf, unheardOf } from './replica.js';
import { STEP, readingOrder, sentenceOf, titleOf } from './reshard.js';
import { isLost, ofUnheard } from './story.js';

/** @import { Candidacy } from './elections.js' */
/** @import { Frame, SeenShard } from './history.js' */
/** @import { Put, Replica } from './replica.js' */

const OUTCOMES = { waiting: 'nothing yet', acknowledged: 'acknowledged', refused: 'refused', unknown: 'outcome unknown' };
const CANDIDACIES_MAX = 3;
const SHARDS_READ_MAX = 4;
/** Of a shard's many puts, so many are named at each end. */
const PUTS_AT_END = 6;

/** @type {(put: Put, frame: Frame) => Replica[]} */
const replicasFor = (put, { shards }) => shards.find(({ id }) => id === put.shard)?.replicas ?? [];

/** @type {(puts: Put[]) => string} */
function abridged(puts) {
  const letters = puts.map(letterOf);
  return (letters.length > 2 * PUTS_AT_END ? [...letters.slice(0, PUTS_AT_END), '…', ...letters.slice(-PUTS_AT_END)] : letters).join(' ');
}

/** @type {(frame: Frame, frames: Frame[]) => void} */
function drawReshard(frame, frames) {
  $('log-reshard').hidden = !frame.step;
  if (!frame.step) return;

  fill('log-reshard-title', titleOf(frame.shards));
  fill('log-steps', ...Object.entries(STEP).map(([name, step]) => {
    const isReached = frames.some((one) => one.step === step && showSameShards(one, frame));
    const button = make(step === frame.step ? 'button.main' : 'button', `${step} ${capital(name)}`);
    return Object.assign(button, { value: step, disabled: !isReached, ariaCurrent: step === frame.step ? 'step' : null });
  }));
  fill('log-step', sentenceOf(frame.step, frame.shards));
  $('log-late').hidden = !frame.isLate;

  const runs = readingOrder(frame).slice(-SHARDS_READ_MAX).flatMap(([shard, puts]) => [', then ', make('b', abridged(puts)), ` from shard\u00a0${shard}`]);
  fill('log-order', ...(runs.length ? ['A series has one key. Of the puts listed here, a reader gets ', ...runs.slice(1), '.'] : []));
}

/** @type {(node: string, candidacy: Candidacy) => HTMLElement} */
function voterRow(node, { candidate, last, ballots }) {
  const own = ballots.filter(({ voter }) => voter === node);
  const ballot = own.findLast(({ is_pre_vote }) => !is_pre_vote) ?? own.at(-1);
  const end = node === candidate ? endOf(last) : ballot ? `${endOf(ballot.own_last)}, ${comparisonOf(ballot)}` : '';
  return make(ballot ? 'tr.first' : 'tr.first.soft', ...[node, ballot ? decisionOf(ballot) : 'reported no vote', end].map((text) => make('td', theirs(text))));
}

/** @type {(candidacy: Candidacy, shard: SeenShard) => HTMLElement} */
function candidacyTable(candidacy, shard) {
  const { term, candidate, ballots, hasWon, invitedBy } = candidacy;
  const deed = hasWon ? 'stood and won' : ballots.every(({ is_pre_vote }) => is_pre_vote) ? 'asked whether it could win (a pre-vote)' : 'stood';
  const title = `Shard ${shard.id}, term ${term}: ${candidate} ${deed}${invitedBy ? `, at the request of ${invitedBy}` : ''}`;
  const head = make('tr', ...['Node', 'Vote', 'Its log ended at'].map((text) => make('th', text)));
  const table = make('table', make('caption', theirs(title)), make('thead', head), make('tbody', ...shard.replicas.map(({ node }) => voterRow(node, candidacy))));

  const behind = new Set(ballots.filter(({ comparison, is_pre_vote }) => comparison < 0 && !is_pre_vote).map(({ voter }) => voter));
  const rule = `With that log, ${listed([...behind])} could not have had the vote of ${candidate}: no node votes for a log that is behind its own, because committed entries may be missing from it.`;
  const isOfRival = ({ own_last }) => own_last?.term === candidacy.last?.term && own_last?.author !== candidacy.last?.author;
  const tieBreak = 'These logs end with entries of two leaders of one term. The leader with the higher node ID counts as the later one.';
  return make('div', table, hasWon && behind.size ? make('p', theirs(rule)) : '', ballots.some(isOfRival) ? make('p', tieBreak) : '');
}

/** @param {Frame} frame */
function drawElections({ shards }) {
  const tablesOf = (shard) => candidacies(shard.ballots, shard.replicas).slice(0, CANDIDACIES_MAX).map((one) => candidacyTable(one, shard));
  const closedLast = [...shards].sort((one, other) => (one.state === 'closed') - (other.state === 'closed'));
  const tables = closedLast.filter(({ replicas }) => replicas.length).flatMap(tablesOf);
  $('log-election').hidden = !tables.length;
  fill('log-votes', ...tables);
}

/** @type {(put: Put, replicas: Replica[]) => string} */
function recordOf(put, replicas) {
  if (isLost(put)) return 'lost ◆';
  if (put.met_seal) return `not in shard ${put.shard}; its retry goes to a child`;
  if (put.fate === 'replaced' || put.outcome === 'refused') return 'not stored';
  if (!put.entry) return '';
  // The accounts are not simultaneous, so a commit can be seen before the second disk.
  if (put.fate) return `committed${put.disks > 1 ? `, ${put.disks} disks` : ''}`;
  if (!replicas.length) return 'no longer watched';
  return `on ${put.disks} of ${replicas.length} disks${put.disks > 1 ? ', but no leader has counted them yet' : ''}`;
}

/** @param {Frame} frame */
function drawPuts(frame) {
  const { puts } = frame;
  const lastAttempts = puts.filter((put) => !retryOf(put, puts));
  fill('log-puts', ...lastAttempts.reverse().map((put) => make(
    isLost(put) ? 'tr.first.trouble' : 'tr.first',
    make('td', letterOf(put)),
    make('td', put.shard),
    make('td', put.entry?.index ?? (put.outcome === 'refused' ? 'none' : '?'), ' at ', theirs(put.node)),
    Object.assign(make('td', hasWaited(put, puts) ? 'sealed, then ' : '', put.met_seal ? 'sealed' : OUTCOMES[put.outcome]), { title: put.reason ?? '' }),
    make('td', recordOf(put, replicasFor(put, frame))),
  )));

  const stuck = puts.find((put) => unheardOf(put, replicasFor(put, frame)).length);
  fill('log-unheard', stuck ? theirs(ofUnheard(stuck, replicasFor(stuck, frame))) : '');
}

/** @type {(frame: Frame, frames: Frame[]) => void} */
export function drawPanels(frame, frames) {
  drawReshard(frame, frames);
  drawElections(frame);
  drawPuts(frame);
}
