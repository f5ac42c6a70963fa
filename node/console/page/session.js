// The session of a secured cluster's console. It begins with the link that `tristream console` prints, and belongs to
// this tab. It is sent only over TLS or loopback.

const KEY = 'tristream-session';
const LOGIN = /^#login=(.+)$/;

async function logIn() {
  const [, token] = location.hash.match(LOGIN) ?? [];
  if (!token) return;
  history.replaceState(null, '', '#cluster');
  if (!isSecureContext) return;
  const response = await fetch('api/session', { headers: { authorization: `Bearer ${token}` } });
  if (response.ok) sessionStorage.setItem(KEY, (await response.json()).session);
}

// A link may also be pasted into a tab that already shows the console.
let login = logIn().catch(() => {});
addEventListener('hashchange', () => {
  if (LOGIN.test(location.hash)) login = logIn().catch(() => {});
});

/** The header that carries the session, if there is one. */
export async function credentials() {
  await login;
  const session = sessionStorage.getItem(KEY);
  return session ? { authorization: `Bearer ${session}` } : {};
}

/** What to do when the node wants a session. */
export const ADVICE = isSecureContext
  ? 'this cluster is secured. Run "tristream console", and open its link within a minute'
  : 'this cluster is secured, so the console needs HTTPS or localhost. Run "tristream console" for a link';
