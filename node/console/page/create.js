// The form for a new stream. It also stands in for the views of a stream or shard that does not exist.

import { order } from './api.js';
import { flag, onSend, shardCount, showCommand, tristream } from './command.js';
import { $, fill, link, offer, theirs } from './dom.js';
import { address, cluster, place, usableStreams } from './model.js';

const { stream: nameField, shards: shardsField } = $('create').elements;

/** The stream that this page has created, until a node reports it. */
let awaited = null;

/** The stream that this page has deleted last. */
let deleted = null;

/** @param {string} name */
export function noteDeletion(name) {
  deleted = name;
}

function headline({ view, name, stream, shard }) {
  if (view === 'new') return ['Create a stream.'];
  if (stream) return [`Stream ${name} has no shard `, theirs(String(shard)), '. It may have expired, or have belonged to an earlier stream of this name. ', link(address(view), 'Show the stream')];
  if (name === undefined) return ['There are no streams yet.'];
  if (name === awaited) return [`Stream ${name} is being created.`];
  if (cluster.streams.some((one) => one.name === name)) return [`Stream ${name} is being deleted.`];
  if (name === deleted) return [`Stream ${name} has been deleted.`];
  return ['There is no stream named “', theirs(name), '”.'];
}

export function draw() {
  const { view, stream } = place();
  fill('absence', ...headline(place()));

  const others = usableStreams().map(({ name }) => [name, name]);
  $('other-stream').parentNode.hidden = view === 'new' || Boolean(stream) || !others.length;
  offer($('other-stream'), [['Choose…', ''], ...others]);

  $('create').hidden = view !== 'new' && Boolean(stream);
  showCommand($('create'), tristream('stream create', [nameField.value], flag('shards', shardsField.value)));
}

/** Called with each picture of the cluster. */
export function noteStreams() {
  if (cluster.streams.some(({ name }) => name === awaited)) awaited = null;
}

$('other-stream').oninput = ({ target }) => {
  location.hash = address(place().view, { stream: target.value });
  target.value = '';
};

onSend($('create'), async () => {
  const name = nameField.value;
  const { view } = place();
  await order('change', { do: 'create', stream: name, shards: shardCount(shardsField) });

  awaited = name;
  if (place().view === view) location.hash = address(view === 'new' ? 'stream' : view, { stream: name });
});
