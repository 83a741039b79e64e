// The nodes of the cluster and how they are; of one node: memory, disk, descriptors, what its store does.

import { get, path } from "./api.js";
import { resources } from "./chart.js";
import { box, bytes, duration, facts, h, number, table, tag } from "./dom.js";
import { pastOf } from "./past.js";
import { clientLink } from "./queues.js";

function meter(used, limit, over) {
  const bar = h("i", { class: over ? "bad" : null });
  bar.style.width = `${Math.min(100, (100 * used) / (limit || 1))}%`;
  return h("div", { class: "meter" }, bar);
}

// How a node is: what it says of itself, or what the others know of it.
function state(node) {
  // A node that runs an older version sends only the aliases: votes, leads_agreement and copies.
  const { state, role, votes, leads_agreement, voter = votes, raft_leader: leads = leads_agreement } = node.leveret_cluster ?? {};
  const alarms = [node.mem_alarm && tag("memory alarm", "bad"), node.disk_free_alarm && tag("disk alarm", "bad")];
  const cut = (node.partitions ?? []).map((other) => tag(`cannot reach ${other}`, "bad"));
  const kind = { up: "good", draining: "warn", stopped: "warn" }[state] ?? "bad";
  const shown = node.running ? state ?? "up" : state === "up" ? "not responding" : state ?? "down";
  return [tag(shown, node.running ? (state ? kind : "good") : "bad"), role === "witness" && tag(role), leads ? tag("Raft leader") : voter === false && tag("non-voter", "warn"), alarms, cut].flat().filter(Boolean);
}

function linkFact(link) {
  return [`Link to ${link.name}`, `round trip ${number(link.leveret_round_trip_ms)} ms, ${number(link.leveret_lateness_ms)} ms late`];
}

// The memory budget, and the connections that wait for it.
function budgetBoxes(budget) {
  const used = budget.uploads_bytes + budget.messages_bytes + budget.output_bytes;
  const closed = Object.entries(budget.closed_connections).filter(([, count]) => count > 0);
  const named = budget.first_waiting.slice(0, 4);
  const nUnnamed = budget.waiting_connections - named.length;
  return h("div", { class: "row" },
    box("Memory budget", facts([
      ["In use", `${bytes(used)} of ${bytes(budget.limit_bytes)}`], ["Uploads", bytes(budget.uploads_bytes)], ["Messages", bytes(budget.messages_bytes)],
      ["Unread output", bytes(budget.output_bytes)], ["Largest message", bytes(budget.largest_message_bytes)],
      ["Client objects", `${bytes(budget.client_objects_bytes)} of ${bytes(budget.client_objects_limit_bytes)}`],
    ]), meter(used, budget.limit_bytes, budget.waiting_reservations > 0)),
    box("Waiting for memory", facts([
      ["Reservations", number(budget.waiting_reservations)], ["Connections", number(budget.waiting_connections)],
      ...closed.map(([reason, count]) => [`Closed: ${reason.replaceAll("_", " ")}`, number(count)]),
    ]), named.map((c) => h("div", {}, clientLink(c.name, c.user_provided_name))),
    nUnnamed > 0 ? h("div", { class: "soft" }, `and ${number(nUnnamed)} more`) : ""));
}

// Each node's memory and free disk space beside their limits.
export function resourceTable() {
  const below = (text) => h("div", { class: "soft" }, text);
  return table([
    { title: "Node", cell: (n) => [h("a", { href: `#/nodes/${path(n.name)}` }, n.name), h("div", {}, state(n))] },
    { title: "Memory", number: true, cell: (n) => (n.running ? [`${bytes(n.mem_used)} of ${bytes(n.mem_limit)}`, meter(n.mem_used, n.mem_limit, n.mem_alarm)] : "") },
    { title: "Disk free", number: true, cell: (n) => (n.running ? [bytes(n.disk_free), below(`alarm below ${bytes(n.disk_free_limit)}`)] : "") },
  ]);
}

export function list() {
  const count = h("span", { class: "soft" });
  const nodes = table([
    { title: "Name", cell: (n) => h("a", { href: `#/nodes/${path(n.name)}` }, n.name) },
    { title: "State", cell: state },
    { title: "Queue leaders", number: true, nodes: true, cell: (n) => number(n.leveret_cluster?.queues_led) },
    { title: "Replicas", number: true, nodes: true, cell: (n) => number(n.leveret_cluster?.replicas ?? n.leveret_cluster?.copies) },
    { title: "Sockets", number: true, cell: (n) => number(n.sockets_used) },
    { title: "Memory", number: true, cell: (n) => (n.running ? bytes(n.mem_used) : "") },
    { title: "Disk free", number: true, cell: (n) => (n.running ? bytes(n.disk_free) : "") },
    { title: "Uptime", number: true, cell: (n) => (n.running ? duration(n.uptime) : "") },
  ], { cards: true });
  const node = h("div", {}, h("div", { class: "head" }, h("h1", {}, "Nodes"), count), h("div", { class: "box flush" }, nodes.node));
  async function update() {
    const all = await get("nodes");
    const running = all.filter((one) => one.running).length;
    count.textContent = all.length === 1 ? "" : `${running} of ${all.length} running`;
    nodes.show(all);
  }
  return { node, update };
}

export function one([wanted]) {
  const name = h("h1", {}, wanted);
  const how = h("span");
  const areas = [h("div"), h("div"), h("div"), h("div")];
  const titles = ["Memory", "Disk", "Process", "Message store"];
  const rows = h("div", {}, h("div", { class: "row" }, areas.slice(0, 2).map((area, n) => box(titles[n], area))), h("div", { class: "row" }, areas.slice(2).map((area, n) => box(titles[n + 2], area))));
  const place = h("div");
  const budget = h("div");
  const charts = resources();
  const node = h("div", {}, h("div", { class: "head" }, h("a", { class: "link", href: "#/nodes" }, "Nodes"), name, how), place, rows, budget,
    h("div", { class: "row" }, charts.map((chart) => chart.node)));
  async function update() {
    const [one, past] = await Promise.all([get(`nodes/${path(wanted)}`), pastOf({ node: wanted })]);
    for (const chart of charts) chart.update({}, past);
    how.replaceChildren(...state(one));
    const cluster = one.leveret_cluster;
    place.replaceChildren(cluster ? box("Cluster membership", facts([
      ["Node number", number(cluster.number)], ["Cluster address", cluster.address], ["Role", cluster.role], ["Raft voter", (cluster.voter ?? cluster.votes) ? "yes" : "no"],
      ["Queue leaders", number(cluster.queues_led)], ["Queue replicas", number(cluster.replicas ?? cluster.copies)],
      ...(one.cluster_links ?? []).filter((link) => "leveret_round_trip_ms" in link).map(linkFact),
    ]), one.running ? "" : h("p", { class: "soft" }, "This node is not responding. Queues with an in-sync follower can fail over; queues whose only replica is on this node are unavailable until it returns.")) : "");
    budget.replaceChildren(one.leveret_memory_budget ? budgetBoxes(one.leveret_memory_budget) : "");
    rows.hidden = !one.running;
    if (!one.running) return;
    areas[0].replaceChildren(facts([["Used", bytes(one.mem_used)], ["High watermark", bytes(one.mem_limit)]]), meter(one.mem_used, one.mem_limit, one.mem_alarm));
    areas[1].replaceChildren(facts([["Free", bytes(one.disk_free)], ["Low watermark", bytes(one.disk_free_limit)]]), meter(one.disk_free_limit, one.disk_free, one.disk_free_alarm));
    areas[2].replaceChildren(facts([
      ["Uptime", duration(one.uptime)], ["Process ID", one.os_pid], ["Cores", number(one.processors)], ["File descriptors", `${number(one.fd_used)} of ${number(one.fd_total)}`],
      ["Sockets", `${number(one.sockets_used)} of ${number(one.sockets_total)}`], ["Data directory", one.db_dir],
    ]));
    const store = one.leveret_store;
    areas[3].replaceChildren(store ? facts([
      ["Group commits", number(store.groups)], ["Mean fsync time", `${(store.sync_micros_mean / 1000).toFixed(1)} ms`], ["Commit log", `${bytes(store.window_bytes)} in ${number(store.window_records)} records`],
      ["Chunks", number(store.chunks)], ["On disk", bytes(store.disk_bytes)], ["Store memory", bytes(store.memory_bytes)], ["Slow writes", number(store.slow_writes)],
    ]) : "");
  }
  return { node, update };
}
