// What the broker does right now, in a minute's reading.

import { get } from "./api.js";
import { lengths, RANGE, rates } from "./chart.js";
import { box, h, number, rate, stat, table, tag } from "./dom.js";
import { nobodyConsumes, queueLink } from "./queues.js";

// What somebody who was woken up looks for first.
function trouble(queue) {
  const grows = queue.type === "stream" ? 0 : queue.messages_details?.rate ?? 0;
  return [
    queue.type === "stream" && tag("stream"),
    nobodyConsumes(queue) && tag("no consumers", "bad"),
    grows >= 1 && tag(`growing by ${rate(grows)}/s`, "warn"),
  ].filter(Boolean);
}

export function view() {
  const stats = h("div", { class: "stats" });
  const version = h("span", { class: "soft" });
  const waiting = lengths();
  const traffic = rates([["publish", "published"], ["deliver_get", "delivered"], ["ack", "acknowledged"], ["confirm", "confirmed"]]);
  const odd = rates([["redeliver", "redelivered"], ["return_unroutable", "unroutable (returned)"], ["drop_unroutable", "unroutable (dropped)"], ["get_empty", "empty gets"]], "Redeliveries, unroutable messages and empty gets");
  const longest = table([
    { title: "Queue", cell: (q) => queueLink(q.vhost, q.name) },
    { title: "Virtual host", minor: true, cell: (q) => q.vhost },
    { title: "Ready", number: true, cell: (q) => number(q.messages_ready) },
    { title: "Unacked", number: true, minor: true, cell: (q) => number(q.messages_unacknowledged) },
    { title: "In /s", number: true, minor: true, cell: (q) => rate(q.message_stats?.publish_details?.rate) },
    { title: "Out /s", number: true, minor: true, cell: (q) => rate(q.message_stats?.deliver_get_details?.rate) },
    { title: "Consumers", number: true, minor: true, cell: (q) => number(q.consumers) },
    { title: "", cell: trouble },
  ], { empty: "No queues have been declared yet." });
  const listeners = table([
    { title: "Node", minor: true, cell: (l) => l.node },
    { title: "Protocol", cell: (l) => l.protocol },
    { title: "Address", cell: (l) => l.ip_address },
    { title: "Port", number: true, cell: (l) => l.port },
  ], { empty: "This requires the monitoring tag." });
  const listening = h("section", { class: "box flush" }, listeners.node);
  const node = h("div", {},
    h("div", { class: "head" }, h("h1", {}, "Overview"), version), stats,
    h("div", { class: "row" }, waiting.node, traffic.node),
    box("Longest queues", h("div", { class: "box flush" }, longest.node)),
    h("div", { class: "row" }, odd.node, h("section", { class: "box" }, h("h2", {}, "Listeners"), listening)));
  async function update() {
    const [all, page] = await Promise.all([
      get(`overview?${RANGE}`),
      get("queues?page=1&page_size=8&sort=messages&sort_reverse=true&columns=name,vhost,type,messages_details.rate,messages_ready,messages_unacknowledged,consumers,message_stats.publish_details.rate,message_stats.deliver_get_details.rate"),
    ]);
    const [totals, objects, messages] = [all.queue_totals ?? {}, all.object_totals ?? {}, all.message_stats ?? {}];
    version.textContent = all.erlang_full_version;
    const sorted = (by) => ({ href: `#/queues?sort=${by}&reverse=true` });
    stats.replaceChildren(
      stat("Ready", number(totals.messages_ready ?? 0), sorted("messages_ready")), stat("Unacknowledged", number(totals.messages_unacknowledged ?? 0), sorted("messages_unacknowledged")),
      stat("Published", rate(messages.publish_details?.rate), { unit: "/s", href: "#/topology" }), stat("Delivered", rate(messages.deliver_get_details?.rate), { unit: "/s", href: "#/topology" }),
      stat("Connections", number(objects.connections), { href: "#/connections" }),
      // Who sees only some connections is not told of all consumers.
      objects.consumers === undefined ? "" : stat("Consumers", number(objects.consumers), sorted("consumers")));
    waiting.update(all);
    traffic.update(all);
    odd.update(all);
    longest.show(page.items);
    listeners.show(all.listeners ?? []);
  }
  return { node, update };
}
