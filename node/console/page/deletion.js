// The deletion of a stream.

import { order } from './api.js';
import { tristream } from './command.js';
import { askFirst } from './confirmation.js';
import { noteDeletion } from './create.js';
import { $ } from './dom.js';
import { place, referenceTo } from './model.js';

$('ask-delete').onclick = () => {
  const doomed = referenceTo(place().stream);
  askFirst({
    question: `Delete the stream ${doomed.stream}?`,
    consequence: 'All its records and its registered consumers are deleted with it.',
    verb: 'Delete',
    command: tristream('stream delete', [doomed.stream]),
    action: async () => {
      await order('change', { do: 'delete', ...doomed });
      noteDeletion(doomed.stream);
    },
  });
};
