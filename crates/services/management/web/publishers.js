// The top publishers of a queue or exchange.

import { get, path } from "./api.js";
import { duration, h, number, plural, rate, table, tag, tell } from "./dom.js";
import { clientLink } from "./queues.js";
import { exchangeLink, linkTo } from "./route.js";

/** @typedef {{ kind: string, name: string, user: string }} Source */

const PUBLISHERS_SHOWN = 10;
const CONNECTIONS_SHOWN = 3;
const LABELS = new Map([
  ["http", "HTTP API"], ["move", "Import, move or redrive"], ["broker", "The broker"], ["hidden", "Other users"], ["user", "All connections"],
]);

/**
 * @param {string} vhost
 * @param {Source} source
 * @returns {string | (string | Node)[]}
 */
export function sourceLabel(vhost, { kind, name }) {
  if (kind === "dead_letter") return ["Dead letters of ", linkTo(name, "queues", vhost, name)];
  if (kind === "delayed") return ["Delayed by ", exchangeLink(vhost, name)];
  return kind === "address" ? `Unnamed at ${name}` : LABELS.get(kind) ?? name;
}

/**
 * @param {string} vhost
 * @param {Source & Record<string, any>} publisher
 * @returns {string | (string | Node)[]} its label, as a link to a connection if one is open
 */
function publisherCell(vhost, publisher) {
  const label = sourceLabel(vhost, publisher);
  const isClient = ["connection", "address"].includes(publisher.kind) && publisher.connections.length > 0;
  return isClient ? [linkTo(label, "connections", publisher.connections[0])] : label;
}

/**
 * @param {Record<string, any>} publisher
 * @returns {(string | Node)[]}
 */
function connectionsCell({ connections, open_connections: nOpen, channels, peer_hosts: hosts, waits_for_memory: waits }) {
  const soft = (text) => h("div", { class: "soft" }, text);
  const shown = connections.slice(0, CONNECTIONS_SHOWN).map((name) => h("div", {}, clientLink(name)));
  return [
    ...shown, nOpen > shown.length && soft(`and ${number(nOpen - shown.length)} more`),
    nOpen === 0 && channels > 0 && h("div", {}, `none open${hosts.length ? `; was at ${hosts.join(", ")}` : ""}`),
    channels > Math.max(nOpen, 1) && soft(`${plural(channels, "channel")} so far`),
    waits && tag("waits for memory", "warn"),
  ].filter(Boolean);
}

/**
 * @param {"queue" | "exchange"} type
 * @param {string} vhost
 * @param {string} name `amq.default` for the default exchange
 * @returns {import("./route.js").View}
 */
export function publishersBox(type, vhost, name) {
  const list = table([
    { title: "Publisher", cell: (publisher) => publisherCell(vhost, publisher) },
    { title: "User", cell: (publisher) => publisher.user },
    { title: "Rate /s", number: true, cell: (publisher) => (publisher.rate > 0 && publisher.rate < 0.05 ? "< 0.1" : rate(publisher.rate)) },
    { title: "Messages", number: true, cell: (publisher) => number(publisher.messages) },
    { title: "Published to", cell: (publisher) => publisher.exchanges.map((exchange) => h("div", {}, exchangeLink(vhost, exchange))) },
    { title: "Connections", cell: connectionsCell },
    { title: "Last message", cell: (publisher) => `${duration(Math.max(0, Date.now() - publisher.last_seen))} ago` },
  ], { cards: true, empty: "No publishers in the last hour." });
  const byUser = h("input", { type: "checkbox", onchange: () => tell(update) });
  const more = h("div", { class: "pages soft", hidden: true });
  const node = h("section", { class: "box" },
    h("div", { class: "line" }, h("h2", { class: "grow" }, "Top publishers ", h("span", { class: "soft" }, "by rate in the last minute")), h("label", { class: "check soft" }, byUser, "Group by user")),
    h("div", { class: "box flush" }, list.node, more));
  async function update() {
    const query = new URLSearchParams({ count: PUBLISHERS_SHOWN, by: byUser.checked ? "user" : "name" });
    // A failure here must not hide the rest of the page.
    const { publishers = [], omitted = 0, problem } = await get(`leveret/${path(`${type}s`, vhost, name)}/publishers?${query}`).catch((error) => ({ problem: error.message }));
    list.show(publishers, problem);
    more.hidden = omitted === 0;
    more.textContent = `and ${number(omitted)} more`;
  }
  return { node, update };
}
