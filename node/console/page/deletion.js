// The deletion of a stream, after a confirmation that names it.

import { order } from './api.js';
import { onSend, showCommand, tristream } from './command.js';
import { noteDeletion } from './create.js';
import { $, fill } from './dom.js';
import { place, referenceTo } from './model.js';

const dialog = $('deletion');

/** The stream for which the confirmation was opened. */
let doomed = null;

const notice = onSend($('delete'), async () => {
  const confirmed = doomed;
  await order('change', { do: 'delete', ...confirmed });
  noteDeletion(confirmed.stream);
  dialog.close();
});

$('ask-delete').onclick = () => {
  doomed = referenceTo(place().stream);
  notice.clear();
  fill('doomed', doomed.stream);
  showCommand($('delete'), tristream('stream delete', [doomed.stream]));
  dialog.showModal();
};

$('keep').onclick = () => dialog.close();
addEventListener('hashchange', () => dialog.close());
