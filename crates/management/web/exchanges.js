// Exchanges, and one of them with a drawing of what leads to it and from it.

import { ask, get, path } from "./api.js";
import { rates, RANGE } from "./chart.js";
import { danger, facts, fold, form, h, pairs, rate } from "./dom.js";
import { draw } from "./drawing.js";
import { features, paged } from "./queues.js";
import { publishForm } from "./queue.js";
import { exchangeBox, grouped, passed, queueBox } from "./topology.js";

const shownName = (name) => name || "(default)";
const pathName = (name) => name || "amq.default";
const KINDS = ["direct", "fanout", "topic", "headers", "x-consistent-hash", "x-modulus-hash", "x-random", "x-local-random", "x-recent-history", "x-delayed-message", "x-message-deduplication"];

export function list(_names, query, refresh) {
  const columns = [
    { title: "Name", sort: "name", cell: (x) => h("a", { href: `#/exchange/${path(x.vhost, pathName(x.name))}` }, shownName(x.name)) },
    { title: "Virtual host", sort: "vhost", minor: true, cell: (x) => x.vhost },
    { title: "Type", sort: "type", cell: (x) => x.type },
    { title: "Features", minor: true, cell: features },
    { title: "In /s", sort: "message_stats.publish_in_details.rate", number: true, cell: (x) => rate(x.message_stats?.publish_in_details?.rate) },
    { title: "Out /s", sort: "message_stats.publish_out_details.rate", number: true, cell: (x) => rate(x.message_stats?.publish_out_details?.rate) },
  ];
  const add = form([
    { name: "vhost", label: "Virtual host", value: "/" }, { name: "name", label: "Name", required: true }, { name: "type", label: "Type", options: KINDS },
    { name: "arguments", label: "Arguments (JSON)", json: '{"alternate-exchange": "unrouted"}', wide: true },
    { name: "durable", label: "durable", type: "checkbox", value: true }, { name: "internal", label: "internal", type: "checkbox" },
  ], "Add exchange", async ({ vhost, name, ...rest }) => {
    await ask("PUT", `exchanges/${path(vhost, name)}`, rest);
    refresh();
    return `Exchange ${name} declared.`;
  });
  return paged("Exchanges", "exchanges", columns, "name,vhost,type,durable,auto_delete,internal,arguments,policy,message_stats", { query, extra: fold("Add an exchange", add) });
}

export function one([vhost, segment], _query, refresh) {
  const name = segment === "amq.default" ? "" : segment;
  const here = `exchanges/${path(vhost, segment)}`;
  const head = h("span");
  const about = h("div");
  const drawing = h("div", { class: "bindings" });
  const traffic = rates([["publish_in", "in"], ["publish_out", "out (to queues)"]]);
  const bind = form([
    { name: "kind", label: "Destination type", options: ["queue", "exchange"] }, { name: "destination", label: "Name", required: true }, { name: "key", label: "Routing key" },
    { name: "arguments", label: "Arguments (JSON)", json: '{"x-match": "all"}' },
  ], "Bind", async ({ kind, destination, key, arguments: args }) => {
    await ask("POST", `bindings/${path(vhost)}/e/${path(name)}/${kind[0]}/${path(destination)}`, { routing_key: key, arguments: args });
    refresh();
    return "Binding added.";
  });
  const node = h("div", {},
    h("div", { class: "head" }, h("a", { class: "link", href: "#/exchanges" }, "Exchanges"), h("h1", {}, shownName(name)), head, h("span", { class: "grow" }),
      name && !name.startsWith("amq.") ? danger("Delete", `Delete exchange ${name} and its bindings?`, async () => { await ask("DELETE", here); location.hash = "#/exchanges"; }) : ""),
    h("section", { class: "box" }, h("h2", {}, "Bindings"), drawing),
    h("div", { class: "row" }, h("section", { class: "box" }, h("h2", {}, "Details"), about), traffic.node),
    name ? fold("Add a binding", bind) : "", fold("Publish a message", publishForm(vhost, segment, "", refresh)));
  async function update() {
    const [exchange, from, to] = await Promise.all([get(`${here}?${RANGE}`), get(`${here}/bindings/source`), name ? get(`${here}/bindings/destination`) : []]);
    head.replaceChildren(...features(exchange));
    about.replaceChildren(facts([["Virtual host", vhost], ["Type", exchange.type], ["Arguments", pairs(exchange.arguments)], ["Policy", exchange.policy || "none"], ["Declared by", exchange.user_who_performed_action]]));
    traffic.update(exchange);
    await flow(drawing, vhost, exchange, to, from);
  }
  return { node, update };
}

// At most so many on each side are drawn; the rest is counted.
const DRAWN = 40;

async function flow(area, vhost, exchange, to, from) {
  const after = from.slice(0, DRAWN);
  const queues = new Map((await named(vhost, after.filter((b) => b.destination_type === "queue").map((b) => b.destination))).map((queue) => [queue.name, queue]));
  const arrows = [...Map.groupBy(after, (b) => `${b.destination_type}/${b.destination}`)].flatMap(([id, group]) => {
    const queue = group[0].destination_type === "queue" && queues.get(group[0].destination);
    return grouped(group, `to-${id}`, queue?.message_stats?.publish_details?.rate).map((arrow) => ({ ...arrow, from: "here" }));
  });
  const before = grouped(to.slice(0, DRAWN), "here", passed(arrows, "here"));
  const boxes = arrows.map(({ to: id }) => {
    const [, kind, name] = /^to-(\w+)\/(.*)$/s.exec(id);
    return { ...(kind === "queue" ? queueBox(vhost, queues.get(name) ?? { name }) : exchangeBox(vhost, name)), id };
  });
  const here = { ...exchangeBox(vhost, exchange.name, exchange), id: "here", href: null, kind: "centre exchange" };
  const left = before.map(({ from: id }) => exchangeBox(vhost, id.slice("exchange/".length)));
  draw(area, `Bindings of ${shownName(exchange.name)}`, [...(left.length ? [left] : []), [here], ...(boxes.length ? [boxes] : [])], [...before, ...arrows]);
  const more = Math.max(0, to.length - DRAWN) + Math.max(0, from.length - DRAWN);
  if (more) area.append(h("p", { class: "soft" }, `and ${more} more bindings`));
}

// The queues of these names, in one answer.
async function named(vhost, names) {
  if (names.length === 0) return [];
  const pattern = `^(${[...new Set(names)].map((name) => name.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")).join("|")})$`;
  const asked = new URLSearchParams({ page: 1, page_size: DRAWN, use_regex: true, name: pattern, columns: "name,type,messages_ready,consumers,message_stats.publish_details.rate" });
  return (await get(`queues/${path(vhost)}?${asked}`)).items;
}
