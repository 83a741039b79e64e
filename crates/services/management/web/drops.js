// Recently dropped messages: where, why and from whom.

import { get, path } from "./api.js";
import { box, h, number, pairs, table, tag } from "./dom.js";
import { dateTime } from "./message.js";
import { clientLink } from "./queues.js";
import { exchangeLabel, exchangeLink, href, linkTo } from "./route.js";
import { selectedVhost, session } from "./session.js";

/** A delayed message exchange keeps its messages in a queue of this prefix, which has no page. */
const DELAYED = "amq.delayed.";
/** The longest range of the timeline, in seconds. */
const TIMELINE_AGE = 2678400;

/**
 * @param {string} vhost
 * @param {"queue" | "exchange"} kind
 * @param {string} name
 * @returns {Array<Node | string>} a link to the queue or exchange
 */
export function placeLink(vhost, kind, name) {
  const isDelayed = kind === "queue" && name.startsWith(DELAYED);
  const isQueue = kind === "queue" && !isDelayed;
  const link = isQueue ? linkTo(name, "queues", vhost, name) : exchangeLink(vhost, isDelayed ? name.slice(DELAYED.length) : name);
  return [link, soft(`${isQueue ? "queue" : "exchange"}${selectedVhost() === null && session.vhosts.length > 1 ? ` in ${vhost}` : ""}`)];
}

const soft = (...children) => h("div", { class: "soft" }, ...children);

/**
 * @param {{ exchange: string, routing_key: string, message_id: ?string, correlation_id: ?string }} message
 * @returns {Array<Node | null>} the routing key and the ids
 */
export const identity = ({ exchange, routing_key: key, message_id: id, correlation_id: correlation }) => [
  h("div", { class: "mono" }, key || "(empty routing key)"), soft(`published to ${exchangeLabel(exchange)}`),
  id === null ? null : soft(`ID ${id}`), correlation === null ? null : soft(`correlation ID ${correlation}`),
];

function publisher({ publisher: client, app_id: app, user_id: user }) {
  if (client === null) return [app === null ? null : h("div", {}, `app_id ${app}`), user === null ? null : h("div", {}, `user_id ${user}`)];
  const { connection, client_name: name } = client;
  return [connection === null ? null : clientLink(connection, name), soft(`user ${client.user}`)];
}

function routeTestLink({ vhost, name }, { routing_key: key, headers }) {
  const query = new URLSearchParams({ routing_key: key, ...(headers && { headers: JSON.stringify(headers) }) });
  return h("a", { class: "link", href: `${href("exchanges", vhost, name || "amq.default")}?${query}` }, "Test this route");
}

function reason({ name, reason: label, explanation }) {
  const hasAuthor = ["purged", "queue_deleted"].includes(label) && !name.startsWith(DELAYED);
  const timeline = `${href("timeline")}?${new URLSearchParams({ search: name, age: TIMELINE_AGE })}`;
  return [tag(label, "warn"), soft(explanation), hasAuthor ? h("a", { class: "link", href: timeline }, "Look in the timeline") : null];
}

function describe({ group, message }) {
  if (!message) return soft(group.readable ? "Only counted" : "Needs the read permission");
  const isUnroutable = group.kind === "exchange" && group.reason === "unroutable";
  return [identity(message), message.headers ? pairs(message.headers, null) : null, isUnroutable ? routeTestLink(group, message) : null];
}

/** @returns {{ node: HTMLElement, show: (groups: object[]) => void }} a row for each message; the first of a group has its figures */
export function dropTable() {
  const once = (cell) => ({ group, index }) => (index === 0 ? cell(group) : null);
  const rows = table([
    { title: "Dropped by", cell: once(({ vhost, kind, name }) => placeLink(vhost, kind, name)) },
    { title: "Time", cell: ({ group, message }) => h("time", {}, dateTime(message?.time ?? group.last)) },
    { title: "Reason", cell: once(reason) },
    { title: "Total", number: true, cell: once(({ count, not_kept: rest }) => [number(count), rest > 0 ? soft(`${number(rest)} only counted`) : null]) },
    { title: "Message", cell: describe },
    { title: "Publisher", cell: ({ message }) => (message ? publisher(message) : null) },
  ], { empty: "No message was dropped since the nodes started.", cards: true });
  const lines = (group) => (group.messages.length ? group.messages : [null]).map((message, index) => ({ group, message, index }));
  return { node: h("div", { class: "box flush drops" }, rows.node), show: (groups) => rows.show(groups.flatMap(lines)) };
}

/**
 * The drops of one queue or exchange. It is empty while there are none.
 * @param {"queue" | "exchange"} kind
 * @param {string} vhost
 * @param {string} name
 * @returns {import("./route.js").View}
 */
export function dropsBox(kind, vhost, name) {
  const drops = dropTable();
  const [node, content] = [h("div"), box("Recently dropped", drops.node)];
  async function update() {
    // A node of an earlier release lacks the route.
    const answer = await get(`leveret/drops/${path(vhost)}?${new URLSearchParams({ [kind]: name, messages: 5 })}`).catch(() => null);
    drops.show(answer?.groups ?? []);
    if (!answer?.groups.length) content.remove();
    else if (!content.isConnected) node.append(content);
  }
  return { node, update };
}
