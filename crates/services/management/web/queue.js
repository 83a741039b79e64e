// One queue: how it does, who consumes, what is in it; and what can be done with it.

import { ask, get, path } from "./api.js";
import { bindingForm, bindingTable } from "./bindings.js";
import { consumerTable } from "./channel.js";
import { lengths, range, rates } from "./chart.js";
import { deadLetterRoute } from "./dead-letters.js";
import { bytes, box, danger, download, facts, fold, form, h, number, pairs, plural, stat, tag } from "./dom.js";
import { dropsBox } from "./drops.js";
import { JobPanel } from "./jobs.js";
import { linkProblems } from "./link-problems.js";
import { federationBox } from "./links.js";
import { messageView } from "./message.js";
import { pastOf } from "./past.js";
import { mayEver, permitted, withhold } from "./permitted.js";
import { publishForm } from "./publish.js";
import { publishersBox } from "./publishers.js";
import { queueChanges } from "./queue-edit.js";
import { entityBox, isEntity } from "./queue-entity.js";
import { features, MQTT_STORE, mqttClientOf, stateTag, underReplicated } from "./queues.js";
import { describe, exchangeLink, heading, href, linkTo } from "./route.js";
import { may, session } from "./session.js";
import { streamBox } from "./streams.js";
import { holdersBox } from "./stuck.js";
import { tailBox } from "./tail.js";

// Of each payload, in a peek. A message that is removed is shown whole, since no other copy remains.
const SHOWN_BYTES = 50000;

// Nobody sees that somebody has looked; what is taken out is got as any client would.
const LOOK = "look";
const MODES = [[LOOK, "Peek (keep in queue)"], ["ack_requeue_false", "Acknowledge (remove)"], ["reject_requeue_false", "Reject (dead-letter or drop)"]];

export function view([vhost, name], _query, refresh) {
  const here = `queues/${path(vhost, name)}`;
  const isStore = name === MQTT_STORE;
  const head = h("span");
  const stats = h("div", { class: "stats" });
  const about = h("div");
  const waiting = lengths();
  const traffic = rates([["publish", "Publish"], ["deliver_get", "Deliver / get"], ["ack", "Consumer ack"], ["redeliver", "Redelivered"]]);
  const consumers = consumerTable("channel");
  const bindings = bindingTable(`${here}/bindings`, "source", refresh);
  const drops = dropsBox("queue", vhost, name);
  const federation = federationBox("queue", vhost, name, refresh);
  const links = linkProblems({ type: "queue", vhost, name });
  const publishers = publishersBox("queue", vhost, name);
  const findings = h("div");
  const holders = holdersBox(vhost, name, refresh);
  const changes = queueChanges(vhost, name, refresh);
  const entity = entityBox(vhost, name);
  const stream = streamBox(vhost, name, refresh);
  const full = describe("queue", name, vhost);
  const counts = () => get(`${here}?columns=messages,messages_ready,messages_delayed,messages_deferred,consumers`);
  const amount = (count, noun) => (count === undefined ? `an unknown number of ${noun}s` : plural(count, noun));
  const purge = danger("Purge", async () => {
    const { messages_ready: ready, messages_delayed: delayed, messages_deferred: deferred } = await counts();
    const kind = deferred === undefined ? "delayed" : "scheduled or deferred";
    return `Purge ${amount(ready, "ready message")}${delayed > 0 ? ` and ${plural(delayed, `${kind} message`)}` : ""} from ${full}?`;
  }, async () => { await ask("DELETE", `${here}/contents`); refresh(); return "Queue purged."; });
  const remove = danger("Delete", async () => {
    const { messages, consumers } = await counts();
    if (isStore) return `Delete ${full}? That deletes all its retained MQTT messages and wills, and disconnects its MQTT clients.`;
    return `Delete ${full}? It has ${amount(messages, "message")} and ${amount(consumers, "consumer")}.`;
  }, async () => { await ask("DELETE", here); location.hash = "#/queues"; return `Deleted ${full}.`; });
  const moving = may("policymaker") ? move(vhost, name, refresh) : h("div");
  const browse = h("a", { class: "button", href: href("queues", vhost, name, "messages") }, "Browse messages");
  const [tail, getting] = [tailBox("queue", vhost, name), messages(vhost, name, refresh)];
  const publish = fold("Publish a message", publishForm(vhost, "amq.default", name, refresh));
  const bind = fold("Add a binding", bindingForm({ vhost, destination: name, destination_type: "queue" }, refresh));
  withhold(browse, tail, getting, purge, remove, publish, moving, bind);
  async function offerActions({ exclusive, type }) {
    const [can, { write: publishes }] = await Promise.all([permitted(vhost, "queue", name), permitted(vhost, "exchange", "")]);
    const reads = can.read && !exclusive && !isStore;
    // The broker lets every reader remove messages, but a read-only user is not invited to.
    const removes = reads && type !== "stream" && (can.write || can.configure);
    browse.hidden = tail.hidden = getting.hidden = !reads;
    for (const option of getting.querySelector("[name=ackmode]").options) option.hidden = option.disabled = option.value !== LOOK && !removes;
    purge.hidden = !removes;
    remove.hidden = !can.configure || exclusive;
    publish.hidden = !publishes || isStore;
    moving.hidden = !reads || type === "stream" || !publishes;
    bind.hidden = !can.write || exclusive || isStore || !mayEver("read", vhost);
  }
  const node = h("div", {},
    h("div", { class: "head" }, h("a", { class: "link", href: "#/queues" }, "Queues"), heading(name, vhost), head, h("span", { class: "grow" }),
      h("span", { class: "buttons" }, browse, holders.button, purge, remove)),
    mqttNote(vhost, name), stats, links.node, findings, holders.urgent, entity.node, stream.node, h("div", { class: "row" }, waiting.node, traffic.node), publishers.node, drops.node,
    holders.usual, box("Consumers", h("div", { class: "box flush" }, consumers.node)), federation.node,
    tail, getting, publish, moving,
    box("Bindings", bindings.node), bind, box("Details", about), changes.editor, changes.former);
  async function update() {
    const pendingPast = pastOf({ vhost, queue: name });
    const [queue, explanation] = await Promise.all([get(`${here}?${range()}`), get(`leveret/${here}/explanation`).catch(() => null), bindings.update()]);
    const isStream = queue.type === "stream";
    await offerActions(queue);
    head.replaceChildren(stateTag(queue), tag(queue.type), ...features(queue));
    // A queue that is down has no figures.
    const figure = (label, value, format = number) => stat(label, value === undefined ? "–" : format(value));
    stats.replaceChildren(
      figure(isStore ? "Records" : "Ready", queue.messages_ready), figure("Unacked", queue.messages_unacknowledged),
      queue.messages_delayed > (queue.messages_deferred ?? 0) ? figure(isEntity(queue) ? "Scheduled" : "Delayed", queue.messages_delayed - (queue.messages_deferred ?? 0)) : "",
      queue.messages_deferred > 0 ? figure("Deferred", queue.messages_deferred) : "", queue.messages_dlx > 0 ? figure("Pending dead letters", queue.messages_dlx) : "",
      figure("Total", queue.messages), figure("Consumers", queue.consumers), figure("Message body bytes", queue.message_bytes, bytes), figure("Memory", queue.memory, bytes));
    findings.replaceChildren(...(explanation?.findings ?? []).filter(({ cause }) => !((isStream || mqttClientOf(name) !== undefined) && cause === "no_consumer"))
      .map(({ problem, advice }) => h("div", { class: "cause" }, problem, " ", h("span", { class: "soft" }, withCommands(advice)))));
    const route = deadLetterRoute(queue);
    about.replaceChildren(facts([
      ["Type", queue.type], ["State", queue.state], ["Leader", queue.node], [queue.slave_nodes ? "Mirrors" : "Followers", placed(queue)],
      ...(queue.leveret_replicas ? [["Target replicas", underReplicated(queue) || queue.leveret_replicas.target]] : []), ["Arguments", pairs(queue.arguments)],
      ["Policy", queue.policy ? linkTo(queue.policy, "policies", vhost, queue.policy) : "none"], ["Operator policy", queue.operator_policy || "none"],
      ["Effective policy definition", pairs(queue.effective_policy_definition)],
      ["Dead letter exchange", route ? [exchangeLink(vhost, route.exchange), route.key === undefined ? "" : ` with routing key ${route.key}`] : "none"],
      ...(queue.delivery_limit === undefined || isEntity(queue) ? [] : [["Delivery limit", queue.delivery_limit]]),
      ...(queue.consumers > 0 ? [["Consumer capacity", `${Math.round(100 * queue.consumer_capacity)}%`]] : []),
      ...(queue.owner_pid_details ? [["Exclusive owner", linkTo(queue.owner_pid_details.name, "connections", queue.owner_pid_details.name)]] : []),
    ]));
    consumers.show(queue.consumer_details ?? []);
    const past = await pendingPast;
    waiting.update(queue, past);
    traffic.update(queue, past);
    await Promise.all([holders.update(queue), changes.update(queue), entity.update(queue), stream.update(queue), federation.update(queue), drops.update(), publishers.update(), links.update()]);
  }
  return { node, update };
}

// Says what a queue of MQTT is for.
function mqttNote(vhost, name) {
  const clientId = mqttClientOf(name);
  if (name === MQTT_STORE) return h("p", {}, "The broker keeps the MQTT sessions, wills and retained messages of this virtual host in this stream. Its records wait for no consumer.");
  return clientId !== undefined && session.mqtt.enabled ? h("p", {}, "This queue belongs to the MQTT session ", linkTo(clientId, "mqtt", vhost, clientId), ".") : null;
}

// The broker's advice has its commands between backticks.
const withCommands = (advice) => advice.split(/`([^`]+)`/).map((part, n) => (n % 2 ? h("code", { class: "mono" }, part) : part));

// Where the copies of a queue are, and which of them have everything.
function placed(queue) {
  const others = queue.members ? queue.members.filter((node) => node !== queue.leader) : queue.slave_nodes ?? [];
  const ready = queue.members ? queue.online ?? [] : queue.synchronised_slave_nodes ?? [];
  if (others.length === 0) return "none";
  return others.map((node) => tag(ready.includes(node) ? node : `${node}: not in sync`, ready.includes(node) ? "good" : "warn"));
}

function messages(vhost, name, refresh) {
  const here = `queues/${path(vhost, name)}`;
  const found = h("div");
  const save = (got) => download(new Blob(got.map((message) => `${JSON.stringify(message)}\n`), { type: "application/x-ndjson" }), `${name}.jsonl`);
  return fold("Get messages", form([
    { name: "count", label: "Messages", type: "number", required: true, min: 1, max: 1000, value: 5 },
    { name: "ackmode", label: "Ack mode", options: MODES }, { name: "encoding", label: "Encoding", options: ["auto", "base64"] },
  ], "Show messages", async ({ count, ackmode, encoding }) => {
    const removes = ackmode !== LOOK;
    const effect = ackmode === "ack_requeue_false" ? "This page will hold the only copy." : "They go to its dead letter exchange, or are dropped if it has none.";
    if (removes && !confirm(`Remove up to ${plural(Number(count), "message")} from ${describe("queue", name, vhost)}? ${effect}`)) return;
    const got = removes
      ? await ask("POST", `${here}/get`, { count: Number(count), ackmode, encoding })
      : await get(`leveret/${here}/messages?${new URLSearchParams({ count, encoding, truncate: SHOWN_BYTES })}`);
    const left = got.at(-1)?.message_count ?? 0;
    const summary = h("div", { class: "line" }, h("span", { class: "soft" }, `${removes ? "Removed" : "Showing"} ${plural(got.length, "message")}; ${number(left)} more ready.`),
      removes ? h("button", { type: "button", onclick: () => save(got) }, "Download") : null);
    found.replaceChildren(...(got.length ? [summary, ...got.map((message) => messageView(vhost, message))] : [h("p", { class: "empty" }, "The queue has no ready messages.")]));
    if (removes) refresh();
  }), found);
}

// Moving: dead letters back to where they died, or everything elsewhere.
function move(vhost, name, refresh) {
  const jobs = new JobPanel(vhost, name, refresh);
  return fold("Move messages", h("p", { class: "soft" }, "Without a target queue, dead letters return to the queue that first dead-lettered them, and other messages stay. A message is removed only after the target has confirmed it."), form([
    { name: "to", label: "Target queue", placeholder: "original queue" }, { name: "died_in", label: "Source queue" },
    { name: "reason", label: "Reason", options: [["", "any"], "rejected", "expired", "maxlen", "delivery_limit"] },
    { name: "older_than", label: "Older than (s)", type: "number", min: 1 }, { name: "rate", label: "Rate limit (messages/s)", type: "number", min: 1 },
    { name: "limit", label: "Maximum messages", type: "number", min: 1 }, { name: "dry_run", label: "Dry run", type: "checkbox", value: true },
  ], "Move", async (values) => {
    const given = (key) => Number(values[key]) || undefined;
    const filter = { died_in: values.died_in || undefined, reason: values.reason || undefined, older_than: given("older_than") };
    const wanted = { action: values.to ? "move" : "redrive", to: values.to || undefined, filter, rate: given("rate"), limit: given("limit") };
    await jobs.propose(wanted, { asDialog: !values.dry_run });
  }), jobs.node);
}
