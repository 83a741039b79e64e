// The user's own permissions, so that a page offers only the actions that the broker would accept.

import { find, path } from "./api.js";
import { may, selectedVhost } from "./session.js";

/** @typedef {"configure" | "write" | "read"} Permission */
/** @typedef {Record<Permission, boolean>} Permitted */

/** @type {Permission[]} */
const PERMISSIONS = ["configure", "write", "read"];
/** How long the answer for one name is reused. */
const KEPT_MS = 15000;

/** @type {Map<string, Record<Permission, "all" | "some" | "none">>} by virtual host */
let extents = new Map();
/** @type {Map<string, { at: number, answer: Promise<Permitted | null> }>} */
const answers = new Map();
let loaded = "";

/**
 * @param {string} user
 * @returns {Promise<void>}
 */
export async function loadPermissions(user) {
  const all = await find("leveret/permitted") ?? [];
  const text = JSON.stringify([user, all]);
  for (const [key, { at }] of answers) if (text !== loaded || Date.now() - at >= KEPT_MS) answers.delete(key);
  loaded = text;
  extents = new Map(all.map((extent) => [extent.vhost, extent]));
}

/**
 * @param {Permission} permission
 * @param {string | null} [vhost] null for any
 * @returns {boolean} whether the user may have the permission for some name
 */
export function mayEver(permission, vhost = selectedVhost()) {
  return [...extents].some(([name, extent]) => (vhost === null || name === vhost) && extent[permission] !== "none");
}

/**
 * @param {string | null} [vhost] null for any
 * @returns {boolean} whether the user may change the policies and links of the virtual host
 */
export const mayManage = (vhost = selectedVhost()) => may("administrator") || (may("policymaker") && (vhost === null ? extents.size > 0 : extents.has(vhost)));

/**
 * @param {string} vhost
 * @param {"queue" | "exchange"} type
 * @param {string} name
 * @returns {Promise<Permitted>}
 */
export async function permitted(vhost, type, name) {
  const extent = extents.get(vhost);
  const evident = Object.fromEntries(PERMISSIONS.map((permission) => [permission, extent?.[permission] === "all"]));
  // A browser cannot address the names "." and "..".
  if (PERMISSIONS.every((permission) => extent?.[permission] !== "some") || /^\.\.?$/.test(name)) return evident;
  const resource = `leveret/permitted/${path(vhost, type[0], name || "amq.default")}`;
  if (!answers.has(resource)) answers.set(resource, { at: Date.now(), answer: find(resource).catch(() => null) });
  return await answers.get(resource).answer ?? evident;
}

/**
 * Hides elements until a page's first update has decided whether to offer them.
 * @param {...HTMLElement} elements
 */
export function withhold(...elements) {
  for (const element of elements) element.hidden = true;
}
