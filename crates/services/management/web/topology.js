// The way of messages through a virtual host: exchanges, bindings, queues, and how much goes there now. The busiest
// queues come first, so that a broker with a hundred thousand of them is drawn as quickly as one with ten.

import { get, path } from "./api.js";
import { drawDeadLetterRoutes, ROUTE_COLUMNS } from "./dead-letters.js";
import { box, h, number, plural, rate, tell } from "./dom.js";
import { draw } from "./drawing.js";
import { nobodyConsumes } from "./queues.js";
import { exchangeLabel, heading, href, remember } from "./route.js";
import { defaultVhost, foldedQueues, selectedVhost, session, withoutMqtt } from "./session.js";

// Queues in one drawing, and exchanges that lead to them.
const QUEUES = 30;
const EXCHANGES = 60;
// Bindings change seldom; rates are asked for each time.
const KEPT_MS = 20000;

const COLUMNS = "name,type,messages_ready,consumers,message_stats.publish_details.rate";

const inRate = (queue) => queue.message_stats?.publish_details?.rate ?? 0;

export function view(_names, query) {
  const state = { vhost: defaultVhost(), name: query.get("name") ?? "" };
  const area = h("div", { class: "bindings box flush" });
  const count = h("span", { class: "soft" });
  const deadLetters = h("div", { class: "bindings" });
  let latest = 0;
  let waiting;
  const search = h("input", { type: "search", placeholder: "Search queues ( / )", value: state.name, "aria-label": "Search queues", oninput: () => {
    clearTimeout(waiting);
    state.name = search.value;
    remember({ name: state.name });
    waiting = setTimeout(() => node.isConnected && tell(update), 250);
  } });
  let title = heading("Topology", state.vhost);
  let isSettled = selectedVhost() !== null;
  const node = h("div", {}, h("div", { class: "head" }, title, count, h("span", { class: "grow" }), search), area,
    h("p", { class: "soft" }, "The busiest queues and the exchanges bound to them. A queue that is bound to one exchange has its total incoming rate on the arrow."),
    box("Dead-letter routes", deadLetters));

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

  // Unless the user has selected a virtual host, one without queues gives way to that of the busiest queue.
  async function chooseVhost() {
    const first = (resource, sort = "") => get(`${resource}?page=1&page_size=1&columns=vhost${sort}`).then(({ items }) => items[0]?.vhost);
    // A monitoring user may have no permissions in the default one.
    const vhost = await first(`queues/${path(state.vhost)}`).catch(() => null) ?? await first("queues", "&sort=message_stats.publish_details.rate&sort_reverse=true");
    if (vhost === undefined) return;
    isSettled = true;
    state.vhost = vhost;
    const named = heading("Topology", vhost);
    title.replaceWith(named);
    title = named;
  }

  async function update() {
    if (!isSettled) await chooseVhost();
    for (const [key, { at }] of known) if (Date.now() - at >= KEPT_MS) known.delete(key);
    const mine = latest += 1;
    const asked = new URLSearchParams({ page: 1, page_size: QUEUES, sort: "message_stats.publish_details.rate", sort_reverse: true, columns: `${COLUMNS},${ROUTE_COLUMNS}` });
    if (state.name) asked.set("name", state.name);
    const { items: shown, total_count: total } = await get(`queues/${path(state.vhost)}?${asked}&${withoutMqtt()}`);
    await drawDeadLetterRoutes(deadLetters, state.vhost, shown.toSorted((a, b) => a.name.localeCompare(b.name)), () => mine === latest);
    if (mine !== latest) return undefined;
    count.textContent = shown.length < total ? `${number(shown.length)} of ${number(total)} queues` : "";
    const fleet = state.name ? [] : sessionBoxes(state.vhost);
    if (shown.length + fleet.length === 0) return area.replaceChildren(h("p", { class: "empty" }, total ? "No matching queues." : "No queues yet."));
    const arrows = (await Promise.all(shown.map(async (queue) => arrowsTo(queue, await leading("queue", queue.name))))).flat();
    arrows.push(...fleet.map(({ id }) => ({ from: `exchange/${session.mqtt.exchange}`, to: id, text: "subscriptions" })));
    const exchanges = await exchangesBefore(arrows);
    const about = new Map((await get(`exchanges/${path(state.vhost)}?columns=name,type,message_stats`)).map((exchange) => [exchange.name, exchange]));
    if (mine !== latest) return undefined;
    // Beside the exchange that leads to them, so that few arrows cross.
    const led = new Map(arrows.toReversed().map(({ from, to }) => [to, exchanges.indexOf(from.slice("exchange/".length))]));
    const beside = ({ name }) => led.get(`queue/${name}`) ?? exchanges.length;
    const sorted = [...shown].sort((a, b) => beside(a) - beside(b) || a.name.localeCompare(b.name));
    draw(area, `Topology of ${state.vhost}`, [exchanges.map((name) => exchangeBox(state.vhost, name, about.get(name))), [...fleet, ...sorted.map((queue) => queueBox(state.vhost, queue))]], arrows);
  }

  // The exchanges that lead to what is drawn, and those that lead to them; adds the arrows between exchanges.
  async function exchangesBefore(arrows) {
    const found = [...new Set(arrows.map(({ from }) => from.slice("exchange/".length)))].sort();
    for (const name of found) {
      if (!name || found.length >= EXCHANGES) continue;
      const leads = grouped(await leading("exchange", name), `exchange/${name}`);
      arrows.push(...leads);
      for (const { from } of leads) if (!found.includes(from.slice("exchange/".length))) found.push(from.slice("exchange/".length));
    }
    return found;
  }
  return { node, update };
}

// One box for the queues of all MQTT sessions, if there are any.
function sessionBoxes(vhost) {
  const { sessions } = foldedQueues(vhost);
  return sessions ? [{ id: "mqtt", name: "MQTT sessions", note: plural(sessions, "queue"), href: href("mqtt", vhost), kind: "" }] : [];
}

// One arrow from each exchange, whatever the number of its keys.
export function grouped(bindings, to, messages) {
  return [...Map.groupBy(bindings, ({ source }) => source)].map(([source, group]) => {
    const keys = group.map(({ routing_key: key }) => key);
    return { from: `exchange/${source}`, to, text: keys.length > 1 ? `${keys.length} keys` : keys[0], names: keys.slice(0, 20).join("\n"), rate: messages };
  });
}

// The queues of these names. Each request holds a few, because a pattern's length is limited.
export async function namedQueues(vhost, names) {
  const batches = Map.groupBy(new Set(names), (_, n) => Math.floor(n / 6)).values();
  const pages = await Promise.all([...batches].map((batch) => {
    const pattern = `^(${batch.map((name) => name.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")).join("|")})$`;
    return get(`queues/${path(vhost)}?${new URLSearchParams({ page: 1, page_size: 500, use_regex: true, name: pattern, columns: COLUMNS })}`);
  }));
  return pages.flatMap(({ items }) => items);
}

// The default exchange leads to every queue: it is drawn where nothing else does and something comes.
function arrowsTo(queue, bindings) {
  const named = bindings.filter(({ source }) => source);
  if (named.length === 0) return inRate(queue) > 0 ? [{ from: "exchange/", to: `queue/${queue.name}`, text: "", rate: inRate(queue) }] : [];
  // The broker does not count how much of the rate comes from each exchange.
  return grouped(named, `queue/${queue.name}`, named.every(({ source }) => source === named[0].source) ? inRate(queue) : undefined);
}

export const exchangeBox = (vhost, name, { type = "exchange", message_stats: stats } = {}) => ({
  id: `exchange/${name}`, name: exchangeLabel(name), note: `${type}${stats ? ` · ${rate(stats.publish_in_details?.rate)}/s published` : ""}`, href: href("exchanges", vhost, name || "amq.default"), kind: "exchange",
});

export function queueBox(vhost, queue) {
  const stuck = nobodyConsumes(queue);
  const consumers = queue.consumers === 1 ? "1 consumer" : `${number(queue.consumers)} consumers`;
  const note = queue.messages_ready === undefined ? "" : `${number(queue.messages_ready)} ready · ${stuck ? "no consumers" : consumers}`;
  return { id: `queue/${queue.name}`, name: queue.name, note, href: href("queues", vhost, queue.name), kind: stuck ? "stuck" : "" };
}
