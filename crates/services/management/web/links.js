// The page of shovels and federation, and the links of one federated queue or exchange.

import { ask, get, path } from "./api.js";
import { box, danger, duration, h, number, pager, pairs, plural, rate, table, tag, tell } from "./dom.js";
import { shovelForm, upstreamForm } from "./link-forms.js";
import { mayManage } from "./permitted.js";
import { describe, exchangeLabel, exchangeLink, heading, linkTo, remember } from "./route.js";
import { may, scoped, selectedVhost } from "./session.js";

/** @typedef {Record<string, any>} Link a row of /api/shovels or /api/federation-links */

const PAGE_SIZE = 50;
const TAG_KINDS = { running: "good", blocked: "warn", stopped: "warn", failed: "bad" };
/** A rate over a shorter time would jump whenever an action refreshes the page. */
const RATE_INTERVAL_MIN_MS = 1000;

/**
 * @param {string[]} _names
 * @param {URLSearchParams} query
 * @param {() => void} refresh
 * @returns {import("./route.js").View}
 */
export function view(_names, query, refresh) {
  const shovels = linkList(shovelColumns(refresh), "No shovels. A shovel moves messages from a queue or exchange to another, on any broker.", refresh);
  const federation = linkList(federationColumns(refresh), "No federation links. A policy with a federation key links queues or exchanges to their upstreams.", refresh);
  const upstreams = table(upstreamColumns(refresh), { cards: true, empty: "No upstreams. An upstream is a broker that federated queues and exchanges receive from." });
  const search = h("input", { type: "search", placeholder: "Search ( / )", value: query.get("name") ?? "", "aria-label": "Search links", oninput: () => {
    remember({ name: search.value });
    tell(update);
  } });
  const mayChange = mayManage();
  const node = h("div", { class: "links" },
    h("div", { class: "head" }, heading("Links", selectedVhost()), h("span", { class: "grow" }), search),
    box("Shovels", shovels.node), mayChange ? shovelForm(refresh) : null, box("Federation links", federation.node),
    mayChange ? [box("Federation upstreams", h("div", { class: "box flush" }, upstreams.node)), upstreamForm(refresh)] : null);
  async function update() {
    const filter = { name: search.value };
    const [defined] = await Promise.all([
      mayChange ? get(scoped("parameters/federation-upstream")) : [],
      shovels.update(scoped("shovels"), filter), federation.update(scoped("federation-links"), filter),
    ]);
    upstreams.show(defined);
  }
  return { node, update };
}

/**
 * The federation links of one object. The box is hidden while there are none.
 * @param {"queue" | "exchange"} type
 * @param {string} vhost
 * @param {string} name
 * @param {() => void} refresh
 * @returns {{ node: HTMLElement, update: (object: { policy?: string }) => Promise<void> }}
 */
export function federationBox(type, vhost, name, refresh) {
  const list = linkList(federationColumns(refresh).slice(1), "", refresh);
  const node = box("Federation links", list.node);
  node.classList.add("links");
  node.hidden = true;
  async function update({ policy }) {
    const filter = { name: `^${name.replace(/[$()*+.?[\\\]^{|}]/g, "\\$&")}$`, use_regex: true };
    const nLinks = policy && may("monitoring") ? await list.update(path("federation-links", vhost), filter, (link) => link[type] === name) : 0;
    node.hidden = nLinks === 0;
  }
  return { node, update };
}

/**
 * A paginated table of links. Each row gets a `rate`, from its counter in successive responses.
 * @param {object[]} columns
 * @param {string} empty
 * @param {() => void} refresh
 * @returns {{ node: HTMLElement, update: (resource: string, filter: object, keep?: (link: Link) => boolean) => Promise<number> }}
 */
function linkList(columns, empty, refresh) {
  const list = table(columns, { cards: true, empty });
  const pages = pager(PAGE_SIZE, refresh);
  let samples = new Map();
  let latest = 0;
  async function update(resource, filter, keep = () => true) {
    const mine = latest += 1;
    const { items, total_count: total } = await pages.fetch((page) => get(`${resource}?${page}&sort=vhost&${new URLSearchParams(filter)}`));
    const links = items.filter(keep);
    // A slow response must not replace that of a later search.
    if (mine !== latest) return links.length;
    const key = (link) => JSON.stringify([link.vhost, link.name, link.id, link.node]);
    samples = new Map(links.map((link) => [key(link), sample(link.forwarded, samples.get(key(link)))]));
    list.show(links.map((link) => ({ ...link, rate: samples.get(key(link)).rate })), total ? "No matches." : empty);
    return links.length;
  }
  return { node: h("div", { class: "box flush" }, list.node, pages.node), update };
}

/**
 * @typedef {{ count: number, at: number, rate?: number }} Sample
 * @param {number} count
 * @param {Sample} [previous]
 * @returns {Sample}
 */
function sample(count, previous) {
  const at = performance.now();
  if (!previous || count < previous.count) return { count, at };
  if (at - previous.at < RATE_INTERVAL_MIN_MS) return previous;
  return { count, at, rate: 1000 * (count - previous.count) / (at - previous.at) };
}

const detail = (...children) => h("div", { class: "detail" }, ...children);
const address = (uri) => (uri ? detail(h("span", { class: "mono" }, uri)) : null);

/** The columns that both kinds of link have. */
const STATUS_COLUMNS = [
  { title: "State", cell: stateCell },
  { title: "Node", nodes: true, cell: (link) => link.node },
  { title: "Forwarded", number: true, cell: (link) => [number(link.forwarded), counters(link).map((text) => detail(text))] },
  { title: "Rate /s", number: true, cell: (link) => (link.rate === undefined ? "–" : rate(link.rate)) },
];

/**
 * @param {Link} link
 * @returns {(Node | null)[]}
 */
function stateCell({ leveret_state: state, leveret_since: since, reason, error }) {
  const age = h("span", { class: "soft" }, duration(Math.max(0, Date.now() - since)));
  return [tag(state, TAG_KINDS[state]), age, reason || error ? h("div", { class: "detail reason" }, reason ?? error) : null];
}

/**
 * @param {Link} link
 * @returns {string[]} the counters that are not zero
 */
function counters({ pending, refused, failures, remaining }) {
  return [
    pending > 0 && `${number(pending)} pending`, refused > 0 && `${number(refused)} refused`,
    failures > 0 && plural(failures, "failure"), typeof remaining === "number" && `${number(remaining)} remaining`,
  ].filter(Boolean);
}

/**
 * @param {() => void} refresh
 * @returns {object[]}
 */
function shovelColumns(refresh) {
  const actions = (link) => (link.type === "dynamic" && mayManage(link.vhost) ? [
    runButton(link, "shovel", link.name, `shovels/vhost/${path(link.vhost, link.name)}`, refresh),
    deleteButton("shovel", link, "Messages that it has not moved stay at the source.", refresh),
  ] : "");
  return [
    { title: "Name", cell: (link) => [link.name, detail(link.vhost ?? "static")] },
    { title: "Source", cell: (link) => shovelEnd(link, "src") }, { title: "Destination", cell: (link) => shovelEnd(link, "dest") },
    ...STATUS_COLUMNS, { title: "", cell: actions },
  ];
}

/**
 * @param {Link} link
 * @param {"src" | "dest"} end
 * @returns {(Node | string | null)[]}
 */
function shovelEnd(link, end) {
  const [queue, exchange, key, node, uri] = ["queue", "exchange", "exchange_key", "address", "uri"].map((field) => link[`${end}_${field}`]);
  if (node !== undefined) return [`address ${node}`, address(uri)];
  if (queue !== undefined) return [`queue ${queue}`, address(uri)];
  return [exchange === undefined ? null : `exchange ${exchangeLabel(exchange)}`, key ? detail(`routing key ${key}`) : null, address(uri)];
}

/**
 * @param {() => void} refresh
 * @returns {object[]}
 */
function federationColumns(refresh) {
  const object = ({ vhost, queue, exchange }) => (queue === undefined ? exchangeLink(vhost, exchange) : linkTo(queue, "queues", vhost, queue));
  const actions = (link) => (mayManage(link.vhost)
    ? runButton(link, "federation-upstream", link.upstream, `federation-links/vhost/${path(link.vhost, link.id, link.node)}`, refresh) : "");
  return [
    { title: "Name", cell: (link) => [object(link), detail(`${link.type} in ${link.vhost}`)] },
    { title: "Upstream", cell: (link) => [link.upstream, detail(`${link.type} ${link[`upstream_${link.type}`]}`), address(link.uri)] },
    ...STATUS_COLUMNS, { title: "", cell: actions },
  ];
}

/**
 * @param {() => void} refresh
 * @returns {object[]}
 */
function upstreamColumns(refresh) {
  return [
    { title: "Name", cell: ({ name, vhost }) => [name, detail(vhost)] },
    { title: "URI", cell: ({ value }) => [value.uri].flat().map((uri) => h("div", { class: "mono" }, withoutPasswords(`${uri}`))) },
    { title: "Settings", cell: ({ value }) => pairs(Object.fromEntries(Object.entries(value).filter(([key]) => key !== "uri")), "defaults") },
    { title: "", cell: (upstream) => deleteButton("federation-upstream", upstream, "Its links stop, and messages that wait at the upstream for federated exchanges may be deleted.", refresh) },
  ];
}

/**
 * @param {string} uri
 * @returns {string} the URI with the passwords of the user and of a TLS key masked, or only its scheme if it is malformed
 */
function withoutPasswords(uri) {
  const masked = uri.replace(/^([^/]*\/\/[^:]*):.*@/s, "$1:***@").replace(/(password(=|%3D))[^&]*/gi, "$1***");
  const isWellFormed = /^\w+:\/\/([^@/?]*@)?(\[[\da-f:.]+\]|[\p{L}\w.~-]*)(:[0-5]?\d{1,4}|:6[0-5]\d{3})?(\/[^/?#]*)?(\?[^:#]*)?$/iu.test(masked);
  // The first replacement cannot tell the end of a login from an "@" in the password of a key.
  return isWellFormed && !/password=.*@/is.test(uri) ? masked : `${uri.match(/^\w+:\/\//)?.[0] ?? ""}***`;
}

/**
 * @param {Link} link
 * @param {string} component
 * @param {string} name of the parameter that defines the link
 * @param {string} resource the link's path in the API
 * @param {() => void} refresh
 * @returns {HTMLElement | null} Restart, or Start if the link is stopped for lack of an owner
 */
function runButton(link, component, name, resource, refresh) {
  const button = (text, work) => h("button", { type: "button", onclick: () => tell(work).then(refresh) }, text);
  if (link.leveret_state !== "stopped") {
    return link.node ? button("Restart", async () => { await ask("DELETE", `${resource}/restart`); return "Restarting the link."; }) : null;
  }
  if (!(link.reason ?? link.error).includes(`start_${component.replace("-", "_")}`)) return null;
  const full = describe(component.replace("-", " "), name, link.vhost);
  return button("Start", async () => {
    if (!confirm(`Start ${full}? It will run with your permissions. Make sure that it does not also run on another broker.`)) return undefined;
    const parameter = path("parameters", component, link.vhost, name);
    await ask("PUT", parameter, { value: (await get(parameter)).value });
    return `Started ${full}.`;
  });
}

/**
 * @param {string} component
 * @param {{ vhost: string, name: string }} parameter
 * @param {string} effect
 * @param {() => void} refresh
 * @returns {HTMLElement}
 */
function deleteButton(component, { vhost, name }, effect, refresh) {
  const full = describe(component.replace("-", " "), name, vhost);
  // Only the route of shovels refuses to delete a protected one.
  const resource = component === "shovel" ? path("shovels", "vhost", vhost, name) : path("parameters", component, vhost, name);
  return danger("Delete", `Delete ${full}? ${effect}`, async () => {
    await ask("DELETE", resource).catch((error) => { throw error.status === 405 ? new Error(`The ${full} is protected. Use leveret ctl delete_shovel --force.`) : error; });
    refresh();
    return `Deleted ${full}.`;
  });
}
