// Questions and orders to the address that served this page. A load balancer may send each to another node.

import { ADVICE, credentials } from './session.js';

const QUESTION_MS = 5_000;
const ORDER_MS = 30_000;
/** For so long after a click, an order without a response is sent again. Nodes remember a click for longer. */
const RESEND_MS = 15_000;
const RESEND_PAUSE_MS = 250;
/** What a proxy returns when it has no response of a node. */
const GATEWAY_ERRORS = [502, 503, 504];

/**
 * @typedef {{kind: string, node?: string, stream?: string}} Cause See `error.rs`. The page adds the kind `silence`.
 * @typedef {Error & {cause: Cause, reason: string, status?: number, wasSent?: boolean}} Failure It has a `status` if a
 *   node responded. Its `reason` is its message without the consequence.
 */

/** @type {(reason: string, kind: string, consequence?: string) => Failure} */
export const failure = (reason, kind, consequence) => Object.assign(new Error(consequence ? `${reason}. ${consequence}` : reason, { cause: { kind } }), { reason });

/** @type {(error: Failure) => boolean} */
export const mayHaveEffect = ({ wasSent, status }) => Boolean(wasSent) || status >= 500;

/** @type {(time: number) => Promise<void>} */
export const sleep = (time) => new Promise((resolve) => { setTimeout(resolve, time); });

async function send(path, options, limit) {
  const headers = { ...await credentials(), ...options.headers };
  const response = await fetch(`api/${path}`, { ...options, headers, signal: AbortSignal.timeout(limit) }).catch(() => null);
  const body = await response?.json().catch(() => undefined);
  const isSilence = !response || (body === undefined && (response.ok || GATEWAY_ERRORS.includes(response.status)));
  if (isSilence) throw failure('this page gets no response', 'silence');
  if (response.ok) return body;

  const { status } = response;
  const message = response.headers.has('www-authenticate') ? ADVICE : body?.error ?? `HTTP status ${status}`;
  const cause = body?.cause ?? { kind: status < 500 ? 'request' : 'trouble' };
  throw Object.assign(new Error(message, { cause }), { status, reason: body?.reason ?? message });
}

/** A query without the values that are absent. An array repeats its name. */
export function query(values) {
  const pairs = Object.entries(values).flatMap(([name, value]) => [value ?? []].flat().map((one) => [name, one]));
  return String(new URLSearchParams(pairs));
}

export function ask(question, values, limit = QUESTION_MS) {
  return send(values ? `${question}?${query(values)}` : question, {}, limit);
}

/** Fails if the cluster would refuse a split or merge now. */
export const check = (change) => ask('check', { change: JSON.stringify(change) }, ORDER_MS);

/** `crypto.randomUUID` is missing on pages without TLS. */
const newClick = () => Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(16)).join('-');

/**
 * Gives an order, which takes effect once however often it is sent: all its attempts have the same click ID.
 * @param {string} path
 * @param {object} body
 * @param {{faultToken?: string, mayResend?: () => boolean}} options
 */
export async function order(path, body, { faultToken, mayResend = () => true } = {}) {
  const click = newClick();
  const end = Date.now() + RESEND_MS;
  let wasSent = false;

  do {
    const isRepetition = wasSent;
    try {
      // The token is fetched each time, because the node may have started anew.
      const headers = { 'content-type': 'application/json', 'x-tristream-console': (await ask('token')).token };
      if (faultToken) headers.authorization = `Bearer ${faultToken}`;
      wasSent = true;
      return await send(`${path}?click=${click}`, { method: 'POST', headers, body: JSON.stringify(body) }, ORDER_MS);
    } catch (error) {
      if (isRepetition && error.status >= 500) error.message += ' An earlier attempt got no response, and may have taken effect.';
      if (error.status) throw error;
    }
    await sleep(RESEND_PAUSE_MS);
  } while (Date.now() < end && mayResend());

  const consequence = wasSent ? 'The order may have taken effect: check before you try again.' : 'Nothing was changed, so you can try again.';
  throw Object.assign(failure('This page got no response from the cluster', 'silence', consequence), { wasSent });
}
