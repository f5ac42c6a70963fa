// Buttons that change something: the command that does the same, and what came of a click.

import { failure } from './api.js';
import { fill, make, theirs } from './dom.js';
import { Notice } from './errors.js';
import { cluster, place, refresh } from './model.js';

const SHARDS_MAX = 2 ** 32 - 1;
const DEFAULT_PEER = /^127\.0\.0\.1:556[789]$/;

export const quoted = (word) => (/^[\w.,:/=%@+-]+$/.test(word) ? String(word) : `'${word.replaceAll("'", "'\\''")}'`);

/** A flag with its value, which may begin with a dash. */
export const flag = (name, value) => `--${name}${String(value).startsWith('-') ? '=' : ' '}${quoted(value)}`;

/** Under Compose, only a container reaches every node and has the secrets. */
export const program = () => (cluster.compose ? `${cluster.compose} run --rm -T shell tristream` : 'tristream');

/** The flag by which a command finds this cluster, unless it does so by default. */
export const endpoint = () => (cluster.compose || DEFAULT_PEER.test(cluster.me.peer) ? [] : [flag('endpoint', cluster.me.peer)]);

/** The parts of a command line for this cluster. */
export function tristream(command, values, ...flags) {
  const [words, options] = [values.map(quoted), [...flags, ...endpoint()]];
  const looksLikeFlag = values.some((value) => /^-./.test(value));
  return [`${program()} ${command}`, ...(looksLikeFlag ? [...options, '--', ...words] : [...words, ...options])];
}

/**
 * The number in a field. The cluster checks it against its own limit, unless no order can carry it.
 * @type {(field: HTMLInputElement) => number}
 */
export function shardCount({ value, valueAsNumber }) {
  if (valueAsNumber > SHARDS_MAX) throw failure(`No cluster can have ${value} shards`, 'request', 'Nothing was changed: use fewer.');
  return valueAsNumber;
}

/** Shows a command line at the end of an element. Lines break between its parts. */
export function showCommand(parent, parts) {
  const line = parent.querySelector('.command') ?? parent.appendChild(make('div.command', make('code'), make('button.quiet', 'Copy')));
  const [code, copy] = line.children;
  fill(code, ...parts.flatMap((part) => [' ', theirs(part)]).slice(1));
  copy.type = 'button';
  copy.onblur = copy.onpointerleave = () => fill(copy, 'Copy');
  copy.onclick = async () => {
    try {
      await navigator.clipboard.writeText(parts.join(' '));
      fill(copy, 'Copied');
    } catch {
      // Pages without TLS have a clipboard only on this machine.
      getSelection().selectAllChildren(code);
      fill(copy, 'Selected');
    }
  };
}

/**
 * Runs `action` when a form is sent, one at a time, and says below the form why it failed. An error may have a `remainder`,
 * which is shown once its cause has ended.
 * @returns {Notice}
 */
export function onSend(form, action) {
  const notice = new Notice(form.querySelector('output') ?? form.appendChild(make('output.trouble')));
  addEventListener('hashchange', () => notice.clear());
  form.addEventListener('input', () => notice.clearRefusal());

  form.onsubmit = async (event) => {
    event.preventDefault();
    if (form.ariaBusy) return;
    form.ariaBusy = 'true';
    notice.clear();

    const { name } = place();
    try {
      await action(form.elements);
    } catch (error) {
      if (name && place().name !== name) error.message = `While ${name} was shown: ${error.message}`;
      notice.show(error, error.remainder);
    }
    form.ariaBusy = null;
    refresh();
  };
  return notice;
}
