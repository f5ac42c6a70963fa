// The proof, words for its numbers, and elements. Invariant: a string becomes text, never markup.

const byId = id => document.getElementById(id);
const proof = JSON.parse(byId('proof').textContent);

const digits = number => number.toLocaleString('en');
const counted = (number, one, more = `${one}s`) => `${digits(number)} ${number === 1 ? one : more}`;
const percent = share => `${+(share * 100).toPrecision(3)} %`;
const moment = ms => `${(ms / 1000).toFixed(3)} s`;
const duration = ms => ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
const timeScale = (levels, y) => levels.map(ms => ({ text: duration(ms).replace('.0', ''), y: y(ms) }));
const sentence = text => `${text[0].toUpperCase()}${text.slice(1)}.`;

const clamp = (value, least, most) => Math.max(least, Math.min(most, value));
const greatest = numbers => numbers.reduce((one, other) => Math.max(one, other), 0);
const total = numbers => numbers.reduce((one, other) => one + other, 0);
const lengthOf = span => span.to - span.from;
const bordersOf = spans => spans.flatMap(span => [span.from, span.to]);
const during = (time, slack = 0) => span => span.from - slack <= time && time < span.to + slack;

/** Replaces the children of an element. Lists are flattened, and what is falsy is left out. */
function setChildren(element, ...children) {
  element.replaceChildren();
  for (const child of children.flat(Infinity)) if (child) element.append(child);
  return element;
}

const elementsOf = namespace => (name, attributes = {}, ...children) => {
  const element = document.createElementNS(namespace, name);
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === 'function') element.addEventListener(key, value);
    else if (value !== false) element.setAttribute(key, value);
  }
  return setChildren(element, children);
};
const html = elementsOf('http://www.w3.org/1999/xhtml');
const svg = elementsOf('http://www.w3.org/2000/svg');

