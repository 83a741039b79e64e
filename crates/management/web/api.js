// Asks the management API. The login is kept for as long as the tab is open; nothing else is kept.

const KEY = "leveret-login";

export function loggedIn() {
  return sessionStorage.getItem(KEY) !== null;
}

export function logIn(user, password) {
  const bytes = new TextEncoder().encode(`${user}:${password}`);
  sessionStorage.setItem(KEY, btoa(String.fromCharCode(...bytes)));
}

export function logOut() {
  sessionStorage.removeItem(KEY);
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

// The JSON of an answer; null where there is none.
export async function ask(method, path, body) {
  let response;
  try {
    response = await fetch(`api/${path}`, {
      method,
      // The browser must not ask for a password of its own.
      credentials: "omit",
      headers: { authorization: `Basic ${sessionStorage.getItem(KEY)}`, "content-type": "application/json" },
      body: body === undefined ? undefined : JSON.stringify(body),
    });
  } catch {
    throw new ApiError(0, "The broker is not responding.");
  }
  const text = await response.text();
  let json = null;
  try {
    json = text === "" ? null : JSON.parse(text);
  } catch {
    json = null;
  }
  if (!response.ok) {
    const reason = json?.reason ?? json?.error ?? response.statusText;
    throw new ApiError(response.status, inWords(reason));
  }
  return json;
}

export const get = (path) => ask("GET", path);

// Names as segments of a path.
export const path = (...names) => names.map(encodeURIComponent).join("/");
