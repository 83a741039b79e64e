// The way of messages through a virtual host: exchanges, bindings, queues, and how much goes there now. The busiest
// queues come first, so that a broker with a hundred thousand of them is drawn as quickly as one with ten.

import { get, path } from "./api.js";
import { h, number, rate, tell } from "./dom.js";
import { draw } from "./drawing.js";
import { nobodyConsumes } from "./queues.js";

// Queues in one drawing, and exchanges that lead to them.
const QUEUES = 30;
const EXCHANGES = 60;
// Bindings change seldom; rates are asked for each time.
const KEPT_MS = 20000;

const inRate = (queue) => queue.message_stats?.publish_details?.rate ?? 0;

export function view(_names, query) {
  const state = { vhost: query.get("vhost"), name: query.get("name") ?? "" };
  const area = h("div", { class: "bindings box flush" });
  const count = h("span", { class: "soft" });
  const vhosts = h("select", { "aria-label": "Virtual host", onchange: () => { state.vhost = vhosts.value; known.clear(); tell(update); } });
  let waiting;
  const search = h("input", { type: "search", placeholder: "Search queues ( / )", value: state.name, "aria-label": "Search queues", oninput: () => {
    clearTimeout(waiting);
    waiting = setTimeout(() => { state.name = search.value; tell(update); }, 250);
  } });
  const node = h("div", {}, h("div", { class: "head" }, h("h1", {}, "Topology"), count, h("span", { class: "grow" }), vhosts, search), area,
    h("p", { class: "soft" }, "The busiest queues and the exchanges bound to them. The rate on an arrow is the queue's total incoming rate, from all exchanges together."));

  // What leads to a queue or an exchange.
  const known = new Map();
  async function leading(kind, name) {
    const key = `${kind}/${name}`;
    const kept = known.get(key);
    if (kept) return kept.bindings;
    const asked = kind === "queue" ? `queues/${path(state.vhost, name)}/bindings` : `exchanges/${path(state.vhost, name)}/bindings/destination`;
    // What was deleted since it was listed has none.
    const bindings = await get(asked).catch((error) => { if (error.status === 404) return []; throw error; });
    known.set(key, { at: Date.now(), bindings });
    return bindings;
  }

  async function update() {
    for (const [key, { at }] of known) if (Date.now() - at >= KEPT_MS) known.delete(key);
    const all = await get("vhosts?columns=name");
    state.vhost ??= all.find(({ name }) => name === "/")?.name ?? all[0]?.name;
    if (vhosts.length !== all.length) vhosts.replaceChildren(...all.map(({ name }) => h("option", { value: name, selected: name === state.vhost }, name)));
    const asked = new URLSearchParams({ page: 1, page_size: QUEUES, sort: "message_stats.publish_details.rate", sort_reverse: true, columns: "name,type,messages_ready,consumers,message_stats.publish_details.rate" });
    if (state.name) asked.set("name", state.name);
    const { items: shown, total_count: total } = await get(`queues/${path(state.vhost)}?${asked}`);
    count.textContent = shown.length < total ? `${number(shown.length)} of ${number(total)} queues` : "";
    if (shown.length === 0) return area.replaceChildren(h("p", { class: "empty" }, total ? "No matching queues." : "No queues yet."));
    const arrows = (await Promise.all(shown.map(async (queue) => arrowsTo(queue, await leading("queue", queue.name))))).flat();
    const exchanges = await exchangesBefore(arrows);
    const about = new Map((await get(`exchanges/${path(state.vhost)}?columns=name,type,message_stats`)).map((exchange) => [exchange.name, exchange]));
    // Beside the exchange that leads to them, so that few arrows cross.
    const led = new Map(arrows.toReversed().map(({ from, to }) => [to, exchanges.indexOf(from.slice("exchange/".length))]));
    const beside = ({ name }) => led.get(`queue/${name}`) ?? exchanges.length;
    const sorted = [...shown].sort((a, b) => beside(a) - beside(b) || a.name.localeCompare(b.name));
    draw(area, `Topology of ${state.vhost}`, [exchanges.map((name) => exchangeBox(state.vhost, name, about.get(name))), sorted.map((queue) => queueBox(state.vhost, queue))], arrows);
  }

  // The exchanges that lead to what is drawn, and those that lead to them; adds the arrows between exchanges.
  async function exchangesBefore(arrows) {
    const found = [...new Set(arrows.map(({ from }) => from.slice("exchange/".length)))].sort();
    for (const name of found) {
      if (!name || found.length >= EXCHANGES) continue;
      const leads = grouped(await leading("exchange", name), `exchange/${name}`, passed(arrows, `exchange/${name}`));
      arrows.push(...leads);
      for (const { from } of leads) if (!found.includes(from.slice("exchange/".length))) found.push(from.slice("exchange/".length));
    }
    return found;
  }
  return { node, update };
}

// One arrow from each exchange, whatever the number of its keys.
export function grouped(bindings, to, messages) {
  return [...Map.groupBy(bindings, ({ source }) => source)].map(([source, group]) => {
    const keys = group.map(({ routing_key: key }) => key);
    return { from: `exchange/${source}`, to, text: keys.length > 1 ? `${keys.length} keys` : keys[0], names: keys.slice(0, 20).join("\n"), rate: messages };
  });
}

// What an exchange passes on, as far as its queues tell: each gets all of it or a part.
export const passed = (arrows, exchange) => Math.max(0, ...arrows.filter(({ from }) => from === exchange).map((arrow) => arrow.rate ?? 0));

// The default exchange leads to every queue: it is drawn where nothing else does and something comes.
function arrowsTo(queue, bindings) {
  const named = bindings.filter(({ source }) => source);
  if (named.length === 0) return inRate(queue) > 0 ? [{ from: "exchange/", to: `queue/${queue.name}`, text: "", rate: inRate(queue) }] : [];
  return grouped(named, `queue/${queue.name}`, inRate(queue));
}

export const exchangeBox = (vhost, name, { type = "exchange", message_stats: stats } = {}) => ({
  id: `exchange/${name}`, name: name || "(default)", note: `${type}${stats ? ` · ${rate(stats.publish_in_details?.rate)}/s published` : ""}`, href: `#/exchange/${path(vhost, name || "amq.default")}`, kind: "exchange",
});

export function queueBox(vhost, queue) {
  const stuck = nobodyConsumes(queue);
  const consumers = queue.consumers === 1 ? "1 consumer" : `${number(queue.consumers)} consumers`;
  const note = queue.messages_ready === undefined ? "" : `${number(queue.messages_ready)} ready · ${stuck ? "no consumers" : consumers}`;
  return { id: `queue/${queue.name}`, name: queue.name, note, href: `#/queue/${path(vhost, queue.name)}`, kind: stuck ? "stuck" : "" };
}
