// Dead-letter routes: from a queue through its dead letter exchange to the queues bound to that.

import { find, get, path } from "./api.js";
import { h, number } from "./dom.js";
import { draw, fits } from "./drawing.js";
import { exchangeBox, namedQueues, queueBox } from "./topology.js";

/** The fields of a queue that decide its route. */
export const ROUTE_COLUMNS = "arguments,effective_policy_definition";

/** Bindings drawn for each dead letter exchange. */
const BINDINGS_DRAWN = 10;

/**
 * Arguments take precedence over the policy.
 * @param {{ type?: string, arguments?: Record<string, any>, effective_policy_definition?: Record<string, any> }} queue
 * @returns {{ exchange: string, key: string | undefined } | null} null if the queue discards its dead letters
 */
export function deadLetterRoute(queue) {
  const setting = (name) => queue.arguments?.[`x-dead-letter-${name}`] ?? queue.effective_policy_definition?.[`dead-letter-${name}`];
  const exchange = setting("exchange");
  return typeof exchange === "string" && queue.type !== "stream" ? { exchange, key: setting("routing-key") } : null;
}

/**
 * @param {string} vhost
 * @param {string} name a dead letter exchange
 * @param {(string | undefined)[]} keys the dead letter routing key of each queue that uses it
 * @returns {Promise<{ box: object, bindings: object[] }>}
 */
async function follow(vhost, name, keys) {
  const resource = path("exchanges", vhost, name);
  if (name === "") {
    const toQueue = (key) => ({ destination: key, destination_type: "queue", routing_key: key });
    const note = keys.includes(undefined) ? "routes by the message's routing key" : "direct";
    return { box: { ...exchangeBox(vhost, name), note }, bindings: [...new Set(keys)].filter((key) => key !== undefined).map(toQueue) };
  }
  const [exchange, page] = await Promise.all([find(`${resource}?columns=type,arguments,policy`), get(`${resource}/bindings/source?page=1&page_size=500`)]);
  const box = exchangeBox(vhost, name, exchange ?? {});
  if (!exchange) return { box: { ...box, href: null, kind: "stuck", note: "does not exist" }, bindings: [] };
  const isExact = exchange.type === "direct" && !keys.includes(undefined) && page.page_count <= 1;
  const bindings = isExact ? page.items.filter((binding) => keys.includes(binding.routing_key)) : page.items;
  const total = isExact ? bindings.length : page.total_count;
  if (total === 0) return { box: { ...box, kind: "stuck", note: "no matching binding" }, bindings };
  if (total > BINDINGS_DRAWN) box.note = `${exchange.type} · ${BINDINGS_DRAWN} of ${number(total)} bindings`;
  return { box, bindings: bindings.slice(0, BINDINGS_DRAWN) };
}

/**
 * Draws the routes of those queues that have one.
 * @param {HTMLElement} area
 * @param {string} vhost
 * @param {object[]} queues with ROUTE_COLUMNS
 * @param {() => boolean} isCurrent false once a newer drawing has been requested
 * @returns {Promise<void>}
 */
export async function drawDeadLetterRoutes(area, vhost, queues, isCurrent) {
  const sources = queues.map((queue) => ({ queue, ...deadLetterRoute(queue) })).filter(({ exchange }) => exchange !== undefined);
  const byExchange = [...Map.groupBy(sources, ({ exchange }) => exchange)];
  const routes = await Promise.all(byExchange.map(([name, users]) => follow(vhost, name, users.map(({ key }) => key))));
  const targetId = (binding) => `to-${binding.destination_type}/${binding.destination}`;
  const targets = new Map(routes.flatMap(({ bindings }) => bindings).map((binding) => [targetId(binding), binding]));
  const found = await namedQueues(vhost, [...targets.values()].filter((binding) => binding.destination_type === "queue").map((binding) => binding.destination));
  if (!isCurrent()) return;
  if (sources.length === 0) {
    area.replaceChildren(h("p", { class: "empty" }, "None of these queues has a dead letter exchange."));
    return;
  }
  const targetBox = ([id, { destination: name, destination_type: type }]) => {
    if (type === "exchange") return { ...exchangeBox(vhost, name), id };
    const queue = found.find((candidate) => candidate.name === name);
    return queue ? { ...queueBox(vhost, queue), id } : { id, name, kind: "stuck", note: "does not exist" };
  };
  const arrows = [
    ...sources.map(({ queue, exchange, key }) => ({ from: `queue/${queue.name}`, to: `exchange/${exchange}`, text: key, kind: "dead" })),
    ...routes.flatMap(({ box, bindings }) => [...Map.groupBy(bindings, targetId)].map(([to, group]) =>
      ({ from: box.id, to, text: group.length > 1 ? `${group.length} keys` : group[0].routing_key, kind: "dead" }))),
  ];
  const columns = [sources.map(({ queue }) => queueBox(vhost, queue)), routes.map(({ box }) => box), [...targets].map(targetBox)];
  const [shown, links] = fits(area, columns.length) ? [columns, arrows] : separateRoutes(columns, arrows);
  draw(area, `Dead-letter routes of ${vhost}`, shown.filter((column) => column.length), links);
}

/**
 * A narrow drawing is a tree, in which arrows to a shared box would run behind other boxes.
 * @param {object[][]} columns sources, exchanges and targets
 * @param {object[]} arrows
 * @returns {[object[][], object[]]} the same with a copy of the exchange and its targets for each source
 */
function separateRoutes([sources, exchanges, targets], arrows) {
  const [columns, links] = [[sources, [], []], []];
  sources.forEach((source, index) => {
    const copy = (boxes, id) => ({ ...boxes.find((box) => box.id === id), id: `${index}/${id}` });
    const first = arrows.find(({ from }) => from === source.id);
    const rest = arrows.filter(({ from }) => from === first.to);
    columns[1].push(copy(exchanges, first.to));
    columns[2].push(...rest.map(({ to }) => copy(targets, to)));
    links.push({ ...first, to: `${index}/${first.to}` }, ...rest.map((arrow) => ({ ...arrow, from: `${index}/${arrow.from}`, to: `${index}/${arrow.to}` })));
  });
  return [columns, links];
}
