// Exchanges, and one of them with a drawing of what leads to it and from it.

import { ask, get, path, request } from "./api.js";
import { bindingForm, bindingTable } from "./bindings.js";
import { range, rates } from "./chart.js";
import { box, danger, facts, fold, form, h, number, pairs, rate, tag } from "./dom.js";
import { draw } from "./drawing.js";
import { dropsBox } from "./drops.js";
import { guide } from "./guided.js";
import { linkProblems } from "./link-problems.js";
import { federationBox } from "./links.js";
import { mayEver, permitted, withhold } from "./permitted.js";
import { delayedMessages, publishForm } from "./publish.js";
import { publishersBox } from "./publishers.js";
import { features, paged } from "./queues.js";
import { describe, exchangeLabel as shownName, exchangeLink, heading, linkTo } from "./route.js";
import { routeTest } from "./route-test.js";
import { vhostField } from "./session.js";
import { exchangeArguments } from "./settings.js";
import { tailBox } from "./tail.js";
import { exchangeBox, grouped, namedQueues, queueBox } from "./topology.js";

const KINDS = ["direct", "fanout", "topic", "headers", "x-consistent-hash", "x-modulus-hash", "x-random", "x-local-random", "x-recent-history", "x-delayed-message", "x-message-deduplication"];

export function list(_names, query, refresh) {
  const columns = [
    { title: "Name", sort: "name", cell: (x) => [exchangeLink(x.vhost, x.name), h("div", { class: "soft narrow" }, x.vhost)] },
    { title: "Virtual host", sort: "vhost", minor: true, cell: (x) => x.vhost },
    { title: "Type", sort: "type", cell: (x) => x.type },
    { title: "Features", minor: true, cell: features },
    { title: "Rate in /s", sort: "message_stats.publish_in_details.rate", number: true, cell: (x) => rate(x.message_stats?.publish_in_details?.rate) },
    { title: "Rate out /s", sort: "message_stats.publish_out_details.rate", number: true, minor: true, cell: (x) => rate(x.message_stats?.publish_out_details?.rate) },
  ];
  const add = form([
    vhostField(), { name: "name", label: "Name", required: true }, { name: "type", label: "Type", options: KINDS },
    { name: "arguments", label: "Arguments (JSON)", json: '{"alternate-exchange": "unrouted"}', wide: true },
    { name: "durable", label: "Durable", type: "checkbox", value: true }, { name: "auto_delete", label: "Auto delete", type: "checkbox" }, { name: "internal", label: "Internal", type: "checkbox" },
  ], "Add exchange", async ({ vhost, name, ...rest }) => {
    const { status } = await request("PUT", `exchanges/${path(vhost, name)}`, rest);
    refresh();
    return status === 201 ? `Added ${describe("exchange", name, vhost)}.` : `The ${describe("exchange", name, vhost)} already exists and was not changed.`;
  });
  guide(add, "arguments", () => exchangeArguments(add.elements.type.value));
  return paged("Exchanges", "exchanges", columns, "name,vhost,type,durable,auto_delete,internal,arguments,policy,message_stats", { query, extra: mayEver("configure") ? fold("Add an exchange", add) : null });
}

export function one([vhost, segment], query, refresh) {
  const name = segment === "amq.default" ? "" : segment;
  const here = `exchanges/${path(vhost, segment)}`;
  const head = h("span");
  const about = h("div");
  const drawing = h("div", { class: "bindings" });
  const traffic = rates([["publish_in", "Publish (in)"], ["publish_out", "Publish (out)"]]);
  const outgoing = bindingTable(`${here}/bindings/source`, "destination", refresh);
  const incoming = bindingTable(`${here}/bindings/destination`, "source", refresh);
  const incomingBox = box("Bindings to this exchange", incoming.node);
  incomingBox.hidden = true;
  const delayed = delayedMessages(vhost, segment, refresh);
  const drops = dropsBox("exchange", vhost, segment);
  const federation = federationBox("exchange", vhost, name, refresh);
  const publish = fold("Publish a message", publishForm(vhost, segment, null, refresh));
  let delays = false;
  const question = () => `Delete ${describe("exchange", name, vhost)} with its bindings${delays ? " and its delayed messages" : ""}?`;
  const remove = danger("Delete", question, async () => { await ask("DELETE", here); location.hash = "#/exchanges"; return `Deleted ${describe("exchange", name, vhost)}.`; });
  const bind = fold("Add a binding", bindingForm({ vhost, source: name }, refresh));
  const [links, publishers, tail] = [linkProblems({ type: "exchange", vhost, name }), publishersBox("exchange", vhost, segment), tailBox("exchange", vhost, name)];
  withhold(remove, bind, publish, tail);
  const node = h("div", {},
    h("div", { class: "head" }, h("a", { class: "link", href: "#/exchanges" }, "Exchanges"), heading(shownName(name), vhost), head, h("span", { class: "grow" }),
      name && !name.startsWith("amq.") ? remove : ""), links.node,
    routeTest(vhost, segment, query), h("section", { class: "box" }, h("h2", {}, "Routing"), drawing), drops.node,
    h("div", { class: "row" }, h("section", { class: "box" }, h("h2", {}, "Details"), about), traffic.node), publishers.node, name ? tail : "", federation.node,
    box("Bindings from this exchange", outgoing.node), name ? bind : "", incomingBox, delayed.node, publish);
  async function update() {
    const [exchange, from, to] = await Promise.all([get(`${here}?${range()}`), outgoing.update(), incoming.update()]);
    delays = exchange.type === "x-delayed-message";
    incomingBox.hidden = to.items.length === 0;
    const can = await permitted(vhost, "exchange", name);
    remove.hidden = !can.configure;
    publish.hidden = exchange.internal || !can.write;
    bind.hidden = !can.read || !mayEver("write", vhost);
    tail.hidden = !can.read;
    head.replaceChildren(tag(exchange.type), ...features(exchange));
    about.replaceChildren(facts([
      ["Type", exchange.type], ["Arguments", pairs(exchange.arguments)],
      ["Policy", exchange.policy ? linkTo(exchange.policy, "policies", vhost, exchange.policy) : "none"], ["Declared by", exchange.user_who_performed_action],
    ]));
    traffic.update(exchange);
    await Promise.all([flow(drawing, vhost, exchange, to, from), delays && delayed.update(), federation.update(exchange), drops.update(), publishers.update(), links.update()]);
  }
  return { node, update };
}

// At most so many on each side are drawn; the rest is counted.
const DRAWN = 12;

// The arrows carry no rates, because the broker does not count messages per binding.
async function flow(area, vhost, exchange, to, from) {
  const after = from.items.slice(0, DRAWN);
  const queues = new Map((await namedQueues(vhost, after.filter((b) => b.destination_type === "queue").map((b) => b.destination))).map((queue) => [queue.name, queue]));
  const arrows = [...Map.groupBy(after, (b) => `${b.destination_type}/${b.destination}`)].flatMap(([id, group]) => grouped(group, `to-${id}`).map((arrow) => ({ ...arrow, from: "here" })));
  const before = grouped(to.items.slice(0, DRAWN), "here");
  const boxes = arrows.map(({ to: id }) => {
    const [, kind, name] = /^to-(\w+)\/(.*)$/s.exec(id);
    return { ...(kind === "queue" ? queueBox(vhost, queues.get(name) ?? { name }) : exchangeBox(vhost, name)), id };
  });
  const here = { ...exchangeBox(vhost, exchange.name, exchange), id: "here", href: null, kind: "centre exchange" };
  const left = before.map(({ from: id }) => exchangeBox(vhost, id.slice("exchange/".length)));
  draw(area, `Bindings of ${shownName(exchange.name)}`, [...(left.length ? [left] : []), [here], ...(boxes.length ? [boxes] : [])], [...before, ...arrows]);
  const more = to.filtered_count + from.filtered_count - Math.min(to.items.length, DRAWN) - after.length;
  if (more) area.append(h("p", { class: "soft" }, `and ${number(more)} more in the tables below`));
}
