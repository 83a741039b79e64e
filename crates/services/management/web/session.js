// State that all pages share: the logged-in user, the known virtual hosts and the selected one.

import { path } from "./api.js";

const VHOST_KEY = "leveret-vhost";

/**
 * `queueTypes` holds the default queue type of each virtual host, and `mqtt` the response of /api/leveret/mqtt.
 * @type {{ name: string, tags: string[], vhosts: string[], queueTypes: Map<string, string>, mqtt: { enabled: boolean, exchange: string, vhosts: Record<string, any>[] } }}
 */
export const session = { name: "", tags: [], vhosts: [], queueTypes: new Map(), mqtt: { enabled: false, exchange: "", vhosts: [] } };

/**
 * @param {string | null} vhost null for all
 * @returns {{ sessions: number, stores: number }} the queues that the MQTT page stands for, and that lists leave out
 */
export function foldedQueues(vhost) {
  const chosen = session.mqtt.vhosts.filter((it) => vhost === null || it.vhost === vhost);
  return { sessions: chosen.reduce((sum, it) => sum + it.session_queues, 0), stores: chosen.filter((it) => it.has_store).length };
}

/** @returns {string} the query parameter that leaves those queues out of a list */
export const withoutMqtt = () => `leveret_without_mqtt=${session.mqtt.enabled}`;

/**
 * @param {string} [tag]
 * @returns {boolean} whether the user has the rights of the tag
 */
export const may = (tag) => !tag || session.tags.includes("administrator") || session.tags.includes(tag);

/** @returns {string | null} the selected virtual host, or null for all */
export const selectedVhost = () => sessionStorage.getItem(VHOST_KEY);

/** @param {string | null} vhost */
export function selectVhost(vhost) {
  if (vhost) sessionStorage.setItem(VHOST_KEY, vhost);
  else sessionStorage.removeItem(VHOST_KEY);
}

/** @returns {string} the virtual host for a page or form that needs exactly one */
export const defaultVhost = () => selectedVhost() ?? (session.vhosts.includes("/") ? "/" : session.vhosts[0] ?? "/");

/**
 * @param {string} resource a list of the HTTP API, such as "queues"
 * @returns {string} its path for the selected virtual host
 */
export function scoped(resource) {
  const vhost = selectedVhost();
  if (vhost === null) return resource;
  return ["connections", "channels"].includes(resource) ? path("vhosts", vhost, resource) : path(...resource.split("/"), vhost);
}

/** @returns {object} a form field for a virtual host */
export const vhostField = () => ({ name: "vhost", label: "Virtual host", value: defaultVhost(), required: true, suggest: () => session.vhosts });
