// Light or dark. The page follows the system unless the user has chosen the other one.

import { $, fill } from './dom.js';
import { redraw } from './model.js';

const KEY = 'tristream-theme';
const system = matchMedia('(prefers-color-scheme: dark)');

/** @type {() => string} */
const systemTheme = () => (system.matches ? 'dark' : 'light');
/** @type {() => string} */
const theme = () => localStorage.getItem(KEY) ?? systemTheme();

function apply() {
  document.documentElement.style.colorScheme = theme();
  fill('theme', theme() === 'dark' ? 'Light' : 'Dark');
  redraw();
}

$('theme').onclick = () => {
  const chosen = theme() === 'dark' ? 'light' : 'dark';
  if (chosen === systemTheme()) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, chosen);
  apply();
};

system.onchange = apply;
apply();
