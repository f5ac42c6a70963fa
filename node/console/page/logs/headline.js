// The state of the shown shards in a sentence or two, for the top of the view.

import { capital } from '../words.js';
import { ownerOf, stateOf } from './family.js';
import { areUnreachable, isCutOff, leaderOf } from './replica.js';
import { namesOf } from './reshard.js';

/** @import { Shard } from './family.js' */
/** @import { Replica } from './replica.js' */

/** @type {(replicas: Replica[]) => string} */
function leadership(replicas) {
  const present = replicas.filter(({ log, absent }) => log && !absent);
  const leader = leaderOf(replicas);
  if (areUnreachable(replicas)) return 'This page cannot reach the cluster. The logs are as it last saw them.';
  if (!present.length) return 'No replica reports its log.';
  if (!leader) return 'No replica reports that it leads. An election needs two of three votes.';

  const { node, log } = leader;
  const newestTerm = Math.max(...replicas.map((one) => one.log?.term ?? 0));
  if (newestTerm > log.term) return `${node} still believes that it leads, but term ${newestTerm} has begun.`;

  const former = present.find((one) => one !== leader && one.log.leads);
  const leads = `${node} leads in term ${log.term}`;
  if (former) return `${leads}. ${former.node} still believes that it leads, but it can commit nothing alone.`;
  if (!log.has_lease || isCutOff(log)) return `${leads}, but it hears from no majority and can commit nothing.`;
  return `${leads}, and has committed the entries up to ${log.committed ?? 0}.`;
}

/** @type {(shards: Shard[], state: string) => string} */
function ofState(shards, state) {
  const names = capital(namesOf(shards));
  const [is, has, needs] = shards.length > 1 ? ['are', 'have', 'need'] : ['is', 'has', 'needs'];
  if (state === 'expired') return `${names} ${has} expired after the retention period.`;
  if (state === 'sealed') return `${names} ${is} sealed, so puts wait.`;
  return state === 'closed' ? `${names} ${is} closed, and can only be read.` : `${names} ${is} ${state}, and ${needs} no leader.`;
}

/** @type {(frame: {shards: Shard[]}) => string} */
export function headline({ shards }) {
  if (shards[0].state === 'deleted') return 'This stream was deleted, with all its shards and their logs.';

  const ended = shards.filter((shard) => !shard.isChild && stateOf(shard) !== 'open');
  const sentences = [...new Set(ended.map(stateOf))].map((state) => ofState(ended.filter((shard) => stateOf(shard) === state), state));
  const owner = ownerOf(shards);
  if (owner) sentences.push(`${shards.length > 1 ? `Shard ${owner.id}: ` : ''}${leadership(owner.replicas)}`);
  return sentences.join(' ');
}
