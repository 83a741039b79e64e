// The page of one channel, and the table of consumers that it shares with the queue page.

import { get, path } from "./api.js";
import { range, rates } from "./chart.js";
import { box, facts, h, number, pairs, stat, table } from "./dom.js";
import { channelLink, clientLink, queueLink } from "./queues.js";
import { heading, linkTo } from "./route.js";

/**
 * @param {"channel" | "queue"} first the object in the first column
 * @returns {{ node: HTMLElement, show: (consumers: object[]) => void }}
 */
export function consumerTable(first) {
  // A user without the monitoring tag does not get the names of other users' channels.
  // An AMQP 1.0 link has only a connection, and so does a consumer on channel 0.
  const connection = (details) => (details.connection_name ? clientLink(details.connection_name, details.user_provided_name) : details.user);
  const channel = ({ channel_details: details = {} }) => (details.name && details.number > 0 ? channelLink(details.name, details.user_provided_name) : connection(details));
  return table([
    first === "channel" ? { title: "Channel", cell: channel } : { title: "Queue", cell: ({ queue }) => queueLink(queue.vhost, queue.name) },
    { title: "Consumer tag", minor: true, cell: (consumer) => h("span", { class: "mono" }, consumer.consumer_tag) },
    { title: "Ack required", minor: true, cell: (consumer) => (consumer.ack_required ? "yes" : "no") },
    { title: "Exclusive", minor: true, cell: (consumer) => (consumer.exclusive ? "yes" : "no") },
    { title: "Prefetch count", number: true, cell: (consumer) => prefetch(consumer.prefetch_count) },
    { title: "Activity status", cell: (consumer) => consumer.activity_status?.replace("_", " ") },
    { title: "Arguments", minor: true, cell: (consumer) => pairs(consumer.arguments, "") },
  ], { empty: "No consumers." });
}

/**
 * A channel's own details lack the consumers of queues that another node leads.
 * @param {object[]} channels of one connection, each with `consumer_details`
 * @returns {Promise<object[]>} all of their consumers
 */
export async function consumersOf(channels) {
  if (channels.every((channel) => channel.consumer_details.length >= channel.consumer_count)) return channels.flatMap((channel) => channel.consumer_details);
  const all = await get(path("consumers", channels[0].vhost));
  return all.filter((consumer) => channels.some(({ name }) => name === consumer.channel_details.name));
}

/**
 * @param {number} count
 * @returns {string}
 */
export const prefetch = (count) => (count === 0 ? "unlimited" : number(count));

/**
 * @param {string[]} names the channel's name
 * @returns {import("./route.js").View}
 */
export function view([name]) {
  const title = h("div", {}, h("h1", {}, `Channel ${name}`));
  const stats = h("div", { class: "stats" });
  const about = h("div");
  const traffic = rates([["publish", "Publish"], ["confirm", "Publisher confirm"], ["deliver_get", "Deliver / get"], ["ack", "Consumer ack"], ["redeliver", "Redelivered"]]);
  const consumers = consumerTable("queue");
  const node = h("div", {},
    h("div", { class: "head" }, h("a", { class: "link", href: "#/channels" }, "Channels"), title), stats,
    h("div", { class: "row" }, box("Details", about), traffic.node),
    box("Consumers", h("div", { class: "box flush" }, consumers.node)));
  async function update() {
    const channel = await get(`${path("channels", name)}?${range()}`);
    const connection = channel.connection_details;
    title.replaceChildren(heading(`Channel ${name}`, channel.vhost));
    stats.replaceChildren(
      stat("Unacked", number(channel.messages_unacknowledged)), stat("Unconfirmed", number(channel.messages_unconfirmed)),
      stat("Prefetch count", prefetch(channel.prefetch_count)), stat("Consumers", number(channel.consumer_count)));
    about.replaceChildren(facts([
      ["Connection", linkTo(connection.user_provided_name || connection.name, "connections", connection.name)],
      ["User", channel.user], ["Node", channel.node], ["State", channel.state],
      ["Mode", channel.confirm ? "confirm" : channel.transactional ? "transactional" : "no confirms"],
      ["Global prefetch count", prefetch(channel.global_prefetch_count)],
      ["Messages uncommitted", number(channel.messages_uncommitted)], ["Acks uncommitted", number(channel.acks_uncommitted)],
    ]));
    traffic.update(channel);
    consumers.show(await consumersOf([channel]));
  }
  return { node, update };
}
