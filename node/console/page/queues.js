// The view of queues: how many records wait, are in flight, or are dead letters.

import { ask } from './api.js';
import { showCommand, tristream } from './command.js';
import { $, fill, make, theirs } from './dom.js';
import { count, several } from './words.js';

/** `null` before the first response. */
let survey = null;

export async function load() {
  survey = await ask('queues');
}

const name = (tag, text) => Object.assign(make(tag, theirs(text)), { title: text });
const figure = (value, classes = '') => make(`td.figure${classes}`, value === null ? '?' : count(value));

function headline({ queues, error }, worst) {
  if (!queues.length) return 'There are no queues yet.';
  if (error) return make('span.trouble', `The records cannot be counted: ${error}.`);
  if (worst?.full) return make('span.trouble', theirs(worst.name), ' is full. It delivers no new records until others are acknowledged.');
  if (worst) return make('span.trouble', theirs(worst.name), ` has ${several(worst.dead, 'dead letter')}.`);
  const waiting = queues.reduce((sum, queue) => sum + queue.waiting, 0);
  return `${several(waiting, 'record')} ${waiting === 1 ? 'is' : 'are'} waiting in ${several(queues.length, 'queue')}.`;
}

const row = (queue) => make(
  'tr',
  name(queue.full ? 'td.trouble' : 'td', queue.name),
  name('td.wide', queue.stream),
  make('td.wide', queue.full ? 'full' : queue.status.toLowerCase()),
  figure(queue.waiting),
  figure(queue.in_flight),
  figure(queue.dead, queue.dead ? '.trouble' : ''),
  figure(queue.expired, queue.expired ? '.wide.trouble' : '.wide'),
);

export function draw() {
  $('queue-list').hidden = !survey?.queues.length;
  $('no-queues').hidden = survey?.queues.length !== 0;
  if (!survey) return;
  const worst = survey.queues.find((queue) => queue.full) ?? survey.queues.find((queue) => queue.dead);
  fill('queue-words', headline(survey, worst));
  fill('queue-rows', ...survey.queues.map(row));
  showCommand($('queue-command'), worst?.dead ? tristream('queue receive --dead', [worst.name]) : tristream('queue list', []));
}
