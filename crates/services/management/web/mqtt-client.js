// One MQTT client or offline session, and the parts of it that other pages show.

import { ask, get, path } from "./api.js";
import { box, danger, duration, facts, h, number, plural, stat, table, tag } from "./dom.js";
import { dateTime, payloadView } from "./message.js";
import { permitted, withhold } from "./permitted.js";
import { describe, heading, linkTo } from "./route.js";

/** @typedef {Record<string, any>} Client as the HTTP API returns it */

/** The subscriptions on a client's page. */
const SUBSCRIPTIONS_MAX = 1000;

/**
 * @param {string} vhost
 * @param {string} clientId
 * @returns {string} the path of a client in the HTTP API
 */
export const clientResource = (vhost, clientId) => `leveret/mqtt/${path(vhost, "clients", clientId)}`;

/**
 * @param {Client} client
 * @returns {Array<string | HTMLElement>}
 */
export function clientState({ state, connection, disconnected_at: disconnectedAt }) {
  const since = connection?.connected_at ?? disconnectedAt;
  return [tag(state, state === "connected" ? "good" : ""), since ? h("span", { class: "soft" }, ` for ${duration(Math.max(0, Date.now() - since))}`) : ""];
}

/**
 * @param {Client} client
 * @returns {string} when its session ends
 */
export function expiry({ persistent, expires_at: expiresAt, expiry_interval: seconds }) {
  if (!persistent) return "with its connection";
  if (expiresAt !== null) return `in ${duration(Math.max(0, expiresAt - Date.now()))}`;
  return seconds === null ? "never" : `after ${duration(seconds * 1000)} offline`;
}

/**
 * @param {Client} client
 * @param {number} max
 * @returns {Array<string | HTMLElement>} its first filters
 */
export function subscriptionLines({ subscriptions, subscription_count: count }, max) {
  const lines = subscriptions.slice(0, max).map(({ filter, qos }) => h("div", {}, h("span", { class: "mono" }, filter), qos === null ? "" : h("span", { class: "soft" }, ` QoS ${qos}`)));
  return [...lines, count > lines.length ? h("div", { class: "soft" }, `and ${number(count - lines.length)} more`) : ""];
}

/**
 * @param {Record<string, any>} will
 * @returns {Array<string | HTMLElement>}
 */
export const willSummary = ({ topic, due_at: dueAt }) => [h("span", { class: "mono" }, topic), dueAt === null ? "" : [" ", tag(`due in ${duration(Math.max(0, dueAt - Date.now()))}`, "warn")]].flat();

/**
 * @param {Record<string, any> | null} will
 * @returns {Array<string | HTMLElement>}
 */
function willView(will) {
  if (!will) return [h("span", { class: "soft" }, "None.")];
  return [
    facts([["Topic", willSummary(will)], ["QoS", will.qos], ["Retained", will.retain ? "yes" : "no"], ["Delay", will.delay ? `${will.delay} s` : "none"]]),
    will.message ? payloadView(will.message) : h("p", { class: "soft" }, "Its payload needs the permission to subscribe to its topic."),
  ];
}

/**
 * @param {string[]} names
 * @returns {import("./route.js").View}
 */
export function view([vhost, clientId]) {
  const here = clientResource(vhost, clientId);
  const [state, stats, about, will] = [h("span"), h("div", { class: "stats" }), h("div"), h("div")];
  const subscriptions = table([
    { title: "Filter", cell: (s) => h("span", { class: "mono" }, s.filter) },
    { title: "QoS", cell: (s) => s.qos ?? "–" },
    { title: "Queue", minor: true, cell: (s) => linkTo(s.queue, "queues", vhost, s.queue) },
  ], { empty: "No subscriptions." });
  const cut = h("span", { class: "soft" });
  const full = describe("the session of", clientId, vhost);
  const remove = danger("Delete session", async () => {
    const client = await get(here);
    // The figures include shared subscriptions, whose messages stay for the other members.
    const shares = client.subscriptions.some((it) => it.filter.startsWith("$share/"));
    const messages = shares || client.messages_ready === null ? "its messages" : plural(client.messages_ready + client.messages_unacknowledged, "message");
    const connected = client.state === "connected" ? ` The client is disconnected${client.will ? ", and its will is published" : ""}.` : "";
    return `Delete ${full}, with ${plural(client.subscription_count, "subscription")} and ${messages}?${connected}`;
  }, async () => { await ask("DELETE", here); location.hash = "#/mqtt"; return `Deleted ${full}.`; });
  withhold(remove);
  const node = h("div", {},
    h("div", { class: "head" }, h("a", { class: "link", href: "#/mqtt" }, "MQTT"), heading(clientId, vhost), state, h("span", { class: "grow" }), remove),
    stats, h("div", { class: "row" }, box("Session", about), box("Will", will)), box(["Subscriptions", cut], h("div", { class: "box flush" }, subscriptions.node)));
  let shownWill;
  async function update() {
    const [client, can] = await Promise.all([get(here), permitted(vhost, "queue", `mqtt-subscription-${clientId}qos1`)]);
    const { connection, disconnected_at: disconnectedAt, expires_at: expiresAt } = client;
    remove.hidden = !can.configure;
    state.replaceChildren(...clientState(client));
    stats.replaceChildren(
      stat("Waiting messages", number(client.messages_ready) || "–"), stat("Unacknowledged", number(client.messages_unacknowledged) || "–"),
      stat("Subscriptions", number(client.subscription_count)));
    about.replaceChildren(facts([
      ["Kind", client.persistent ? "persistent" : "clean"], ["Ends", `${expiry(client)}${expiresAt === null ? "" : ` (${dateTime(expiresAt)})`}`],
      ...(disconnectedAt === null ? [] : [["Disconnected at", dateTime(disconnectedAt)]]),
      ...(connection ? [
        ["Connection", linkTo(connection.name, "connections", connection.name)], ["User", connection.user], ["Node", connection.node], ["Protocol", connection.protocol],
        ["Connected at", dateTime(connection.connected_at)], ["Keep alive", connection.keep_alive ? `${connection.keep_alive} s` : "disabled"],
      ] : []),
      ["Queue", client.queues.length ? client.queues.map((queue) => h("div", {}, linkTo(queue, "queues", vhost, queue))) : "none"],
    ]));
    // The payload keeps its scroll position and its format, unless the will counts down.
    const text = JSON.stringify(client.will);
    if (text !== shownWill || client.will?.due_at) will.replaceChildren(...willView(client.will));
    shownWill = text;
    cut.textContent = client.subscription_count > SUBSCRIPTIONS_MAX ? ` (the first ${number(SUBSCRIPTIONS_MAX)})` : "";
    subscriptions.show(client.subscriptions.slice(0, SUBSCRIPTIONS_MAX));
  }
  return { node, update };
}
