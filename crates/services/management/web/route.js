// The page's address. Paths are those of RabbitMQ's management UI, such as #/queues/%2F/jobs.

import { path } from "./api.js";
import { h } from "./dom.js";

/** Other names of sections, which links from earlier releases and from RabbitMQ use. */
const ALIASES = new Map([
  ["queue", "queues"], ["exchange", "exchanges"], ["connection", "connections"], ["node", "nodes"], ["limits", "vhosts"],
  ["shovels", "links"], ["dynamic-shovels", "links"], ["federation", "links"], ["federation-upstreams", "links"],
]);

/**
 * @typedef {object} Route
 * @property {string} section the first segment, such as "queues"; empty for the overview
 * @property {string[]} names the other segments, decoded
 * @property {URLSearchParams} query
 */

/**
 * A page. `update` fetches and shows its current figures, and is called every few seconds.
 * @typedef {{ node: HTMLElement, update: () => Promise<void> }} View
 */

/** @returns {Route} */
export function currentRoute() {
  const [, segments, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash);
  const [section, ...names] = segments.replace(/\/$/, "").split("/").map(decode);
  return { section: ALIASES.get(section) ?? section, names, query: new URLSearchParams(query) };
}

/**
 * @param {string} segment
 * @returns {string} the segment itself if it is not valid percent-encoding
 */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/**
 * Stores values in the address without adding to the history, so that Back and Reload restore them.
 * @param {Record<string, string | number | boolean | null>} values empty, false and null ones are removed
 */
export function remember(values) {
  const { query } = currentRoute();
  for (const [key, value] of Object.entries(values)) {
    if (value) query.set(key, String(value));
    else query.delete(key);
  }
  history.replaceState(null, "", `${location.hash.split("?")[0] || "#/"}${query.size ? `?${query}` : ""}`);
}

/**
 * @param {...string} segments
 * @returns {string} the address of a page
 */
export const href = (...segments) => `#/${path(...segments)}`;

/**
 * @param {string} text
 * @param {...string} segments
 * @returns {HTMLElement} a link to a page
 */
export const linkTo = (text, ...segments) => h("a", { href: href(...segments) }, text);

/**
 * @param {string} name
 * @returns {string} the label of an exchange
 */
export const exchangeLabel = (name) => name || "(AMQP default)";

/**
 * @param {string} vhost
 * @param {string} name
 * @returns {HTMLElement}
 */
export const exchangeLink = (vhost, name) => linkTo(exchangeLabel(name), "exchanges", vhost, name || "amq.default");

/**
 * @param {string | Node} title
 * @param {string | null} vhost null for all virtual hosts
 * @returns {HTMLElement} a page heading that names its virtual host
 */
export function heading(title, vhost) {
  const scope = vhost === null ? "in all virtual hosts" : ["in virtual host ", h("b", {}, vhost)];
  return h("h1", {}, title, " ", h("span", { class: "scope" }, scope));
}

/**
 * @param {string} kind such as "queue"
 * @param {string} name
 * @param {string} vhost
 * @returns {string} the object's full name, for confirmations
 */
export const describe = (kind, name, vhost) => `${kind} “${name}” in virtual host “${vhost}”`;
