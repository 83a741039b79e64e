// Connections and channels of clients.

import { ask, get, path } from "./api.js";
import { bytes, danger, duration, facts, h, number, pairs, rate, table, tag } from "./dom.js";
import { clientLink, paged, queueLink } from "./queues.js";

const state = (name) => tag(name ?? "", name === "running" ? "good" : name === "blocked" || name === "blocking" ? "bad" : "warn");

export function connections(_names, query) {
  return paged("Connections", "connections", [
    { title: "Name", sort: "name", cell: (c) => clientLink(c.name, c.user_provided_name) },
    { title: "User", sort: "user", minor: true, cell: (c) => c.user },
    { title: "Virtual host", sort: "vhost", minor: true, cell: (c) => c.vhost },
    { title: "State", sort: "state", cell: (c) => state(c.state) },
    { title: "TLS", sort: "ssl", minor: true, cell: (c) => (c.ssl ? "yes" : "no") },
    { title: "Client library", minor: true, cell: (c) => [c.client_properties?.product, c.client_properties?.version].filter(Boolean).join(" ") },
    { title: "Channels", sort: "channels", number: true, minor: true, cell: (c) => number(c.channels) },
    { title: "From client", sort: "recv_oct_details.rate", number: true, cell: (c) => `${bytes(c.recv_oct_details?.rate)}/s` },
    { title: "To client", sort: "send_oct_details.rate", number: true, minor: true, cell: (c) => `${bytes(c.send_oct_details?.rate)}/s` },
    { title: "Connected for", sort: "connected_at", minor: true, cell: (c) => duration(Date.now() - c.connected_at) },
  ], null, { query, empty: "No connections are visible to this user." });
}

export function connection([name]) {
  const title = h("h1", {}, name);
  const about = h("div");
  const list = table(channelColumns, { empty: "No channels." });
  const node = h("div", {},
    h("div", { class: "head" }, h("a", { class: "link", href: "#/connections" }, "Connections"), title, h("span", { class: "grow" }),
      danger("Close", "Close this connection? Most clients reconnect automatically.", async () => { await ask("DELETE", `connections/${path(name)}`); location.hash = "#/connections"; return "Connection closed."; })),
    h("section", { class: "box" }, h("h2", {}, "Details"), about), h("section", { class: "box flush" }, list.node));
  async function update() {
    const [c, channels] = await Promise.all([get(`connections/${path(name)}`), get(`connections/${path(name)}/channels`)]);
    const { capabilities, ...client } = c.client_properties ?? {};
    title.textContent = c.user_provided_name || name;
    about.replaceChildren(facts([
      ["Addresses", name], ["User", c.user], ["Virtual host", c.vhost], ["State", state(c.state)], ["Protocol", c.protocol], ["Authentication", c.auth_mechanism],
      ["TLS", c.ssl ? `${c.ssl_protocol} ${c.ssl_cipher}` : "no"], ["Connected at", new Date(c.connected_at).toLocaleString()], ["Heartbeat", `${c.timeout} s`],
      ["Maximum frame size", bytes(c.frame_max)], ["Received", bytes(c.recv_oct)], ["Sent", bytes(c.send_oct)], ["Client properties", pairs(client)],
      ["Capabilities", Object.keys(capabilities ?? {}).filter((name) => capabilities[name]).map((name) => tag(name.replaceAll("_", " ")))],
      ["Consumes from", await consumed(channels)],
    ]));
    list.show(channels);
  }
  return { node, update };
}

// The queues from which the first channels consume, each once.
async function consumed(channels) {
  const asked = channels.filter((channel) => channel.consumer_count > 0).slice(0, 10);
  const consumers = (await Promise.all(asked.map((channel) => get(`channels/${path(channel.name)}`)))).flatMap((channel) => channel.consumer_details ?? []);
  const queues = new Map(consumers.map(({ queue }) => [path(queue.vhost, queue.name), queue]));
  return queues.size ? [...queues.values()].map((queue) => h("div", {}, queueLink(queue.vhost, queue.name))) : "none";
}

const channelColumns = [
  { title: "Channel", sort: "name", cell: ({ name, connection_details: client = {} }) => clientLink(client.name ?? "", client.user_provided_name, name) },
  { title: "User", sort: "user", minor: true, cell: (c) => c.user },
  { title: "Mode", minor: true, cell: (c) => [c.confirm ? tag("confirms") : "", c.transactional ? tag("transactions") : ""] },
  { title: "Consumers", sort: "consumer_count", number: true, minor: true, cell: (c) => number(c.consumer_count) },
  { title: "Prefetch", sort: "prefetch_count", number: true, minor: true, cell: (c) => number(c.prefetch_count) },
  { title: "Unacked", sort: "messages_unacknowledged", number: true, cell: (c) => number(c.messages_unacknowledged) },
  { title: "Unconfirmed", sort: "messages_unconfirmed", number: true, minor: true, cell: (c) => number(c.messages_unconfirmed) },
  { title: "In /s", number: true, cell: (c) => rate(c.message_stats?.publish_details?.rate) },
  { title: "Out /s", number: true, cell: (c) => rate(c.message_stats?.deliver_get_details?.rate) },
];

export function channels(_names, query) {
  return paged("Channels", "channels", channelColumns, null, { query, empty: "No channels are visible to this user." });
}
