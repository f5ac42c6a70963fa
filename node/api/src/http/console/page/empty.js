// Stands in for the views of a stream while there is none.

import { order } from './api.js';
import { flag, onSend, showCommand, tristream } from './command.js';
import { $ } from './dom.js';

const { stream, shards } = $('create').elements;

export function draw() {
  showCommand($('create'), tristream('stream create', [stream.value], flag('shards', shards.value)));
}

onSend($('create'), () => order('change', { do: 'create', stream: stream.value, shards: shards.valueAsNumber }));
