// The triangle of the zones and their links, with the first node of each zone. One of the six is the target of the next fault.

import { $, all, badge, fill, make } from './dom.js';
import { address, cluster, isDirect, pin, place } from './model.js';
import { count, millis, percent } from './words.js';

/** In percent of the picture, as the lines of index.html have them. */
const CORNERS = [[50, 15], [15, 85], [85, 85]];
const LINKS = [[0, 1], [0, 2], [1, 2]];
export const HALTS = { pause: 'paused', kill: 'dead' };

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

/** A note, and the kind of trouble if there is any. */
function ofLink(one, other) {
  const ways = [[one, other], [other, one]];
  const faults = ways.flatMap(([from, to]) => from.faults.filter(({ az }) => az.includes(to.az)));
  const [cut, slow, lossy, gray, narrow] = ['partition', 'delay', 'loss', 'gray_link', 'narrow_link'].map((kind) => faults.find(({ fault }) => fault === kind));
  if (cut) return ['cut', 'partition'];
  if (gray) return ['gray', 'loss'];
  if (narrow) return [`${narrow.kbits / 1000} Mbit/s`, 'delay'];
  if (slow) return [`+${millis(slow.delay_ms)}`, 'delay'];
  if (lossy) return [`${percent(100 * lossy.share)} lost`, 'loss'];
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
