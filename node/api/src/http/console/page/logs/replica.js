// What follows from the replicas' accounts of their logs. Knows neither the page nor the time.

/**
 * @typedef {object} Entry
 * @property {number} index
 * @property {number} term
 * @property {string} author The ID of the leader that created it.
 * @property {?string} [leader] That leader's name.
 * @property {boolean} [opensTerm] Whether it is the empty entry with which a leader begins.
 *
 * @typedef {object} Put
 * @property {number} id
 * @property {number} number
 * @property {string} node
 * @property {number} seen When its node last knew of it.
 * @property {?Entry} entry
 * @property {'waiting' | 'acknowledged' | 'refused' | 'unknown'} outcome What the producer was told.
 * @property {string} [reason]
 * @property {?('committed' | 'replaced')} [fate] What became of its entry.
 *
 * @typedef {object} Log A response of `log_tail.rs`.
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
 *
 * @typedef {object} Replica
 * @property {string} node
 * @property {?Log} log Its last account.
 * @property {number} seen When the page asked for that account.
 * @property {?string} absent Why there is no newer one.
 * @property {(Entry & {time: number})[]} [discarded] The entries that it discarded last.
 * @property {boolean} [isAway] Whether it was absent or cut off, and has not caught up since.
 */

/** More than a leader appends beyond its commit point. */
const TAIL_MAX = 64;
/** How long discarded entries stay in sight while the logs grow. */
const DISCARD_SHOWN_MS = 20_000;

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
 * At most `count` indexes that show the end of every log, however far apart these are.
 * @type {(replicas: Replica[], count: number, time: number) => number[]}
 */
export function columns(replicas, count, time) {
  const ends = replicas.filter(({ log }) => log).flatMap(({ log, discarded = [] }) => {
    const recent = discarded.slice(-1).filter((entry) => time - entry.time < DISCARD_SHOWN_MS);
    return [lastIndex(log), ...recent.map(({ index }) => index)];
  });
  const nearestFirst = Array.from({ length: count }, (_, back) => ends.map((end) => end - back)).flat();
  return [...new Set(nearestFirst)].filter((index) => index > 0).slice(0, count).sort((one, other) => one - other);
}
