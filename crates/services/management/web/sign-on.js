// Single sign-on: the authorisation code flow with PKCE, and the logout at the identity provider.

import { callBroker, forgetTokens, ROOT, storedTokens, storeTokens } from "./tokens.js";

// The login that this tab has started, and the query with which the provider has answered.
const PENDING_KEY = "leveret-sign-on";
const RESPONSE_KEY = "leveret-sign-on-response";

// rabbitmq: the redirect URIs of its management UI
const LOGIN_CALLBACK = `${ROOT}js/oidc-oauth/login-callback.html`;
const LOGOUT_CALLBACK = `${ROOT}js/oidc-oauth/logout-callback.html`;

/** @typedef {{ id: string, label: string, portal?: string }} Resource */

/**
 * The ways to log in.
 * @type {{ password: boolean, resources: Resource[], logout_callback?: boolean, proxied?: boolean }}
 */
export const options = { password: true, resources: [] };

/** @param {string} query of the login callback */
export const keepResponse = (query) => sessionStorage.setItem(RESPONSE_KEY, query);

/**
 * Leaves for the provider's login page.
 * @param {Resource} resource
 */
export async function signIn({ id, portal }) {
  if (portal) return location.assign(portal);
  const login = { resource: id, redirect_uri: LOGIN_CALLBACK, state: randomText(), verifier: randomText() };
  const { url } = await callBroker("authorize", login);
  sessionStorage.setItem(PENDING_KEY, JSON.stringify({ ...login, hash: location.hash }));
  location.assign(url);
}

/** Loads the options, and completes a login from which the user has just returned. */
export async function resumeSignOn() {
  const response = take(RESPONSE_KEY);
  // A proxy may forward only the API and the UI's files; passwords still work then.
  Object.assign(options, await callBroker("options").catch(() => ({})));
  // A session without an access token lasts only while a proxy adds one.
  if (!storedTokens()?.access_token) forgetTokens();
  const pending = response === null ? null : JSON.parse(take(PENDING_KEY));
  // The Back button can repeat the response to a login that has succeeded.
  if (pending === null && storedTokens() !== null) return;
  if (response !== null) await redeem(new URLSearchParams(response), pending);
  else if (options.proxied) storeTokens({});
}

/**
 * Leaves for the provider's logout page, if it has one.
 * @param {import("./tokens.js").Tokens} tokens
 */
export async function signOut({ resource, id_token }) {
  const logout = { resource, id_token, redirect_uri: options.logout_callback ? LOGOUT_CALLBACK : ROOT };
  const { url } = await callBroker("logout", logout).catch((error) => {
    throw new Error(`You are logged out here, but not at the identity provider. ${error.message}`, { cause: error });
  });
  if (url) location.assign(url);
}

async function redeem(response, pending) {
  // The state comes first, so that a link cannot put its own text on the page.
  if (pending === null || response.get("state") !== pending.state) {
    throw new Error("The identity provider's response does not belong to a login from this tab. Sign in again.");
  }
  const { resource, redirect_uri, verifier, hash } = pending;
  history.replaceState(null, "", ROOT + hash);
  const [code, error, description] = ["code", "error", "error_description"].map((name) => response.get(name));
  if (error) throw new Error(`The identity provider refused the login: ${description ? `${description} (${error})` : error}`);
  if (!code) throw new Error("The identity provider sent no authorisation code.");
  storeTokens({ ...await callBroker("token", { resource, redirect_uri, verifier, code, issuer: response.get("iss") }), resource });
}

function take(key) {
  const value = sessionStorage.getItem(key);
  sessionStorage.removeItem(key);
  return value;
}

// 256 bits. Unlike the rest of `crypto`, `getRandomValues` also exists on plain HTTP.
const randomText = () => [...crypto.getRandomValues(new Uint8Array(32))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
