// Numbers, times and users' text as people read them.

export const SECOND = 1_000;
export const MINUTE = 60 * SECOND;
export const HOUR = 60 * MINUTE;

export const HALTS = { pause: 'paused', kill: 'dead' };

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const list = new Intl.ListFormat('en-GB');

/** With a decimal only where it is small. */
export const count = (value) => (value < 10 ? String(Number(value.toFixed(1))) : whole.format(value));
export const several = (value, one, many = `${one}s`) => `${count(value)} ${value === 1 ? one : many}`;
export const listed = (words) => list.format(words.map(String));
export const capital = (text) => text[0].toUpperCase() + text.slice(1);
export const percent = (value) => `${whole.format(value)}\u00a0%`;
export const millis = (value) => (value === null ? '–' : `${count(value)}\u00a0ms`);
export const clock = (time) => new Date(time).toTimeString().slice(0, 8);
export const stamp = (time) => `${clock(time)}.${String(time % SECOND).padStart(3, '0')}`;
export const day = (time) => new Date(time).toLocaleDateString('en-GB', { dateStyle: 'medium' });
export const moment = (time) => `${day(time)}, ${time % SECOND ? stamp(time) : clock(time)}`;
export const ledBy = ({ leader, term }) => (leader ? `led by ${leader.name} in term ${term}` : 'without a leader');

export function lasting(time) {
  const [unit, name] = time < 2 * MINUTE ? [SECOND, 's'] : time < 2 * HOUR ? [MINUTE, 'min'] : [HOUR, 'h'];
  return `${Math.max(1, Math.round(time / unit))}\u00a0${name}`;
}

/**
 * What keeps a node from running, and for how much longer.
 * @type {(zone: {halted: string, heals_in_ms?: ?number}) => string}
 */
export const haltOf = ({ halted, heals_in_ms: left }) => `${HALTS[halted]}${left ? ` for another ${lasting(left)}` : ''}`;

export function bytes(value) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return `${count(value / 1024 ** power)}\u00a0${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

export const received = ({ groups, groups_left }) => `${count(groups - groups_left)} of ${several(groups, 'group')}`;

/** The first digits of the hash key at a place between 0 and 1. */
export const hex = (place) => `${Math.min(0xffff, Math.floor(place * 0x10000)).toString(16).padStart(4, '0')}…`;

/** Writes out the characters that have no shape, or that would turn the text around them. */
export function visible(text) {
  const escape = (letter) => ({ '\n': '\\n', '\t': '\\t' })[letter] ?? `\\u${letter.charCodeAt().toString(16).padStart(4, '0')}`;
  return text.replace(/[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu, escape);
}
