// The tokens of a single sign-on session. They last as long as the tab, and are renewed before they
// expire if the provider has issued a refresh token.

const KEY = "leveret-tokens";
// A renewal is due after this share of an access token's lifetime.
const RENEW_SHARE = 0.75;
// The pause after a renewal that failed for a temporary reason.
const RETRY_MS = 5000;
// The broker may see a token expire this much earlier, because its lifetime is counted from receipt.
const MARGIN_MS = 2000;
const TIMEOUT_MS = 60000;

/** The UI's own address, including any path prefix. */
export const ROOT = new URL("../", import.meta.url).href;

/**
 * @typedef {object} Tokens
 * @property {string} [resource] absent after a login through a portal or proxy
 * @property {string} [access_token] absent if a proxy adds it to each request
 * @property {string} [refresh_token]
 * @property {string} [id_token]
 * @property {number} [renewAt] by the browser's clock
 * @property {number} [expiresAt]
 */

/** @type {Promise<void> | null} */
let renewal = null;

/**
 * Calls one of the broker's sign-on routes. An error has the response's `status`, or 0.
 * @param {string} step
 * @param {object} [body]
 * @returns {Promise<any>}
 */
export async function callBroker(step, body) {
  const post = body && { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
  const response = await fetch(`${ROOT}sign-on/${step}`, { ...post, signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => null);
  const json = await response?.json().catch(() => null);
  if (response?.ok && json) return json;
  const reason = json?.reason ?? (response ? `Single sign-on failed with HTTP status ${response.status}.` : "The broker is not responding.");
  throw Object.assign(new Error(reason), { status: response?.status ?? 0 });
}

/** @returns {Tokens | null} */
export const storedTokens = () => JSON.parse(sessionStorage.getItem(KEY));

export const forgetTokens = () => sessionStorage.removeItem(KEY);

/** @param {Tokens} tokens */
const save = (tokens) => sessionStorage.setItem(KEY, JSON.stringify(tokens));

/** @param {Tokens & { expires_in?: number }} tokens as the broker returns them */
export function storeTokens({ expires_in: seconds, ...tokens }) {
  const now = Date.now();
  const lifetime = seconds ? seconds * 1000 : claimedExpiry(tokens.access_token) - now;
  save(Number.isFinite(lifetime) ? { ...tokens, renewAt: now + lifetime * RENEW_SHARE, expiresAt: now + lifetime - MARGIN_MS } : tokens);
}

/** @returns {number} the `exp` claim in milliseconds, or NaN */
function claimedExpiry(token) {
  try {
    return JSON.parse(atob(token.split(".")[1].replaceAll("-", "+").replaceAll("_", "/"))).exp * 1000;
  } catch {
    return NaN;
  }
}

/**
 * Waits for a renewal only if the access token has expired, and fails if that may succeed later.
 * @returns {Promise<{ credentials: RequestCredentials, headers: object } | null>} how a request
 *   authenticates; null without single sign-on
 */
export async function bearerRequest() {
  const old = storedTokens();
  if (old?.refresh_token && Date.now() >= Math.min(old.renewAt, old.expiresAt)) {
    // A refresh token may be valid only once, so concurrent requests share the renewal.
    renewal ??= renew(old).finally(() => { renewal = null; });
    if (Date.now() >= old.expiresAt) await renewal;
    else renewal.catch(() => { /* The access token is still valid. */ });
  }
  const tokens = storedTokens();
  if (tokens === null) return null;
  // A proxy that adds the token needs its cookie.
  if (!tokens.access_token) return { credentials: "same-origin", headers: {} };
  return { credentials: tokens.resource ? "omit" : "same-origin", headers: { authorization: `Bearer ${tokens.access_token}` } };
}

/** @param {Tokens} old */
async function renew(old) {
  const { resource, refresh_token: refresh } = old;
  // The user may log out meanwhile.
  const isCurrent = () => storedTokens()?.refresh_token === refresh;
  try {
    const next = await callBroker("refresh", { resource, refresh_token: refresh });
    if (isCurrent()) storeTokens({ ...next, resource, refresh_token: next.refresh_token ?? refresh, id_token: next.id_token ?? old.id_token });
  } catch (error) {
    if (!isCurrent()) return;
    const isRefused = error.status === 400;
    save(isRefused ? { ...old, refresh_token: null } : { ...old, renewAt: Date.now() + RETRY_MS });
    if (!isRefused) throw new Error(`The session cannot be renewed at the moment. ${error.message}`, { cause: error });
  }
}

/** @returns {string} why the broker did not accept the access token */
export function explainRefusal() {
  if (Date.now() >= storedTokens()?.expiresAt) return "Your session has expired. Sign in again.";
  return "The broker did not accept the identity provider's token. The broker's log gives the reason.";
}
