// Makes and changes elements. Text stays text: the page never parses a string as HTML, and its security policy forbids it.

import { visible } from './words.js';

export const $ = (id) => document.getElementById(id);
export const all = (selector) => [...document.querySelectorAll(selector)];

/** `tag` may have classes, as in `p.soft.wide`. */
export function make(tag, ...children) {
  const [name, ...classes] = tag.split('.');
  const node = document.createElement(name);
  node.classList.add(...classes);
  node.append(...children);
  return node;
}

export const link = (href, ...children) => Object.assign(make('a', ...children), { href });
export const badge = ({ colour, letter }) => make(`b.zone.${colour}`, letter);
/** What a user wrote, kept apart from the text around it. */
export const theirs = (text) => Object.assign(make('bdi', visible(text)), { dir: 'ltr' });

export function bar(share) {
  const node = make('i');
  node.style.width = `${100 * share}%`;
  return node;
}

/** The button or link within `parent` that does what a removed one did. */
function successorOf(removed, parent) {
  const purposeOf = (element) => element.getAttribute('value') ?? element.getAttribute('href');
  return purposeOf(removed) === null ? undefined : [...parent.querySelectorAll('button, a')].find((one) => purposeOf(one) === purposeOf(removed));
}

/** Gives an element, or the one of this id, its content. What has not changed keeps its selection, and the focus stays. */
export function fill(target, ...children) {
  const node = typeof target === 'string' ? $(target) : target;
  const focused = node.contains(document.activeElement) ? document.activeElement : null;
  const fresh = [...make('div', ...children.filter((child) => child !== '')).childNodes];
  fresh.forEach((child, at) => {
    const old = node.childNodes[at];
    if (!old) node.append(child);
    else if (!old.isEqualNode(child)) old.replaceWith(child);
  });
  while (node.childNodes.length > fresh.length) node.lastChild.remove();

  if (focused && !focused.isConnected) successorOf(focused, node)?.focus({ preventScroll: true });
}

/** Gives a `select` its options, as pairs of text and value. */
export const offer = (select, pairs) => fill(select, ...pairs.map(([text, value]) => new Option(text, value)));

/**
 * Like `offer`, but the selected value changes only if the user or a new `subject` changes it. A value that is no longer
 * among the pairs stays selected, and is marked. Returns whether the selected value can be used.
 */
export function offerSteadily(select, pairs, subject = '') {
  const isKept = select.dataset.subject === subject && select.selectedIndex >= 0;
  const value = isKept ? select.value : String(pairs[0]?.[1] ?? '');
  const isOffered = pairs.some(([, one]) => String(one) === value);

  offer(select, isKept && !isOffered ? [...pairs, [`${value} (gone)`, value]] : pairs);
  if (select.value !== value) select.value = value;
  select.dataset.subject = subject;
  return isOffered;
}

/** Unlike `disabled`, this leaves a button the keyboard's focus. */
export function enable(button, isEnabled) {
  button.ariaDisabled = isEnabled ? null : 'true';
}

/**
 * A list of links or buttons keeps its rows in their places while this is true of it.
 * @type {(id: string) => boolean}
 */
export const isPointedAt = (id) => $(id).matches(':hover');

// Enter in a field also arrives here, as a click of its form's button.
addEventListener('click', (event) => {
  const isDisabled = event.target.closest?.('[aria-disabled=true]');
  // The second half of a double click may even hit a button that the first has revealed.
  const isSecondHalf = event.detail > 1 && event.target.closest?.('button:not([data-repeats])');
  if (!isDisabled && !isSecondHalf) return;

  event.preventDefault();
  event.stopImmediatePropagation();
}, true);
