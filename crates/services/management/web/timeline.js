// Past events with their authors, beside the figures of the same time.

import { get } from "./api.js";
import { around, lengths, rates, resources } from "./chart.js";
import { box, h, number, rate, table, tag } from "./dom.js";
import { dateTime } from "./message.js";
import { parameters } from "./past.js";
import { heading, linkTo, remember } from "./route.js";
import { may, selectedVhost } from "./session.js";

const AGES = [[3600, "Last hour"], [28800, "Last 8 hours"], [86400, "Last day"], [604800, "Last week"], [2678400, "Last month"]];
const AGE_DEFAULT = 86400;
const KINDS = [
  ["", "All events"], ["alarm", "Alarms"], ["node,cluster", "Nodes and partitions"], ["queue.promoted,queue.moved,queue.down,queue.up,queue.lost,queue.in_sync", "Failovers and replicas"],
  ["queue.deleted,queue.purged,messages,exchange,binding,vhost.deleted", "Deletions and purges"], ["policy,operator_policy,parameter", "Policies and parameters"],
  ["queue.paused,queue.resumed", "Pauses"], ["stream", "Offsets and truncations"], ["queue.updated,exchange.updated", "Changed arguments"], ["user,permission,topic_permission,vhost", "Users and virtual hosts"],
];
const PAGE_ENTRIES = 200;
const RECENT_ENTRIES = 5;

const dayAndTime = (time) => new Date(time).toLocaleString("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit", second: "2-digit" });

/** @returns {Array<string | Node>} the objects of an entry, with links to queues and policies that may still exist */
function objects({ event, vhost, names, count }) {
  const section = /^(queue\.(?!deleted)|messages\.)/.test(event) ? "queues" : event === "policy.set" && "policies";
  const shown = names.map((name) => (section ? linkTo(name, section, vhost, name) : h("b", {}, name)));
  return [count > 1 ? `${number(count)} times: ` : "", ...shown.flatMap((name, n) => (n ? [", ", name] : [name])), count > names.length && names.length > 1 ? ", …" : ""];
}

function eventTable(empty) {
  const events = table([
    { title: "Time", cell: (e) => h("a", { href: around(e.timestamp), title: "Show the time around this event" }, dateTime(e.timestamp)) },
    { title: "Event", cell: (e) => tag(e.event, e.warning ? "bad" : "") },
    { title: "What", cell: (e) => [e.event.startsWith("alarm.") ? "" : objects(e), " ", h("span", { class: "soft" }, e.detail)] },
    { title: "By", cell: (e) => (e.user === "rmq-cli" ? "local command line" : e.user ?? "") },
    { title: "Virtual host", cell: (e) => e.vhost ?? "" },
  ], { empty, cards: true });
  events.node.classList.add("events");
  return events;
}

/** @returns {import("./route.js").View} the overview's panel: the latest warnings and the latest other events */
export function recentEvents() {
  const events = eventTable("Nothing has happened in the last day.");
  const node = h("section", { class: "box" },
    h("h2", {}, "Recent events ", h("a", { class: "link", href: "#/timeline" }, "Show all")), h("div", { class: "box flush" }, events.node));
  async function update() {
    const latest = (warnings) => get(`leveret/timeline?${parameters({ age: AGE_DEFAULT, vhost: selectedVhost(), limit: RECENT_ENTRIES, warnings })}`);
    const [warnings, all] = await Promise.all([latest(true), latest(false)]);
    const distinct = new Map([...warnings.entries.slice(0, RECENT_ENTRIES - 2), ...all.entries].map((entry) => [entry.id, entry]));
    events.show([...distinct.values()].slice(0, RECENT_ENTRIES).sort((a, b) => b.timestamp - a.timestamp));
  }
  return { node, update };
}

/**
 * @param {URLSearchParams} query
 * @param {() => void} refresh
 * @returns {{ nodes: HTMLElement[], range: () => object, values: () => object }} the filters, which are kept in the address
 */
function filters(query, refresh) {
  const fixed = { since: Number(query.get("since")), until: Number(query.get("until")) };
  const select = (label, options, value) => h("select", { "aria-label": label, onchange: changed },
    options.map(([option, text]) => h("option", { value: option, selected: String(option) === value }, text)));
  const isFixed = fixed.since > 0 && fixed.until > fixed.since;
  const ages = isFixed ? [["", `${dayAndTime(fixed.since)} to ${dayAndTime(fixed.until)}`], ...AGES] : AGES;
  const age = select("Time range", ages, isFixed ? "" : query.get("age") ?? String(AGE_DEFAULT));
  const kind = select("Kind of event", KINDS, query.get("event") ?? "");
  const search = h("input", { type: "search", placeholder: "Queue, node or user", "aria-label": "Search events", value: query.get("search") ?? "", oninput: changed });
  const warnings = h("input", { type: "checkbox", checked: query.has("warnings"), onchange: changed });
  const range = () => (age.value ? { age: age.value } : fixed);
  const values = () => ({ event: kind.value, search: search.value, warnings: warnings.checked });
  function changed() {
    remember({ since: null, until: null, age: null, ...range(), ...values() });
    refresh();
  }
  return { nodes: [age, kind, search, h("label", { class: "check" }, warnings, "Warnings only")], range, values };
}

/** @returns {import("./route.js").View} */
export function view(_names, query, refresh) {
  const vhost = selectedVhost();
  const chosen = filters(query, refresh);
  const events = eventTable("No events match.");
  const more = h("p", { class: "soft" });
  const options = { isStored: true };
  const traffic = [lengths(options), rates([["publish", "Publish"], ["deliver_get", "Deliver / get"], ["ack", "Consumer ack"]], "Message rates", options)];
  const usage = may("monitoring") && vhost === null ? resources(options) : [];
  const busiest = table([
    { title: "Queue", cell: (q) => linkTo(q.name, "queues", q.vhost, q.name) },
    { title: "Virtual host", minor: true, cell: (q) => q.vhost },
    { title: "Ready", number: true, cell: (q) => number(q.messages_ready) },
    { title: "Unacked", number: true, minor: true, cell: (q) => number(q.messages_unacknowledged) },
    { title: "Incoming /s", number: true, cell: (q) => rate(q.publish) },
    { title: "Deliver /s", number: true, minor: true, cell: (q) => rate(q.deliver_get) },
  ], { empty: "No queue had messages in this range." });
  const node = h("div", {},
    h("div", { class: "head" }, heading("Timeline", vhost), h("span", { class: "grow" }), chosen.nodes),
    h("div", { class: "row" }, traffic.map((chart) => chart.node)),
    box("Events", h("div", { class: "box flush" }, events.node), more),
    box("Peaks of the busiest queues", h("div", { class: "box flush" }, busiest.node)),
    h("div", { class: "row" }, usage.map((chart) => chart.node)));
  async function update() {
    const range = { ...chosen.range(), vhost };
    const [history, { entries, total }] = await Promise.all([
      get(`leveret/history?${parameters(range)}`), get(`leveret/timeline?${parameters({ ...range, ...chosen.values(), limit: PAGE_ENTRIES })}`),
    ]);
    // The filters may have changed meanwhile.
    if (JSON.stringify(range) !== JSON.stringify({ ...chosen.range(), vhost })) return;
    for (const chart of [...traffic, ...usage]) chart.update({}, { history, events: entries });
    events.show(entries);
    more.hidden = total <= entries.length;
    more.textContent = `These are the latest ${number(entries.length)} of ${number(total)} entries. Filter them, or click a chart, to see older ones.`;
    busiest.show(history.busiest);
  }
  return { node, update };
}
