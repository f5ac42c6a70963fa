// The steps of a split or merge: how far the replicas' accounts say that it has come, and a sentence for each step.

import { capital, listed } from '../words.js';

/** @import { Shard } from './family.js' */
/** @import { Frame } from './history.js' */
/** @import { Put } from './replica.js' */

export const STEP = { plan: 1, copy: 2, seal: 3, open: 4, publish: 5, read: 6 };
/** The step that writes each kind of entry, in a parent and in a child. */
const WRITTEN_IN_PARENT = { seal: STEP.seal };
const WRITTEN_IN_CHILD = { inherit: STEP.copy, open: STEP.open, records: STEP.publish };

/** @type {(shards: Shard[]) => Shard[]} */
const parentsOf = (shards) => shards.filter(({ isChild }) => !isChild);
/** @type {(shards: Shard[]) => Shard[]} */
const childrenOf = (shards) => shards.filter(({ isChild }) => isChild);
/** @type {(shards: Shard[]) => string} */
export const namesOf = (shards) => `shard${shards.length > 1 ? 's' : ''} ${listed(shards.map(({ id }) => id).sort((one, other) => one - other))}`;
/** @type {(shard: Shard) => number | undefined} */
export const sealOf = ({ replicas }) => replicas.find(({ log }) => log?.sealed)?.log.sealed;
/** @type {(shard: Shard, kind: string) => number | undefined} */
export const stepThatWrites = ({ isChild }, kind) => (isChild ? WRITTEN_IN_CHILD : WRITTEN_IN_PARENT)[kind];

/** @type {(shards: Shard[]) => string} */
export function titleOf(shards) {
  const parents = parentsOf(shards);
  return `The ${parents.length > 1 ? 'merge' : 'split'} of ${namesOf(parents)} into ${namesOf(childrenOf(shards))}`;
}

/**
 * The last step that is complete, or 0 without a reshard. Each step implies those before it.
 * @type {(shards: (Shard & {firsts: Record<string, number>})[]) => number}
 */
export function stepOf(shards) {
  const children = childrenOf(shards);
  if (!children.length || shards[0].state === 'deleted') return 0;
  if (children.some(({ state }) => state !== 'planned')) return STEP.read;
  if (children.every(({ replicas }) => replicas.some(({ log }) => log?.awaits_parents === false))) return STEP.open;
  if (parentsOf(shards).every(sealOf)) return STEP.seal;
  return children.every(({ firsts }) => firsts.inherit) ? STEP.copy : STEP.plan;
}

/** @type {(step: number, shards: Shard[]) => string} */
export function sentenceOf(step, shards) {
  const parents = namesOf(parentsOf(shards));
  const children = namesOf(childrenOf(shards));
  const seals = parentsOf(shards).map((shard) => `${sealOf(shard) ? `entry ${sealOf(shard)}` : 'an entry'} sealed shard ${shard.id}`);
  return capital({
    [STEP.plan]: `the cluster created ${children}, but a child accepts no records at first, so puts still went to ${parents}.`,
    [STEP.copy]: `${children} inherited the IDs of recent puts, so that a retry is not stored twice; the records themselves stay in ${parents}.`,
    [STEP.seal]: `${listed(seals)}: no record can follow a seal, even under a new leader, so later puts had to wait.`,
    [STEP.open]: `${children} opened only after the sealing was committed, so a parent and its child never accept the same key at once.`,
    [STEP.publish]: `the new shard map sent producers to ${children} by the hash of each key, and a producer must resend a put that waited before any later put of its key.`,
    [STEP.read]: `a reader must finish ${parents} before it starts on ${children}, because all of a key's records before the seal are older than those in the child.`,
  }[step]);
}

/**
 * The page's committed puts as a reader gets them. A child has a higher ID than its parents.
 * @type {(frame: Frame) => [number, Put[]][]}
 */
export function readingOrder({ puts }) {
  const stored = puts.filter(({ fate }) => fate === 'committed').sort((one, other) => one.shard - other.shard || one.entry.index - other.entry.index);
  const ids = new Set(stored.map(({ shard }) => shard));
  return [...ids].map((id) => [id, stored.filter(({ shard }) => shard === id)]);
}
