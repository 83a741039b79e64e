// AMQP 1.0: the sessions and links of a connection, and the sections of a message.

import { box, bytes, h, number, table, tag } from "./dom.js";
import { linkTo } from "./route.js";

/** @typedef {Record<string, { type: string, value: string }>} TypedValues */

/** The fields of a message's properties that AMQP 0-9-1 lacks, which a search can name. */
export const AMQP10_PROPERTIES = ["subject", "to", "group_id", "group_sequence", "reply_to_group_id", "absolute_expiry_time"];

/** A longer table would only slow the page down; the HTTP API has every row. */
const ROWS_MAX = 500;

const mono = (text) => h("span", { class: "mono" }, text);
const count = (title, key, minor = false) => ({ title, number: true, minor, cell: (row) => number(row[key]) });
const size = { title: "Max message size", number: true, minor: true, cell: ({ max_message_size: n }) => (typeof n === "number" ? bytes(n) : n) };
const identity = [
  { title: "Link", cell: (link) => link.link_name },
  { title: "Session / handle", minor: true, cell: (link) => `${link.channel_number} / ${link.handle}` },
];
const filter = ({ name, value }) => h("div", { class: "mono" }, `${name}: ${typeof value === "string" ? value : JSON.stringify(value)}`);

/**
 * @returns {{ node: HTMLElement, show: (vhost: string, sessions: Record<string, any>[]) => void }}
 */
export function sessionTables() {
  const sessions = table([
    { title: "Channel", cell: (session) => String(session.channel_number) },
    { title: "Links", number: true, cell: (session) => number(session.incoming_links.length + session.outgoing_links.length) },
    count("Unsettled deliveries", "outgoing_unsettled_deliveries"), count("Broker's window", "incoming_window"), count("Client's window", "remote_incoming_window"),
    count("Next incoming ID", "next_incoming_id", true), count("Next outgoing ID", "next_outgoing_id", true),
  ], { empty: "No sessions." });
  const incoming = table([
    ...identity,
    { title: "Target", cell: (link) => (link.target_address === null ? h("span", { class: "soft" }, "named by each message") : mono(link.target_address)) },
    { title: "Settle mode", minor: true, cell: (link) => link.snd_settle_mode },
    size, count("Delivery count", "delivery_count", true), count("Unconfirmed", "unconfirmed_messages"), count("Credit", "credit"),
  ], { empty: "The client has no senders." });
  const outgoing = table([
    ...identity,
    { title: "Source", cell: ({ vhost, queue_name: queue, source_address: address, filter: filters }) => [queue ? linkTo(address ?? queue, "queues", vhost, queue) : mono(address ?? ""), filters.map(filter)] },
    { title: "Settle mode", minor: true, cell: (link) => (link.send_settled ? "settled" : "unsettled") },
    size, count("Delivery count", "delivery_count", true),
    { title: "Credit", number: true, cell: (link) => [link.consumer_timeout ? [tag("timed out", "bad"), " "] : null, number(link.credit)] },
  ], { empty: "The client has no receivers." });
  const omitted = h("p", { class: "soft", hidden: true }, `Each table shows its first ${ROWS_MAX} rows.`);
  const section = (title, { node }) => box(title, h("div", { class: "box flush" }, node));
  function show(vhost, all) {
    const links = (key) => all.flatMap((session) => session[key].map((link) => ({ ...link, vhost, channel_number: session.channel_number })));
    const lists = [all, links("incoming_links"), links("outgoing_links")];
    [sessions, incoming, outgoing].forEach((list, at) => list.show(lists[at].slice(0, ROWS_MAX)));
    omitted.hidden = lists.every((rows) => rows.length <= ROWS_MAX);
  }
  return { node: h("div", {}, section("Sessions", sessions), section("Incoming links", incoming), section("Outgoing links", outgoing), omitted), show };
}

/**
 * @param {TypedValues} values
 * @returns {HTMLElement[]} a line for each, with its type unless that is evident
 */
function typedPairs(values) {
  const shown = ({ type, value }) => (type === "timestamp" ? new Date(Number(value)).toJSON() ?? value : value);
  return Object.entries(values).map(([name, typed]) => h("div", { class: "mono" }, `${name}: ${shown(typed)}`, ["string", "timestamp"].includes(typed.type) ? null : [" ", tag(typed.type)]));
}

/**
 * @param {{ properties: TypedValues, application_properties: TypedValues, annotations: TypedValues, footer: TypedValues }} message
 * @param {(name: string) => boolean} isFolded selects the annotations that the page shows elsewhere
 * @returns {Array<[string, HTMLElement[]]>} the sections that are not empty, as facts
 */
export function sectionFacts(message, isFolded) {
  const annotations = Object.fromEntries(Object.entries(message.annotations).filter(([name]) => !isFolded(name)));
  const sections = [["Properties", message.properties], ["Application properties", message.application_properties], ["Annotations", annotations], ["Footer", message.footer]];
  return sections.map(([title, values]) => [title, typedPairs(values)]).filter(([, lines]) => lines.length > 0);
}
