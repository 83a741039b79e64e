// Streams: the groups of a stream with their lag, its truncation, the page of a group, and the
// clients on a connection of the stream protocol.

import { ask, find, get, path } from "./api.js";
import { box, danger, duration, fold, form, h, number, plural, stat, table, tag } from "./dom.js";
import { permitted } from "./permitted.js";
import { clientLink, MQTT_STORE, queueLink } from "./queues.js";
import { describe, heading, linkTo } from "./route.js";

// The rows of each table of a stream. The groups that are furthest behind come first.
const ROWS = 100;
// The streams of a group whose members are named. Each costs a request.
const DETAILED_ROWS = 24;
const LATE_MS = 300000;

const flush = (title, list) => box(title, h("div", { class: "box flush" }, list.node));
const omittedNote = (count) => (count > ROWS ? `${number(count - ROWS)} more are not shown.` : "");

// A form for a position. It shows only the field that the chosen kind needs.
function positionForm(fields, label, kinds, action, submit) {
  const node = form([
    ...fields, { name: "kind", label, options: kinds },
    { name: "offset", label: "Offset", type: "number", min: 0 }, { name: "time", label: "Local time", type: "datetime-local", step: 1 },
  ], action, (values) => {
    const { kind, offset, time } = values;
    return submit({ offset: { offset: Number(offset) }, time: { timestamp: Date.parse(time) } }[kind] ?? { position: kind }, values);
  });
  function show() {
    for (const input of [node.elements.offset, node.elements.time]) {
      input.required = node.elements.kind.value === input.name;
      input.closest("label").hidden = !input.required;
    }
  }
  node.elements.kind.addEventListener("change", show);
  show();
  return node;
}

function lag({ lag: messages, missed, ahead }) {
  if (ahead > 0) return tag(`${number(ahead)} beyond the end`, "bad");
  return missed > 0 ? [tag(`${number(missed)} missed`, "bad"), " ", number(messages)] : number(messages);
}

function member({ state, connected, consumer_tag: consumerTag, connection_name: connection, user_provided_name: given }) {
  const kind = connected ? { active: "good", waiting: "" }[state] ?? "warn" : "bad";
  return h("div", {}, tag(connected ? state : "unreachable", kind), " ", connection ? clientLink(connection, given) : h("span", { class: "mono" }, consumerTag));
}

function members(group) {
  if (group.consumers === 0) return h("span", { class: "soft" }, "none");
  return group.members?.map(member) ?? plural(group.consumers, "member");
}

const GROUP_COLUMNS = [
  { title: "Members", cell: members },
  { title: "Stored offset", number: true, cell: (group) => (group.offset === null ? "none" : number(group.offset)) },
  { title: "Lag (messages)", number: true, cell: lag },
  { title: "Lag (time)", number: true, cell: ({ lag_ms: ms }) => (ms > LATE_MS ? tag(duration(ms), "warn") : ms === null ? "" : duration(ms)) },
];

const isOutside = (group) => group.missed > 0 || group.ahead > 0;
const worstFirst = (a, b) => isOutside(b) - isOutside(a) || b.lag_ms - a.lag_ms;
const byStream = (a, b) => a.stream.localeCompare(b.stream, "en", { numeric: true });

/**
 * @param {string[]} names the virtual host and the group
 * @returns {import("./route.js").View} a group on all its streams
 */
export function groupView([vhost, name]) {
  const stats = h("div", { class: "stats" });
  const more = h("span", { class: "soft" });
  const list = table([{ title: "Stream", cell: (group) => queueLink(vhost, group.stream) }, ...GROUP_COLUMNS], { cards: true, empty: "No stream has a group of this name." });
  const isOwn = (group) => group.name === name;
  async function withMembers(group) {
    if (group.consumers === 0) return group;
    const stream = await get(`leveret/streams/${path(vhost, group.stream)}`).catch(() => null);
    return { ...group, members: stream?.groups.find(isOwn)?.members };
  }
  async function update() {
    const all = (await get(`leveret/stream-groups/${path(vhost)}`)).filter(isOwn).sort(worstFirst);
    const rows = await Promise.all(all.slice(0, ROWS).map((group, index) => (index < DETAILED_ROWS ? withMembers(group) : group)));
    stats.replaceChildren(
      stat("Streams", number(all.length)), stat("Without members", number(all.filter((group) => group.consumers === 0).length)),
      stat("Lag (messages)", number(all.reduce((sum, group) => sum + (group.lag ?? 0), 0))),
      stat("Longest lag", duration(all.reduce((max, group) => Math.max(max, group.lag_ms ?? 0), 0))));
    more.textContent = `Streams without a leader are not listed. ${omittedNote(all.length)}`;
    list.show(rows.sort(byStream));
  }
  return { node: h("div", {}, h("div", { class: "head" }, heading(name, vhost), tag("consumer group")), stats, flush(["Streams ", more], list)), update };
}

/**
 * @param {string} vhost
 * @param {string} name
 * @param {() => void} refresh
 * @returns {{ node: HTMLElement, update: (queue: object) => Promise<void> }} the groups and named publishers of a stream; hidden for another queue
 */
export function streamBox(vhost, name, refresh) {
  const here = `leveret/streams/${path(vhost, name)}`;
  const full = describe("stream", name, vhost);
  let can = {};
  let names = [];
  const forget = (kind, reference, question) => danger("Delete", question, async () => { await ask("DELETE", `${here}/${kind}/${path(reference)}`); refresh(); return `Deleted “${reference}”.`; });
  // Like purging, these are not offered to a read-only user.
  const mayReset = () => can.read && (can.write || can.configure);
  const groups = table([
    { title: "Group", cell: (group) => linkTo(group.name, "stream-groups", vhost, group.name) },
    ...GROUP_COLUMNS,
    { title: "", cell: (group) => (mayReset() && group.consumers === 0 ? forget("offsets", group.name, `Delete the stored offset of “${group.name}” in ${full}?`) : "") },
  ], { cards: true, empty: "No consumer has stored an offset." });
  const writers = table([
    { title: "Reference", cell: ([reference]) => reference },
    { title: "Last publishing id", number: true, cell: ([, sequence]) => (sequence === null ? "none" : String(sequence)) },
    { title: "", cell: ([reference]) => (can.configure ? forget("writers", reference, `Delete the sequence of “${reference}” in ${full}? Messages that it sends again are then stored twice.`) : "") },
  ], { cards: true });
  const reset = fold("Reset a group", h("p", { class: "soft" }, "Stop the group's consumers first."), positionForm(
    [{ name: "group", label: "Group", required: true, suggest: () => names }], "Continue at",
    [["time", "a time"], ["offset", "an offset"], ["first", "the oldest message"], ["next", "the end"]], "Reset", async (position, { group }) => {
      if (!confirm(`${names.includes(group) ? "Reset" : "Create"} the group “${group}” in ${full}?`)) return undefined;
      const { next_offset: next, warning } = await ask("PUT", `${here}/offsets/${path(group)}`, position);
      refresh();
      return `“${group}” continues at offset ${number(next)}. ${warning ?? ""}`;
    }));
  const truncate = fold("Truncate", positionForm([], "Remove messages before", [["time", "a time"], ["offset", "an offset"], ["next", "the end (all)"]], "Truncate", async (before) => {
    const { first_offset: offset, removed, unread_by: behind } = await ask("POST", `${here}/truncate`, { before, dry_run: true });
    if (removed === 0) return "There are no messages before that position.";
    const unread = behind.length ? ` Some are unread by ${plural(behind.length, "group")}: ${behind.slice(0, 5).join(", ")}.` : "";
    if (!confirm(`Remove ${plural(removed, "message")} from ${full}?${unread}`)) return undefined;
    const done = await ask("POST", `${here}/truncate`, { before: { offset } });
    refresh();
    return `Removed ${plural(done.removed, "message")}.`;
  }));
  const [extent, moreWriters] = [h("span", { class: "soft" }), h("span", { class: "soft" })];
  const writersBox = flush(["Named publishers ", moreWriters], writers);
  const node = h("div", { hidden: true }, flush(["Consumer groups ", extent], groups), reset, truncate, writersBox);
  async function update(queue) {
    // The page already explains a stream without a leader.
    const stream = queue.type === "stream" && name !== MQTT_STORE && queue.state !== "down" ? await get(here).catch(() => null) : null;
    node.hidden = stream === null;
    if (stream === null) return;
    can = await permitted(vhost, "queue", name);
    names = stream.groups.map((group) => group.name);
    const { first_offset: first, next_offset: next } = stream;
    extent.textContent = `${first < next ? `The stream has offsets ${number(first)} to ${number(next - 1)}.` : "The stream is empty."} ${omittedNote(names.length)}`;
    groups.show(stream.groups.toSorted((a, b) => b.lag_ms - a.lag_ms).slice(0, ROWS));
    const sequences = Object.entries(stream.writers);
    writersBox.hidden = sequences.length === 0;
    moreWriters.textContent = omittedNote(sequences.length);
    writers.show(sequences.slice(0, ROWS));
    reset.hidden = !mayReset();
    truncate.hidden = !can.configure;
  }
  return { node, update };
}

/** @returns {{ node: HTMLElement, update: (vhost: string, name: string) => Promise<void> }} the publishers and consumers of a connection */
export function streamClients() {
  const stream = { title: "Stream", cell: ({ queue }) => queueLink(queue.vhost, queue.name) };
  const count = (title, key) => ({ title, number: true, cell: (row) => number(row[key]) });
  const publishers = table([
    stream, { title: "Reference", cell: (row) => row.reference }, count("Id", "publisher_id"),
    count("Published", "published"), count("Confirmed", "confirmed"), count("Refused", "errored"),
  ], { cards: true, empty: "No publishers." });
  const consumers = table([
    stream, { title: "Name", cell: (row) => row.properties.name ?? "" }, { title: "State", cell: (row) => tag(row.activity_status.replace("_", " "), row.active ? "good" : "") },
    count("Id", "subscription_id"), count("Consumed", "consumed"), count("Offset", "offset"), count("Lag (messages)", "offset_lag"), count("Credit", "credits"),
  ], { cards: true, empty: "No consumers." });
  async function update(vhost, name) {
    const lists = await Promise.all(["publishers", "consumers"].map((kind) => find(`stream/connections/${path(vhost, name)}/${kind}`)));
    publishers.show(lists[0] ?? []);
    consumers.show(lists[1] ?? []);
  }
  return { node: h("div", {}, flush("Publishers", publishers), flush("Consumers", consumers)), update };
}
