// The MQTT page of one virtual host: its clients and sessions, its retained messages, and a live view.

import { get, path } from "./api.js";
import { bytes, h, number, pager, stat, table, tell } from "./dom.js";
import { payloadView } from "./message.js";
import { clientState, expiry, subscriptionLines, willSummary } from "./mqtt-client.js";
import { retainedTree } from "./mqtt-retained.js";
import { mayEver } from "./permitted.js";
import { heading, href, linkTo, remember } from "./route.js";
import { defaultVhost, may, selectedVhost, session } from "./session.js";
import { tailPanel } from "./tail.js";

const PAGE_SIZE = 50;
const TABS = [["", "Clients"], ["retained", "Retained messages"], ["live", "Live view"]];

/** @returns {string[]} the virtual hosts that use MQTT, without those that the user may only monitor */
const usedVhosts = () => session.mqtt.vhosts.map(({ vhost }) => vhost).filter((vhost) => may("administrator") || mayEver("read", vhost));

/** @returns {string} the selected virtual host, or else one that uses MQTT */
function chooseVhost() {
  const used = usedVhosts();
  return selectedVhost() ?? (used.includes(defaultVhost()) ? defaultVhost() : used[0] ?? defaultVhost());
}

/**
 * @param {string[]} _names
 * @param {URLSearchParams} query
 * @returns {import("./route.js").View}
 */
export function view(_names, query) {
  const vhost = chooseVhost();
  const tab = TABS.some(([name]) => name === query.get("tab")) ? query.get("tab") : "";
  const address = (values) => `#/mqtt?${new URLSearchParams(values)}`;
  const stats = h("div", { class: "stats" });
  const others = h("span", { class: "line soft" });
  const clients = tab === "" ? clientList(vhost, query) : null;
  const panel = clients ?? (tab === "retained" ? retainedTree(vhost, query) : liveView(vhost, query));
  const tabs = TABS.map(([name, title]) => h("a", { href: name ? address({ tab: name }) : "#/mqtt", "aria-current": name === tab && "page" }, title));
  const node = h("div", {},
    h("div", { class: "head" }, heading("MQTT", vhost), h("span", { class: "grow" }), others), stats,
    h("div", { class: "tabs" }, tabs), panel.node);
  async function update() {
    const [shown, counted] = await Promise.all([panel.update(), clients ? null : get(`leveret/mqtt/${path(vhost)}/clients?page_size=1`)]);
    const counts = counted ?? shown;
    const totals = session.mqtt.vhosts.find((it) => it.vhost === vhost) ?? { retained: 0, retained_bytes: 0, wills: 0 };
    stats.replaceChildren(
      stat("Connected", number(counts.connected), { href: address({ state: "connected" }) }),
      stat("Offline sessions", number(counts.offline), { href: address({ state: "offline" }) }),
      stat("Waiting messages", number(counts.messages_ready), { href: address({ sort: "messages_ready" }) }),
      stat("Wills", number(totals.wills)),
      stat("Retained", number(totals.retained), { unit: bytes(totals.retained_bytes), href: address({ tab: "retained" }) }));
    const more = selectedVhost() === null ? usedVhosts().filter((name) => name !== vhost).slice(0, 10) : [];
    others.replaceChildren(more.length ? "Also in" : "", ...more.map((name) => h("a", { class: "link", href: href("mqtt", name) }, name)));
  }
  return { node, update };
}

/**
 * @param {string} vhost
 * @param {URLSearchParams} query
 * @returns {{ node: HTMLElement, update: () => Promise<Record<string, any>> }} `update` returns the page of the API
 */
function clientList(vhost, query) {
  const state = { search: query.get("search") ?? "", state: query.get("state") ?? "", sort: query.get("sort") ?? "" };
  const list = table([
    { title: "Client ID", sort: "client_id", cell: (c) => linkTo(c.client_id, "mqtt", vhost, c.client_id) },
    { title: "State", cell: clientState },
    { title: "User", minor: true, cell: (c) => c.connection?.user },
    { title: "Node", minor: true, nodes: true, cell: (c) => c.connection?.node },
    { title: "Subscriptions", minor: true, cell: (c) => subscriptionLines(c, 3) },
    { title: "Waiting", sort: "messages_ready", number: true, cell: (c) => number(c.messages_ready) || "–" },
    { title: "Will", minor: true, cell: (c) => c.will && willSummary(c.will) },
    { title: "Session ends", minor: true, cell: expiry },
  ], { onsort: ({ sort }) => change({ sort: sort === "client_id" ? "" : sort }) });
  const pages = pager(PAGE_SIZE, () => tell(update));
  let waiting;
  const search = h("input", { type: "search", placeholder: "Search client IDs ( / )", value: state.search, "aria-label": "Search client IDs", oninput: () => {
    clearTimeout(waiting);
    waiting = setTimeout(() => node.isConnected && change({ search: search.value }), 250);
  } });
  const states = [["", "All clients"], ["connected", "Connected"], ["offline", "Offline"]];
  const select = h("select", { "aria-label": "State", onchange: () => change({ state: select.value }) },
    states.map(([value, text]) => h("option", { value, selected: value === state.state }, text)));
  const node = h("div", {}, h("div", { class: "head" }, search, select), h("div", { class: "box flush" }, list.node, pages.node));
  let latest = 0;

  /** @param {Record<string, string>} values */
  function change(values) {
    remember(Object.assign(state, values));
    pages.rewind();
    tell(update);
  }

  async function update() {
    const mine = latest += 1;
    const page = await pages.fetch((paging) => get(`leveret/mqtt/${path(vhost)}/clients?${paging}&${new URLSearchParams(state)}`));
    // A slow response must not replace that of a later search.
    if (mine === latest) {
      list.show(page.items, page.connected + page.offline ? "No matches." : "No MQTT client is connected, and no session is stored.");
      list.sorted(state.sort || "client_id", state.sort !== "");
    }
    return page;
  }
  return { node, update };
}

/**
 * @param {string} vhost
 * @param {URLSearchParams} query
 * @returns {import("./route.js").View}
 */
function liveView(vhost, query) {
  const filter = h("input", { class: "mono", value: query.get("filter") ?? "#", "aria-label": "Topic filter", spellcheck: "false" });
  const node = tailPanel(vhost, {
    title: "Messages as they are published", keyTitle: "Topic", input: filter, details: payloadView,
    resource: () => {
      remember({ filter: filter.value });
      return `leveret/mqtt/${path(vhost)}/tail?${new URLSearchParams({ filter: filter.value })}`;
    },
  });
  node.open = true;
  return { node, update: async () => {} };
}
