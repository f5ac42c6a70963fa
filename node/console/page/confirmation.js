// The question before a change that cannot be undone. It names its subject, which is fixed when it opens.

import { onSend, showCommand } from './command.js';
import { $, fill } from './dom.js';

/**
 * @typedef {object} Confirmation
 * @property {string} question
 * @property {string} consequence
 * @property {string} verb The text of the button that agrees.
 * @property {string[]} [command] The command that does the same.
 * @property {() => unknown} action If it fails, the dialog stays open and says why.
 */

const dialog = $('confirmation');
const form = $('confirm');

/** @type {?Confirmation} */
let asked = null;

const notice = onSend(form, async () => {
  const confirmed = asked;
  try {
    await confirmed.action();
  } catch (error) {
    // The user may have closed the dialog meanwhile, and must still learn of the failure.
    show(confirmed);
    throw error;
  }
  if (asked === confirmed) dialog.close();
});

/** @param {Confirmation} confirmation */
function show(confirmation) {
  const { question, consequence, verb, command } = confirmation;
  asked = confirmation;
  fill('question', question);
  fill('consequence', `${consequence} This cannot be undone.`);
  fill(form.elements.go, verb);
  showCommand(form, command ?? []);
  form.querySelector('.command').hidden = !command;
  dialog.showModal();
}

/** @param {Confirmation} confirmation */
export function askFirst(confirmation) {
  notice.clear();
  show(confirmation);
}

$('cancel').onclick = () => dialog.close();
addEventListener('hashchange', () => dialog.close());
