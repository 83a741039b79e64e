// Where a message would go, and which bindings it nearly matches. Nothing is published.

import { get, path } from "./api.js";
import { fold, form, h, number, pairs, plural, table, tag } from "./dom.js";
import { exchangeLink, linkTo } from "./route.js";

/**
 * @param {string} vhost
 * @param {string} exchange
 * @param {URLSearchParams} query with `routing_key` and optional `headers`, the test runs at once
 * @returns {HTMLElement}
 */
export function routeTest(vhost, exchange, query) {
  const result = h("div", { role: "status" });
  const fields = form([
    { name: "key", label: "Key to test", value: query.get("routing_key") ?? "" },
    { name: "fields", label: "Header fields to test (JSON)", json: '{"format": "pdf", "CC": ["audit"]}', value: query.get("headers") ?? "", wide: true },
  ], "Test route", async ({ key, fields: headers }) => {
    result.replaceChildren();
    const test = await get(`leveret/exchanges/${path(vhost, exchange)}/route?${new URLSearchParams({ routing_key: key, headers: JSON.stringify(headers) })}`);
    result.append(outcome(vhost, test), ...test.exchanges.map((hop) => passage(vhost, hop)), h("p", { class: "soft" }, rest(test.exchange_count - test.exchanges.length, "exchange")));
  });
  const node = fold("Test a route", fields, result);
  node.open = query.has("routing_key");
  // A form that is not yet in the page cannot be submitted.
  if (node.open) queueMicrotask(() => fields.requestSubmit());
  return node;
}

const rest = (count, noun) => (count > 0 ? `and ${plural(count, `further ${noun}`)}` : "");

function outcome(vhost, { queues, queue_count: count }) {
  if (count === 0) return h("p", {}, tag("unroutable", "bad"), " The message would reach no queue.");
  const links = queues.map((name, index) => [index ? ", " : "", linkTo(name, "queues", vhost, name)]);
  return h("p", {}, tag("routed", "good"), ` The message would reach ${plural(count, "queue")}: `, links, " ", rest(count - queues.length, "queue"));
}

function passage(vhost, hop) {
  const bindings = table([
    { title: "To", cell: ({ destination: name, destination_type: type }) => [type === "queue" ? linkTo(name, "queues", vhost, name) : exchangeLink(vhost, name), h("div", { class: "soft" }, type)] },
    { title: "Binding", cell: (binding) => [h("div", { class: "mono" }, binding.routing_key), pairs(binding.arguments, null)] },
    { title: "Result", cell: ({ explanation }) => (explanation ? [tag("near miss", "warn"), " ", explanation] : tag("match", "good")) },
  ], { empty: "No binding matches or comes close.", cards: true });
  bindings.show([...hop.matches, ...hop.near_misses]);
  const notes = [...hop.notes, ...(hop.compared_count < hop.binding_count ? [`Only ${plural(hop.compared_count, "binding")} were compared.`] : [])];
  return h("div", {},
    h("p", {}, exchangeLink(vhost, hop.name), " ", tag(hop.type), ` ${number(hop.match_count)} of ${plural(hop.binding_count, "binding")} matched`,
      hop.alternate === null ? "." : [", so its alternate exchange ", exchangeLink(vhost, hop.alternate), " is next."]),
    notes.map((note) => h("div", { class: "cause" }, note)), h("div", { class: "box flush" }, bindings.node));
}
