// Connections and channels of clients.

import { sessionTables } from "./amqp10.js";
import { ask, find, get, path } from "./api.js";
import { consumersOf, prefetch } from "./channel.js";
import { dataRates, range } from "./chart.js";
import { box, bytes, danger, duration, facts, h, number, pairs, rate, table, tag } from "./dom.js";
import { dateTime } from "./message.js";
import { clientResource, subscriptionLines } from "./mqtt-client.js";
import { withhold } from "./permitted.js";
import { channelLink, clientLink, paged, queueLink } from "./queues.js";
import { describe, heading, linkTo } from "./route.js";
import { may, session } from "./session.js";
import { streamClients } from "./streams.js";

const state = (name) => tag(name ?? "", name === "running" ? "good" : name === "blocked" || name === "blocking" ? "bad" : "warn");
const connectionState = (c) => [state(c.state), c.leveret_waits_for_memory && tag("waits for memory", "warn")].filter(Boolean);

export function connections(_names, query) {
  return paged("Connections", "connections", [
    { title: "Name", sort: "user_provided_name", cell: (c) => clientLink(c.name, c.user_provided_name) },
    { title: "User", sort: "user", minor: true, cell: (c) => c.user },
    { title: "Virtual host", sort: "vhost", minor: true, cell: (c) => c.vhost },
    { title: "Node", sort: "node", minor: true, nodes: true, cell: (c) => c.node },
    { title: "State", sort: "state", cell: connectionState },
    { title: "Protocol", sort: "protocol", minor: true, cell: (c) => c.protocol },
    { title: "TLS", sort: "ssl", minor: true, cell: (c) => (c.ssl ? "yes" : "no") },
    { title: "Client library", minor: true, cell: (c) => [c.client_properties?.product, c.client_properties?.version].filter(Boolean).join(" ") },
    { title: "Channels", sort: "channels", number: true, minor: true, cell: (c) => number(c.channels) },
    { title: "From client", sort: "recv_oct_details.rate", number: true, cell: (c) => `${bytes(c.recv_oct_details?.rate)}/s` },
    { title: "To client", sort: "send_oct_details.rate", number: true, minor: true, cell: (c) => `${bytes(c.send_oct_details?.rate)}/s` },
    { title: "Connected", sort: "connected_at", minor: true, cell: (c) => `${duration(Math.max(0, Date.now() - c.connected_at))} ago` },
  ], null, { query, empty: "No connections are visible to this user." });
}

export function connection([name]) {
  const title = h("div", {}, h("h1", {}, name));
  const library = h("div");
  const traffic = dataRates();
  const question = async () => {
    const { vhost, user, user_provided_name: given } = await get(`connections/${path(name)}`);
    return `Close ${describe("connection", given ? `${given} (${name})` : name, vhost)} of user “${user}”? Its unacknowledged messages are requeued.`;
  };
  const about = h("div");
  const list = table(channelColumns, { empty: "No channels." });
  const channelBox = box("Channels", h("div", { class: "box flush" }, list.node));
  const sessions = sessionTables();
  const streams = streamClients();
  const lanes = h("div");
  const close = danger("Close", question, async () => { await ask("DELETE", `connections/${path(name)}`); location.hash = "#/connections"; return "Connection closed."; });
  withhold(close);
  const node = h("div", {},
    h("div", { class: "head" }, h("a", { class: "link", href: "#/connections" }, "Connections"), title, h("span", { class: "grow" }), close),
    h("div", { class: "row" }, box("Details", about), traffic.node), lanes, box("Client", library));
  async function update() {
    const [c, channels] = await Promise.all([get(`connections/${path(name)}?${range()}`), get(`connections/${path(name)}/channels`)]);
    const { capabilities, ...client } = c.client_properties ?? {};
    const hasSessions = c.container_id !== undefined;
    if (hasSessions) sessions.show(c.vhost, await get(`connections/${path(name)}/sessions`));
    const isMqtt = c.protocol.includes("MQTT");
    const isStream = c.protocol === "stream";
    if (isStream) await streams.update(c.vhost, name);
    lanes.hidden = isMqtt;
    if (!lanes.firstChild) lanes.append(hasSessions ? sessions.node : isStream ? streams.node : channelBox);
    title.replaceChildren(heading(c.user_provided_name || name, c.vhost));
    close.hidden = !may("administrator") && c.user !== session.name;
    traffic.update(c);
    about.replaceChildren(facts([
      ["Addresses", name], ["User", c.user], ["Node", c.node], ["State", connectionState(c)], ["Protocol", c.protocol], ["SASL mechanism", c.auth_mechanism],
      ["TLS", c.ssl ? `${c.ssl_protocol} ${c.ssl_cipher}` : "no"], ["Connected at", dateTime(c.connected_at)], [isMqtt ? "Keep alive" : hasSessions ? "Idle timeout" : "Heartbeat", c.timeout ? `${c.timeout} s` : "disabled"],
      ...(isMqtt ? [] : [["Frame max", `${number(c.frame_max)} bytes`]]), ...(isMqtt || isStream ? [] : [["Channel limit", number(c.channel_max)]]), ["From client", bytes(c.recv_oct)], ["To client", bytes(c.send_oct)],
      ...(isMqtt ? await mqttFacts(c) : isStream ? [] : [hasSessions ? ["Container ID", c.container_id] : ["Consumes from", await consumed(channels)]]),
    ]));
    library.replaceChildren(facts([
      ["Client properties", pairs(client)],
      ...(hasSessions || isMqtt || isStream ? [] : [["Capabilities", Object.keys(capabilities ?? {}).filter((name) => capabilities[name]).map((name) => tag(name))]]),
    ]));
    list.show(channels);
  }
  return { node, update };
}

// The session of an MQTT connection. It is unknown without access to its virtual host, and on a node without MQTT.
async function mqttFacts({ vhost, client_properties: { client_id: id } = {} }) {
  const client = id === undefined || /^\.\.?$/.test(id) ? null : await find(clientResource(vhost, id));
  if (!client) return [];
  return [["MQTT session", linkTo(id, "mqtt", vhost, id)], ["Subscriptions", client.subscription_count ? subscriptionLines(client, 20) : "none"]];
}

// The queues from which the first channels consume, each once.
async function consumed(channels) {
  const consuming = channels.filter((channel) => channel.consumer_count > 0);
  const asked = consuming.slice(0, 10);
  const consumers = await consumersOf((await Promise.all(asked.map((channel) => find(`channels/${path(channel.name)}`)))).filter(Boolean));
  const queues = new Map(consumers.map(({ queue }) => [path(queue.vhost, queue.name), queue]));
  const more = consuming.length > asked.length ? h("div", { class: "soft" }, `on the first ${asked.length} of ${number(consuming.length)} consuming channels`) : "";
  return consuming.length ? [[...queues.values()].map((queue) => h("div", {}, queueLink(queue.vhost, queue.name))), more] : "none";
}

const channelColumns = [
  { title: "Channel", sort: "connection_details.user_provided_name", cell: ({ name, connection_details: client = {} }) => channelLink(name, client.user_provided_name) },
  { title: "User", sort: "user", minor: true, cell: (c) => c.user },
  { title: "Virtual host", sort: "vhost", minor: true, cell: (c) => c.vhost },
  { title: "Mode", minor: true, cell: (c) => [c.confirm ? tag("confirm") : "", c.transactional ? tag("transactional") : ""] },
  { title: "Consumers", sort: "consumer_count", number: true, minor: true, cell: (c) => number(c.consumer_count) },
  { title: "Prefetch", sort: "prefetch_count", number: true, minor: true, cell: (c) => prefetch(c.prefetch_count) },
  { title: "Unacked", sort: "messages_unacknowledged", number: true, cell: (c) => number(c.messages_unacknowledged) },
  { title: "Unconfirmed", sort: "messages_unconfirmed", number: true, minor: true, cell: (c) => number(c.messages_unconfirmed) },
  { title: "Publish /s", sort: "message_stats.publish_details.rate", number: true, cell: (c) => rate(c.message_stats?.publish_details?.rate) },
  { title: "Deliver /s", sort: "message_stats.deliver_get_details.rate", number: true, minor: true, cell: (c) => rate(c.message_stats?.deliver_get_details?.rate) },
];

export function channels(_names, query) {
  return paged("Channels", "channels", channelColumns, null, { query, empty: "No channels are visible to this user." });
}
