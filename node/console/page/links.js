// The triangle of the zones and their links, with the first node of each zone. One of the six is the target of the next fault.

import { $, all, badge, fill, make } from './dom.js';
import { address, cluster, isDirect, pin, place } from './model.js';
import { HALTS, count, millis, percent } from './words.js';

/** In percent of the picture, as the lines of index.html have them. */
const CORNERS = [[50, 15], [15, 85], [85, 85]];
const LINKS = [[0, 1], [0, 2], [1, 2]];

/** The last target, for an address that names none. */
let chosen = null;

/** Has the address name a target. At first that is the second zone, unless the page would go silent with it. */
export function pinTarget() {
  const { node, other } = place();
  if (node !== undefined) {
    chosen = { node, other };
    return;
  }

  const servesPage = isDirect() && cluster.me === cluster.firsts[1];
  chosen ??= { node: cluster.firsts[servesPage ? 2 : 1].id };
  pin(chosen);
}

/** One node, or the two ends of a link. `null` if the address names a node that the cluster does not have. */
export function target() {
  const { node, other } = place();
  const ends = (other === undefined ? [node] : [node, other]).map((name) => cluster.zones.find(({ id }) => id === name));
  return ends.every(Boolean) ? ends : null;
}

export const titleOf = ([one, other]) => (other ? `The link between ${one.name} and ${other.name}` : one.name);

const buttons = [[0], [1], [2], ...LINKS].map((ends) => {
  const button = $('links').appendChild(make('button'));
  const middle = (axis) => `${ends.reduce((sum, end) => sum + CORNERS[end][axis], 0) / ends.length}%`;
  Object.assign(button.style, { left: middle(0), top: middle(1) });
  button.onclick = () => {
    const [node, other] = ends.map((index) => cluster.firsts[index].id);
    location.replace(address('faults', { node, other }));
  };
  return [ends, button];
});

/**
 * The faults that a message from one node to another meets, at both ends.
 * @type {(from: object, to: object) => object[]}
 */
function faultsOnWay(from, to) {
  const at = (end, far, excluded) => end.faults.filter(({ az, direction }) => az?.includes(far.az) && direction !== excluded);
  return [...at(from, to, 'from'), ...at(to, from, 'to')];
}

/**
 * What some faults do together: delays add up, and each loss takes its share of what is left.
 * @type {(faults: object[]) => {note: string, trouble: string}[]}
 */
function effectsOf(faults) {
  const of = (kind) => faults.filter(({ fault }) => fault === kind);
  if (of('partition').length) return [{ note: 'cut', trouble: 'partition' }];

  const least = of('delay').reduce((sum, { delay_ms }) => sum + delay_ms, 0);
  const most = of('delay').reduce((sum, { random_ms }) => sum + random_ms, least);
  const passing = of('loss').reduce((rest, { share }) => rest * (1 - (share ?? 1)), 1);
  const kbits = Math.min(...of('narrow_link').map((fault) => fault.kbits));
  return [
    { kind: 'gray_link', note: 'gray', trouble: 'loss' },
    { kind: 'narrow_link', note: `${kbits / 1000} Mbit/s`, trouble: 'delay' },
    { kind: 'delay', note: `+${least < most ? `${count(least)} to ` : ''}${millis(most)}`, trouble: 'delay' },
    { kind: 'loss', note: `${percent(100 * (1 - passing))} lost`, trouble: 'loss' },
  ].filter(({ kind }) => of(kind).length);
}

/** A note, and the kind of trouble if there is any. */
function ofLink(one, other) {
  const ways = [[one, other], [other, one]];
  const effects = ways.map((way) => effectsOf(faultsOnWay(...way)));
  const [there, back] = effects.map((ofWay) => ofWay.map(({ note }) => note).join(', '));
  const trouble = effects.flat()[0]?.trouble;
  if (there && there === back) return [there, trouble];
  if (there || back) return [[there && `${there} to ${other.letter}`, back && `${back} to ${one.letter}`].filter(Boolean).join('; '), trouble];

  const links = ways.flatMap(([from, to]) => from.health?.links[to.index] ?? []);
  if (links.some((link) => 'silent_ms' in link)) return ['unreachable', 'partition'];
  return [millis(links.length ? Math.min(...links.map((link) => link.round_trip_ms)) : null)];
}

const ofZone = ({ halted, leads }) => [HALTS[halted] ?? `leads ${count(leads)}`, halted];

export function drawLinks() {
  for (const [ends, button] of buttons) {
    const zones = ends.map((index) => cluster.firsts[index]);
    const [note, trouble] = zones.length > 1 ? ofLink(...zones) : ofZone(...zones);
    fill(button, make('span.unseen', titleOf(zones)), zones.length > 1 ? '' : badge(...zones), note);
    button.className = trouble ? 'trouble' : 'soft';
    button.ariaPressed = String(Boolean(target()) && titleOf(zones) === titleOf(target()));
    all('#links line')[LINKS.indexOf(ends)]?.setAttribute('class', trouble ?? '');
  }
}
