// Questions and orders to the node that served this page. The page talks to no other.

import { ADVICE, credentials } from './session.js';

const QUESTION_MS = 5_000;
const ORDER_MS = 30_000;

/** A failure has a `status` if the node answered. */
async function send(path, options, limit, silence) {
  const headers = { ...await credentials(), ...options.headers };
  const answer = await fetch(`api/${path}`, { ...options, headers, signal: AbortSignal.timeout(limit) }).catch(() => {
    throw new Error(silence);
  });
  if (answer.ok) return answer.json();
  const { error = `HTTP status ${answer.status}` } = await answer.json().catch(() => ({}));
  throw Object.assign(new Error(answer.headers.has('www-authenticate') ? ADVICE : error), { status: answer.status, time: Date.now() });
}

/** A query without the values that are absent. An array repeats its name. */
export function query(values) {
  const pairs = Object.entries(values).flatMap(([name, value]) => [value ?? []].flat().map((one) => [name, one]));
  return String(new URLSearchParams(pairs));
}

export function ask(question, values) {
  return send(values ? `${question}?${query(values)}` : question, {}, QUESTION_MS, 'the node does not respond');
}

/** Asks for the token each time, because the node may have started anew. Never repeats an order. */
export async function order(path, body, faultToken) {
  const headers = { 'content-type': 'application/json', 'x-tristream-console': (await ask('token')).token };
  if (faultToken) headers.authorization = `Bearer ${faultToken}`;
  const options = { method: 'POST', headers, body: JSON.stringify(body) };
  return send(path, options, ORDER_MS, 'the node did not respond: the request may or may not have taken effect');
}
