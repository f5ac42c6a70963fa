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

/** Gives an element, or the one of this id, its content. What has not changed keeps its focus and selection. */
export function fill(target, ...children) {
  const node = typeof target === 'string' ? $(target) : target;
  const fresh = [...make('div', ...children.filter((child) => child !== '')).childNodes];
  fresh.forEach((child, at) => {
    const old = node.childNodes[at];
    if (!old) node.append(child);
    else if (!old.isEqualNode(child)) old.replaceWith(child);
  });
  while (node.childNodes.length > fresh.length) node.lastChild.remove();
}

/** Gives a `select` its options, as pairs of text and value. */
export const offer = (select, pairs) => fill(select, ...pairs.map(([text, value]) => new Option(text, value)));
