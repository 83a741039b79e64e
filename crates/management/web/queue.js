// One queue: how it does, who consumes, what is in it; and what can be done with it.

import { ask, get, path } from "./api.js";
import { lengths, RANGE, rates } from "./chart.js";
import { bytes, box, danger, facts, fold, form, h, note, number, pairs, stat, table, tag } from "./dom.js";
import { clientLink, features } from "./queues.js";

// Of each payload.
const SHOWN_BYTES = 50000;

// Nobody sees that somebody has looked; what is taken out is got as any client would.
const LOOK = "look";
const MODES = [[LOOK, "Peek (keep in queue)"], ["ack_requeue_false", "Acknowledge (remove)"], ["reject_requeue_false", "Reject (dead-letter or drop)"]];

export function view([vhost, name], _query, refresh) {
  const here = `queues/${path(vhost, name)}`;
  const head = h("span");
  const stats = h("div", { class: "stats" });
  const about = h("div");
  const waiting = lengths();
  const traffic = rates([["publish", "published"], ["deliver_get", "delivered"], ["ack", "acknowledged"], ["redeliver", "redelivered"]]);
  const consumers = table([
    { title: "Client", cell: ({ channel_details: channel = {} }) => clientLink(channel.connection_name ?? "", channel.user_provided_name, channel.name) },
    { title: "Consumer tag", minor: true, cell: (c) => h("span", { class: "mono" }, c.consumer_tag) },
    { title: "Manual ack", minor: true, cell: (c) => (c.ack_required ? "yes" : "no") },
    { title: "Prefetch", number: true, cell: (c) => number(c.prefetch_count) },
    { title: "Active", cell: (c) => (c.active ? "yes" : "waiting") },
  ], { empty: "No consumers." });
  const bindings = table([
    { title: "Exchange", cell: (b) => h("a", { href: `#/exchange/${path(vhost, b.source || "amq.default")}` }, b.source || "(default)") },
    { title: "Routing key and arguments", cell: (b) => [h("span", { class: "mono" }, b.routing_key), pairs(b.arguments, "")] },
    { title: "", cell: (b) => b.source && danger("Unbind", `Remove the binding from ${b.source}?`, async () => {
      await ask("DELETE", `bindings/${path(vhost)}/e/${path(b.source)}/q/${path(name)}/${path(b.properties_key)}`);
      refresh();
    }) },
  ]);
  const node = h("div", {},
    h("div", { class: "head" }, h("a", { class: "link", href: "#/queues" }, "Queues"), h("h1", {}, name), head, h("span", { class: "grow" }),
      h("span", { class: "buttons" }, danger("Purge", `Purge all ready messages from ${name}?`, async () => { await ask("DELETE", `${here}/contents`); refresh(); return "Queue purged."; }),
      danger("Delete", `Delete queue ${name} and all its messages?`, async () => { await ask("DELETE", here); location.hash = "#/queues"; return `Queue ${name} deleted.`; }))),
    stats, h("div", { class: "row" }, waiting.node, traffic.node),
    messages(here), publish(vhost, name, refresh), move(vhost, name, refresh),
    box("Consumers", h("div", { class: "box flush" }, consumers.node)),
    h("div", { class: "row" }, h("section", { class: "box" }, h("h2", {}, "Details"), about), box("Bindings", h("div", { class: "box flush" }, bindings.node))),
    fold("Add a binding", bind(vhost, name, refresh)));
  async function update() {
    const [queue, bound] = await Promise.all([get(`${here}?${RANGE}`), get(`${here}/bindings`)]);
    head.replaceChildren(...features(queue));
    stats.replaceChildren(
      stat("Ready", number(queue.messages_ready)), stat("Unacknowledged", number(queue.messages_unacknowledged)),
      stat("Consumers", number(queue.consumers)), stat("Message bytes", bytes(queue.message_bytes)), stat("Memory", bytes(queue.memory)));
    about.replaceChildren(facts([
      ["Virtual host", queue.vhost], ["Type", queue.type], ["State", queue.state], ["Node", queue.node], ["Followers", placed(queue)], ["Arguments", pairs(queue.arguments)],
      ["Policy", queue.policy || "none"], ["Operator policy", queue.operator_policy || "none"], ["Effective policy", pairs(queue.effective_policy_definition)],
    ]));
    waiting.update(queue);
    traffic.update(queue);
    consumers.show(queue.consumer_details ?? []);
    bindings.show(bound);
  }
  return { node, update };
}

// Where the copies of a queue are, and which of them have everything.
function placed(queue) {
  const others = queue.members ? queue.members.filter((node) => node !== queue.leader) : queue.slave_nodes ?? [];
  const ready = queue.members ? queue.online ?? [] : queue.synchronised_slave_nodes ?? [];
  if (others.length === 0) return "none";
  return others.map((node) => tag(ready.includes(node) ? node : `${node}: not in sync`, ready.includes(node) ? "good" : "warn"));
}

function bind(vhost, name, refresh) {
  return form([{ name: "source", label: "From exchange", required: true }, { name: "key", label: "Routing key" }, { name: "arguments", label: "Arguments (JSON)", json: '{"x-match": "all"}' }], "Bind",
    async ({ source, key, arguments: args }) => {
      await ask("POST", `bindings/${path(vhost)}/e/${path(source)}/q/${path(name)}`, { routing_key: key, arguments: args });
      refresh();
      return "Binding added.";
    }, "");
}

function messages(here) {
  const found = h("div");
  const show = (message) => h("div", { class: "message" },
    facts([["Exchange", message.exchange || "(default)"], ["Routing key", message.routing_key], ["Redelivered", message.redelivered ? "yes" : "no"],
      ["Properties", pairs(message.properties)], ["Payload", `${number(message.payload_bytes)} bytes, ${message.payload_encoding}`]]),
    h("div", { class: "payload mono" }, message.payload));
  return fold("Get messages", form([
    { name: "count", label: "Count", type: "number", required: true, min: 1, max: 1000, value: 5 },
    { name: "ackmode", label: "Mode", options: MODES }, { name: "encoding", label: "Payload encoding", options: ["auto", "base64"] },
  ], "Show messages", async ({ count, ackmode, encoding }) => {
    const got = ackmode === LOOK
      ? await get(`leveret/${here}/messages?${new URLSearchParams({ count, encoding, truncate: SHOWN_BYTES })}`)
      : await ask("POST", `${here}/get`, { count: Number(count), ackmode, encoding, truncate: SHOWN_BYTES });
    found.replaceChildren(...(got.length ? got.map(show) : [h("p", { class: "empty" }, "The queue is empty.")]));
  }), found);
}

export function publishForm(vhost, exchange, key, refresh) {
  return form([
    { name: "key", label: "Routing key", value: key }, { name: "persistent", label: "persistent", type: "checkbox", value: true },
    { name: "headers", label: "Headers (JSON)", json: '{"tries": 1}' }, { name: "properties", label: "Other properties (JSON)", json: '{"expiration": "60000"}' },
    { name: "payload", label: "Payload", type: "textarea", wide: true },
  ], "Publish", async ({ key: routing_key, persistent, headers, properties, payload }) => {
    const all = { ...properties, headers, delivery_mode: persistent ? 2 : 1 };
    const { routed } = await ask("POST", `exchanges/${path(vhost, exchange)}/publish`, { properties: all, routing_key, payload, payload_encoding: "string" });
    refresh();
    if (!routed) throw new Error("The message was published but not routed to any queue.");
    return "Message published.";
  });
}

const publish = (vhost, name, refresh) => fold("Publish a message", publishForm(vhost, "amq.default", name, refresh));

// Moving: dead letters back to where they died, or everything elsewhere.
function move(vhost, name, refresh) {
  const state = h("div");
  let watching = null;
  async function watch(id) {
    clearTimeout(watching);
    const work = await get(`leveret/redrives/${id}`);
    const failures = [...Map.groupBy(work.failures, ({ reason }) => reason)].map(([reason, those]) =>
      h("li", {}, `${reason}: message ${those.slice(0, 5).map((f) => f.position + (f.message_id ? ` (${f.message_id})` : "")).join(", ")}${those.length > 5 ? " and others" : ""}`));
    const counted = work.dry_run && work.state === "done" ? "dry run finished; clear “dry run” to move the messages" : work.state;
    state.replaceChildren(
      facts([["State", work.error ? `${work.state}: ${work.error}` : counted], ["Scanned", `${number(work.looked)} of ${number(work.total)}`],
        [work.dry_run ? "Would be moved" : "Moved", `${number(work.moved)}${Object.entries(work.moved_to).map(([to, n]) => `; to ${to}: ${number(n)}`).join("")}`],
        ["Skipped", number(work.passed)], ["Failed", number(work.failed)]]),
      h("ul", {}, failures), work.state === "running" ? danger("Cancel", "Cancel this move? Messages already moved stay in their new queue.", () => ask("DELETE", `leveret/redrives/${id}`)) : "");
    if (work.state === "running") watching = setTimeout(() => watch(id).catch((error) => note(error.message, "bad")), 500);
    else refresh();
  }
  return fold("Move messages", h("p", { class: "soft" }, "Without a target queue, dead letters return to the queue that first dead-lettered them, and other messages stay. A message is removed only after the target has confirmed it."), form([
    { name: "to", label: "Target queue", placeholder: "original queue" }, { name: "died_in", label: "Dead-lettered from queue" },
    { name: "reason", label: "Dead-letter reason", options: [["", "any"], "rejected", "expired", "maxlen", "delivery_limit"] },
    { name: "older_than", label: "Minimum age as dead letter (s)", type: "number", min: 1 }, { name: "rate", label: "Rate limit (messages/s)", type: "number", min: 1 },
    { name: "limit", label: "Maximum messages", type: "number", min: 1 }, { name: "dry_run", label: "dry run", type: "checkbox", value: true },
  ], "Move", async (values) => {
    const wanted = { vhost, queue: name, dry_run: values.dry_run };
    for (const key of ["to", "died_in", "reason"]) if (values[key]) wanted[key] = values[key];
    for (const key of ["older_than", "rate", "limit"]) if (values[key]) wanted[key] = Number(values[key]);
    await watch((await ask("POST", "leveret/redrives", wanted)).id);
  }), state);
}
