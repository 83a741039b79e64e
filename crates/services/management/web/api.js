// Asks the management API. The login is kept for as long as the tab is open; nothing else is kept.

import { parse } from "./json.js";
import { bearerRequest, explainRefusal, forgetTokens, storedTokens } from "./tokens.js";

const KEY = "leveret-login";
const READ_TIMEOUT_MS = 60000;

// The nodes that responses have left out since this set was last cleared.
export const missingNodes = new Set();

export function loggedIn() {
  return sessionStorage.getItem(KEY) !== null || storedTokens() !== null;
}

export function logIn(user, password) {
  const bytes = new TextEncoder().encode(`${user}:${password}`);
  forgetTokens();
  sessionStorage.setItem(KEY, btoa(String.fromCharCode(...bytes)));
}

export function logOut() {
  sessionStorage.removeItem(KEY);
  forgetTokens();
}

export class ApiError extends Error {
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

// What RabbitMQ's API says in its own way.
const WORDS = {
  "Not Found": "This object does not exist.", "Object Not Found": "This object does not exist.", queue_not_found: "Queue not found.",
  vhost_not_found: "Virtual host not found.", vhost_or_user_not_found: "User or virtual host not found.",
  failed_to_parse_json: "The file does not contain valid definitions.", "the target queue must differ from the source queue": "The target queue must differ from the source queue.",
  "Not administrator user": "This requires the administrator tag.", "Not monitor user": "This requires the monitoring tag.",
  "Not management user": "This user needs the management tag to use the web UI.", Not_Authorized: "Incorrect user name or password.",
};

// Erlang's texts are lists of characters.
const text = (value) => (Array.isArray(value) ? String.fromCharCode(...value) : value);

function inWords(reason) {
  if (!Array.isArray(reason)) return WORDS[reason] ?? String(reason).replace(/<<"(.*?)">>/g, '"$1"');
  const [word, what, [letters, at] = []] = reason;
  if (word === "invalid_regexp") return `“${text(what)}” is not a valid regular expression: ${text(letters)}, at character ${at}.`;
  return `${what}: ${word}`.replaceAll("_", " ");
}

// The response itself, if it is a success. A file is sent as it is.
export async function request(method, path, body, signal) {
  // A browser resolves these segments, so the request would reach another object.
  if (/(^|\/)\.\.?(\/|$)/.test(path.split("?")[0])) throw new ApiError(400, "A browser cannot address the names “.” and “..”. Use leveret ctl.");
  const bearer = await bearerRequest().catch((error) => { throw new ApiError(503, error.message); });
  // The browser must not ask for a password of its own.
  const { credentials, headers } = bearer ?? { credentials: "omit", headers: { authorization: `Basic ${sessionStorage.getItem(KEY)}` } };
  const response = await fetch(`api/${path}`, {
    method,
    signal,
    credentials,
    headers: { ...headers, "content-type": "application/json" },
    body: body === undefined || body instanceof Blob ? body : JSON.stringify(body),
  }).catch(unreachable);
  for (const name of response.headers.get("leveret-missing-nodes")?.split(", ") ?? []) missingNodes.add(name);
  if (!response.ok) {
    const json = await response.json().catch(() => null);
    if (bearer && json?.reason === "Not_Authorized") throw new ApiError(401, explainRefusal());
    throw new ApiError(response.status, inWords(json?.reason ?? json?.error ?? response.statusText));
  }
  return response;
}

function unreachable() {
  throw new ApiError(0, "The broker is not responding.");
}

// The JSON of an answer; null where there is none.
export async function ask(method, path, body, signal) {
  const text = await (await request(method, path, body, signal)).text().catch(unreachable);
  return text === "" ? null : parse(text);
}

export const get = (path) => ask("GET", path, undefined, AbortSignal.timeout(READ_TIMEOUT_MS));

// Like `get`, but null if the object does not exist.
export const find = (path) => get(path).catch((error) => { if (error.status === 404) return null; throw error; });

// Names as segments of a path.
export const path = (...names) => names.map(encodeURIComponent).join("/");
