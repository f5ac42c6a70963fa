// What follows from the replicas' accounts of their logs. Knows neither the page nor the time.

/**
 * @typedef {object} Entry
 * @property {number} index
 * @property {number} term
 * @property {string} author The ID of the leader that created it.
 * @property {?string} [leader] That leader's name.
 * @property {boolean} [opensTerm] Whether it is the empty entry with which a leader begins.
 *
 * @typedef {{kind: string, count?: number}} Label See `labels.rs`.
 *
 * @typedef {object} Put One attempt. The attempt at a child has the same number and the next ID.
 * @property {number} id
 * @property {number} shard
 * @property {boolean} [met_seal] Whether it was refused because the shard is sealed.
 * @property {number} [disks] How many disks have its entry.
 * @property {number} number
 * @property {string} node
 * @property {number} seen When its node last knew of it.
 * @property {?Entry} entry
 * @property {'waiting' | 'acknowledged' | 'refused' | 'unknown'} outcome What the producer was told.
 * @property {string} [reason]
 * @property {?('committed' | 'replaced')} [fate] What became of its entry.
 *
 * @typedef {object} Log See `log_tail.rs`. `family.rs` adds the optional parts.
 * @property {string} cluster
 * @property {number} term
 * @property {boolean} leads
 * @property {boolean} has_lease
 * @property {number} first
 * @property {{last: Entry, leader: ?string}[]} terms
 * @property {?number} on_disk
 * @property {?number} committed
 * @property {number[]} acknowledged_early
 * @property {string} durability
 * @property {?{fault: string, az?: string[], direction?: string, words: string}[]} faults
 * @property {Put[]} puts
 * @property {?number} [sealed] The index of the committed seal.
 * @property {boolean} [awaits_parents]
 * @property {boolean} [is_dormant]
 * @property {boolean} [is_learner]
 * @property {Record<string, ?number>} [confirmed] How far the leader knows each node's log to be on disk.
 * @property {[Entry, Label][]} [labels]
 * @property {import('./elections.js').Ballot[]} [ballots]
 *
 * @typedef {object} Replica
 * @property {string} node
 * @property {?Log} log Its last account.
 * @property {number} seen When the page asked for that account.
 * @property {?string} absent Why there is no newer one.
 * @property {number} [since] When the page first asked in vain.
 * @property {(Entry & {time: number})[]} [discarded] The entries that it discarded last.
 * @property {boolean} [awaitsMap] Whether its node has yet to learn that this child is in the shard map.
 * @property {boolean} [isAway] Whether it was absent or cut off, and has not caught up since.
 */

/** More than a leader appends beyond its commit point. */
const TAIL_MAX = 64;
/** How long discarded entries stay in sight while the logs grow. */
const DISCARD_SHOWN_MS = 20_000;

/** The reason for an absence that says nothing about the node. */
export const UNREACHABLE = 'cannot be reached from this page';

/** @type {(replicas: Replica[]) => boolean} */
export const areUnreachable = (replicas) => replicas.length > 0 && replicas.every(({ absent }) => absent === UNREACHABLE);

/** @type {(log: Log) => number} */
export const lastIndex = (log) => log.terms.at(-1)?.last.index ?? log.first - 1;

/** @type {(log: ?Log, index: number) => ?Entry} */
export function entryAt(log, index) {
  if (!log || index < log.first || index > lastIndex(log)) return null;
  const at = log.terms.findIndex(({ last }) => last.index >= index);
  return { ...log.terms[at].last, index, leader: log.terms[at].leader, opensTerm: log.terms[at - 1]?.last.index === index - 1 };
}

/** @type {(one: ?Entry, other: ?Entry) => boolean} */
export const isSame = (one, other) => Boolean(one && other) && ['index', 'term', 'author'].every((key) => one[key] === other[key]);

/** @type {(log: ?Log, entry: Entry) => boolean} */
export const holds = (log, entry) => isSame(entryAt(log, entry.index), entry);

/** @type {(log: ?Log, entry: Entry) => boolean} */
export const hasOnDisk = (log, entry) => holds(log, entry) && entry.index <= (log.on_disk ?? -1);

/** @type {(log: ?Log) => boolean} */
export const isCutOff = (log) => new Set(log?.faults?.flatMap(({ fault, direction, az }) => (fault === 'partition' && direction === 'both' ? az : []))).size > 1;

/**
 * Of the replicas that consider themselves the leader, that of the newest term.
 * @type {(replicas: Replica[]) => Replica | undefined}
 */
export const leaderOf = (replicas) => replicas.filter(({ log, absent }) => log?.leads && !absent).toSorted((one, other) => other.log.term - one.log.term)[0];

/**
 * Only a commit decides it. Terms never fall within a log, so a committed entry also rules out later entries of older terms.
 * @type {(entry: Entry, replicas: Replica[]) => Put['fate']}
 */
export function fateOf(entry, replicas) {
  for (const { log } of replicas) {
    const committed = entryAt(log, Math.min(entry.index, log?.committed ?? -1));
    if (isSame(committed, entry)) return 'committed';
    if (committed && (committed.index === entry.index || committed.term > entry.term)) return 'replaced';
  }
  return null;
}

/**
 * The uncommitted entries of a log that its later state lacks. Expired entries are not among them.
 * @type {(before: Log, after: Log) => Entry[]}
 */
export function dropped(before, after) {
  const from = Math.max((before.committed ?? -1) + 1, before.first, after.first, lastIndex(before) - TAIL_MAX);
  const tail = Array.from({ length: Math.max(0, lastIndex(before) + 1 - from) }, (_, at) => entryAt(before, from + at));
  return tail.filter((entry) => !holds(after, entry));
}

/**
 * At most `count` indexes that show the end of every log, however far apart these are, and the `pinned` ones.
 * @type {(replicas: Replica[], count: number, time: number, pinned?: number[]) => number[]}
 */
export function columns(replicas, count, time, pinned = []) {
  const ends = replicas.filter(({ log }) => log).flatMap(({ log, discarded = [] }) => {
    const recent = discarded.slice(-1).filter((entry) => time - entry.time < DISCARD_SHOWN_MS);
    return [lastIndex(log), ...recent.map(({ index }) => index)];
  });
  const nearestFirst = Array.from({ length: count }, (_, back) => ends.map((end) => end - back)).flat();
  return [...new Set([Math.max(...ends), ...pinned, ...nearestFirst])].filter((index) => index > 0).slice(0, count).sort((one, other) => one - other);
}

/** @type {(entry: Entry, replicas: Replica[]) => Replica[]} */
export const disksWith = (entry, replicas) => replicas.filter(({ log }) => hasOnDisk(log, entry));

/**
 * For a put that two disks have but that is not committed: the followers whose confirmation its leader lacks. Only those
 * behind a cut or absent count, because any other confirmation arrives in a moment.
 * @type {(put: Put, replicas: Replica[]) => string[]}
 */
export function unheardOf({ entry, fate, node }, replicas) {
  if (!entry || fate) return [];
  const holders = disksWith(entry, replicas);
  const leader = holders.find((one) => one.node === node && one.log.leads && one.log.confirmed && !one.absent);
  if (!leader) return [];

  const followers = holders.filter((one) => one !== leader);
  const isUnheard = (one) => (leader.log.confirmed[one.node] ?? -1) < entry.index && (one.isAway || leader.isAway);
  return followers.every(isUnheard) ? followers.map((one) => one.node) : [];
}

/**
 * A to Z, then AA, so that a put is not mistaken for the entry of that number.
 * @type {(put: {number: number}) => string}
 */
export function letterOf({ number }) {
  const letter = String.fromCharCode('A'.charCodeAt() + ((number - 1) % 26));
  return number > 26 ? letterOf({ number: Math.floor((number - 1) / 26) }) + letter : letter;
}

/** @type {(put: Put, puts: Put[]) => Put | undefined} */
export const retryOf = (put, puts) => (put.met_seal ? puts.find(({ id, number }) => id === put.id + 1 && number === put.number) : undefined);

/** @type {(put: Put, puts: Put[]) => boolean} */
export const hasWaited = (put, puts) => puts.some((earlier) => retryOf(earlier, [put]));
