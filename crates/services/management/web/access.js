// Permissions, topic permissions and limits: the sections that the user and virtual host pages share.

import { ask, find, get, path } from "./api.js";
import { box, danger, form, h, number, table } from "./dom.js";
import { describe, exchangeLabel, linkTo } from "./route.js";
import { vhostField } from "./session.js";
import { upsert } from "./upsert.js";

/** @typedef {{ user?: string, vhost?: string }} Owner the page's user or virtual host; neither for all */

/**
 * @typedef {object} Kind
 * @property {string} resource
 * @property {string} title
 * @property {string[]} keys the fields that identify an entry
 * @property {string[]} patterns
 * @property {string} empty
 * @property {string} effect the consequence of clearing an entry
 */

/** @type {Kind} */
export const PERMISSIONS = {
  resource: "permissions", title: "Permissions", keys: ["user", "vhost"], patterns: ["configure", "write", "read"],
  empty: "No permissions. A user needs them to connect to a virtual host.", effect: "The user loses access to the virtual host.",
};

/** @type {Kind} */
export const TOPIC_PERMISSIONS = {
  resource: "topic-permissions", title: "Topic permissions", keys: ["user", "vhost", "exchange"], patterns: ["write", "read"],
  empty: "No topic permissions, so routing keys are not restricted.", effect: "The user can then use every routing key on that exchange.",
};

const KEY_COLUMNS = {
  user: { title: "User", cell: ({ user }) => linkTo(user, "users", user) },
  vhost: { title: "Virtual host", cell: ({ vhost }) => linkTo(vhost, "vhosts", vhost) },
  exchange: { title: "Exchange", cell: ({ exchange }) => exchangeLabel(exchange) },
};

/**
 * @param {string} pattern
 * @returns {string}
 */
const patternLabel = (pattern) => `${pattern[0].toUpperCase()}${pattern.slice(1)} regexp`;

/**
 * @param {Kind} kind
 * @param {Owner} owner
 * @param {() => void} refresh
 * @returns {{ node: HTMLElement, update: () => Promise<object[]> }}
 */
export function permissionSection({ resource, title, keys: allKeys, patterns, empty, effect }, owner, refresh) {
  const listing = owner.user ? path("users", owner.user, resource) : owner.vhost ? path("vhosts", owner.vhost, resource) : resource;
  const keys = allKeys.filter((key) => !(key in owner));
  const keyFields = { user: { name: "user", label: "User", required: true }, vhost: vhostField(), exchange: { name: "exchange", label: "Exchange", required: true, placeholder: "amq.topic" } };
  const matches = (wanted) => (entry) => keys.every((key) => entry[key] === wanted[key]);
  const name = ({ user, vhost, exchange }) => `the ${title.toLowerCase()} of ${describe("user", user, vhost)}${exchange === undefined ? "" : ` on exchange “${exchange}”`}`;
  let entries = [];
  const editor = upsert({
    title: `Set ${title.toLowerCase()}`,
    action: `Set ${title.toLowerCase()}`,
    fields: [...keys.map((key) => keyFields[key]), ...patterns.map((pattern) => ({ name: pattern, label: patternLabel(pattern), value: ".*" }))],
    keys,
    listed: (key) => entries.find(matches(key)),
    fetch: async (key) => (await get(listing)).find(matches(key)) ?? null,
    values: (entry) => Object.fromEntries(patterns.map((pattern) => [pattern, entry[pattern]])),
    describe: (key) => name({ ...key, ...owner }),
    async save(values) {
      const { user, vhost, ...body } = { ...values, ...owner };
      await ask("PUT", path(resource, vhost, user), body);
      refresh();
      return `Saved ${name({ ...values, ...owner })}.`;
    },
  });
  const clearButton = (entry) => danger("Clear", `Clear ${name(entry)}? ${effect}`, async () => {
    await ask("DELETE", path(resource, entry.vhost, entry.user, ...("exchange" in entry ? [entry.exchange] : [])));
    refresh();
  });
  const list = table([
    ...keys.map((key) => KEY_COLUMNS[key]),
    ...patterns.map((pattern) => ({ title: patternLabel(pattern), cell: (entry) => h("span", { class: entry[pattern] ? "mono" : "soft" }, entry[pattern] || "no access") })),
    { title: "", cell: (entry) => [editor.editButton(entry), clearButton(entry)] },
  ], { cards: true, empty });
  async function update() {
    entries = await get(listing);
    list.show(entries);
    editor.load();
    return entries;
  }
  return { node: h("div", {}, box(title, h("div", { class: "box flush" }, list.node)), editor.node), update };
}

/**
 * @param {"user" | "vhost"} kind
 * @param {string} name
 * @param {() => void} refresh
 * @returns {import("./route.js").View}
 */
export function limitSection(kind, name, refresh) {
  const resource = path(`${kind}-limits`, name);
  const owner = `${kind === "user" ? "user" : "virtual host"} “${name}”`;
  const names = ["max-connections", kind === "user" ? "max-channels" : "max-queues"];
  const clearButton = (limit) => danger("Clear", `Clear the limit ${limit} of ${owner}?`, async () => {
    await ask("DELETE", `${resource}/${limit}`);
    refresh();
  });
  const list = table([
    { title: "Limit", cell: ([limit]) => limit },
    { title: "Value", number: true, cell: ([, value]) => (value === undefined ? "unlimited" : number(value)) },
    { title: "", cell: ([limit, value]) => (value === undefined ? "" : clearButton(limit)) },
  ]);
  const set = form([
    { name: "limit", label: "Limit", options: names }, { name: "value", label: "Value (0 allows none)", type: "number", min: 0, required: true },
  ], "Set limit", async ({ limit, value }) => {
    await ask("PUT", `${resource}/${limit}`, { value: Number(value) });
    refresh();
    return `Set ${limit} of ${owner} to ${value}.`;
  }, "");
  async function update() {
    const limits = (await find(resource))?.[0]?.value ?? {};
    list.show(names.map((limit) => [limit, limits[limit]]));
  }
  return { node: box("Limits", h("div", { class: "inset" }, list.node), set), update };
}
