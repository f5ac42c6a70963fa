// Elections, put together from the ballots that each replica has reported. A reason is given only if the voter gave it.

import { leaderOf } from './replica.js';

/** @import { Entry, Replica } from './replica.js' */
/**
 * @typedef {object} Ballot One replica's part in a candidacy: see `ballots.rs`.
 * @property {string} voter
 * @property {number} term
 * @property {string} candidate
 * @property {boolean} is_pre_vote
 * @property {boolean} [is_invited] In the candidate's own ballot: whether it stood because the leader asked it to.
 * @property {?Entry} candidate_last
 * @property {?Entry} own_last
 * @property {-1 | 0 | 1} comparison Whether the voter's log is behind the candidate's, or ahead of it.
 * @property {'stood' | 'handed_over' | 'granted' | 'log_behind' | 'has_leader' | 'supports_other' | 'refused'} decision
 *
 * @typedef {{term: number, candidate: string, last: ?Entry, ballots: Ballot[], hasWon: boolean, invitedBy?: string}} Candidacy
 */

/** More than the replicas of a shard remember, so that a forgotten ballot does not return as a new one. */
const BALLOTS_MAX = 96;

/** @type {(ballot: Ballot) => string} */
const identity = (ballot) => JSON.stringify([ballot.voter, ballot.term, ballot.candidate, ballot.is_pre_vote, ballot.decision, ballot.candidate_last]);
/**
 * The first election of a shard compares empty logs, and would only distract from its reshard.
 * @type {(ballot: Ballot) => boolean}
 */
export const isOfNewShard = ({ decision, candidate_last }) => decision !== 'handed_over' && !candidate_last?.term;
/** @type {(entry: ?Entry) => string} */
export const endOf = (entry) => (entry ? `entry ${entry.index} of term ${entry.term}` : 'its start');
/** @type {(ballot: Ballot) => number} */
const phaseOf = ({ decision, is_pre_vote }) => (is_pre_vote || decision === 'handed_over' ? 0 : decision === 'stood' ? 1 : 2);

/**
 * Adds the ballots that are new. The page keeps the others, because a node forgets them when it restarts.
 * @type {(known: Ballot[], replicas: Replica[]) => Ballot[]}
 */
export function gathered(known, replicas) {
  const reported = replicas.flatMap(({ node, log }) => (log?.ballots ?? []).map((ballot) => ({ ...ballot, voter: node })));
  const added = new Map(reported.map((ballot) => [identity(ballot), ballot]));
  for (const ballot of known) added.delete(identity(ballot));
  if (!added.size) return known;

  const ordered = [...added.values()].sort((one, other) => one.term - other.term || phaseOf(one) - phaseOf(other));
  const all = [...known, ...ordered];
  const stillReported = new Set(reported.map(identity));
  return all.filter((ballot, at) => at >= all.length - BALLOTS_MAX || stillReported.has(identity(ballot)));
}

/**
 * Those for the current term first, and then the newest. A node that stands again with another log is a new candidacy.
 * @type {(ballots: Ballot[], replicas: Replica[]) => Candidacy[]}
 */
export function candidacies(ballots, replicas) {
  const found = new Map();
  for (const ballot of ballots.filter((one) => one.decision !== 'handed_over' && !isOfNewShard(one))) {
    const { term, candidate, candidate_last: last } = ballot;
    const key = JSON.stringify([term, candidate, last]);
    if (!found.has(key)) found.set(key, { term, candidate, last, ballots: [] });
    found.get(key).ballots.push(ballot);
  }

  const current = leaderOf(replicas)?.log.term;
  return [...found.values()].map((one) => {
    const hasLed = replicas.some(({ log }) => log?.terms.some(({ last, leader }) => last.term === one.term && leader === one.candidate));
    // A leader's request may never arrive, or only after the election.
    const wasInvited = one.ballots.some(({ is_invited }) => is_invited);
    const invitation = ballots.find(({ decision, term, candidate }) => decision === 'handed_over' && term === one.term && candidate === one.candidate);
    return { ...one, hasWon: hasLed && one.ballots.some(({ is_pre_vote }) => !is_pre_vote), invitedBy: wasInvited ? invitation?.voter : undefined };
  }).sort((one, other) => (other.term === current) - (one.term === current) || other.term - one.term || other.hasWon - one.hasWon);
}

/**
 * What a replica did, to follow its name.
 * @type {(ballot: Ballot) => string}
 */
export function decisionOf({ decision, candidate, is_pre_vote }) {
  return {
    stood: is_pre_vote ? 'asked for pre-votes' : 'voted for itself',
    handed_over: `asked ${candidate} to take over`,
    granted: is_pre_vote ? `would vote for ${candidate}` : `voted for ${candidate}`,
    log_behind: `refused ${candidate}, whose log is behind its own`,
    has_leader: `refused ${candidate}, because it did not consider the leader lost`,
    supports_other: `refused ${candidate}, because it supported another candidate`,
  }[decision] ?? `refused ${candidate}, and reported no reason`;
}

/** @type {(ballot: Ballot) => string} */
export const comparisonOf = ({ comparison, candidate }) => `${['behind', 'level with', 'ahead of'][comparison + 1]} ${candidate}`;

/**
 * A pre-vote is worth an event only if it is refused.
 * @type {(ballot: Ballot) => string[]}
 */
export function ofBallot(ballot) {
  const { voter, term, decision, is_pre_vote, own_last } = ballot;
  if (is_pre_vote && ['stood', 'granted'].includes(decision)) return [];
  if (decision === 'handed_over') return [`${voter} ${decisionOf(ballot)}.`];
  if (decision === 'stood') return [`${voter} stood for term ${term}, with a log that ended at ${endOf(own_last)}.`];
  return [`${is_pre_vote ? 'In a pre-vote for' : 'For'} term ${term}, ${voter} ${decisionOf(ballot)}. The log of ${voter} ended at ${endOf(own_last)}, ${comparisonOf(ballot)}.`];
}
