// Where a message went: the search of all queues for an ID, and the recent drops.

import { get, path } from "./api.js";
import { box, h, plural, table, tag } from "./dom.js";
import { dropTable, identity, placeLink } from "./drops.js";
import { dateTime } from "./message.js";
import { heading, href, remember } from "./route.js";
import { scoped, selectedVhost, session } from "./session.js";

/** A search ends once it has found this many stored messages. */
const FOUND_MAX = 100;

const STATES = { dead_letter: "pending dead letter", moving: "being moved" };

/**
 * @param {string} id
 * @param {(id: string) => void} search
 * @returns {HTMLElement}
 */
function searchForm(id, search) {
  const input = h("input", { type: "search", value: id, required: true, placeholder: "Message or correlation ID", "aria-label": "Message ID or correlation ID" });
  const onsubmit = (event) => { event.preventDefault(); search(input.value); };
  return h("form", { class: "find", role: "search", onsubmit }, input, h("button", { type: "submit" }, "Find message"));
}

/** @returns {HTMLElement} the overview's search box */
export const messageSearch = () => searchForm("", (id) => { location.hash = `${href("messages")}?${new URLSearchParams({ id })}`; });

/** @returns {import("./route.js").View} the overview's panel; hidden while there are no drops */
export function recentDrops() {
  const drops = dropTable();
  const node = box(["Recently dropped ", h("a", { class: "link", href: href("messages") }, "Show all")], drops.node);
  node.hidden = true;
  async function update() {
    // A node of an earlier release lacks the route.
    const answer = await get(`${scoped("leveret/drops")}?groups=3&messages=1`).catch(() => null);
    drops.show(answer?.groups ?? []);
    node.hidden = !answer?.groups.length;
  }
  return { node, update };
}

/**
 * @param {string[]} _names
 * @param {URLSearchParams} query
 * @returns {import("./route.js").View}
 */
export function view(_names, query) {
  const drops = dropTable();
  const more = h("p", { class: "soft", hidden: true }, "Older drops are on the pages of their queues and exchanges.");
  const results = h("div");
  const start = (id) => {
    remember({ id });
    const area = h("div");
    results.replaceChildren(area);
    search(id, area).catch((error) => area.append(h("p", { class: "problem" }, error.message)));
  };
  const node = h("div", {},
    h("div", { class: "head" }, heading("Missing messages", selectedVhost())),
    box("Search all queues", searchForm(query.get("id") ?? "", start), results), box("Recently dropped", drops.node, more));
  async function update() {
    if (query.get("id") && !results.hasChildNodes()) start(query.get("id"));
    const answer = await get(`${scoped("leveret/drops")}?messages=3`);
    drops.show(answer.groups);
    more.hidden = !answer.more;
  }
  return { node, update };
}

function details({ consumer_tag: consumer, delayed_until: until, death }) {
  const lines = [consumer && `held by consumer ${consumer}`, until && `until ${dateTime(until)}`, death && `dead letter: ${death.reason} in ${death.queue}`];
  return lines.filter(Boolean).map((line) => h("div", {}, line));
}

/**
 * Searches step by step, until the end, the Stop button, or the removal of `area` from the page.
 * @param {string} id
 * @param {HTMLElement} area
 */
async function search(id, area) {
  const stored = table([
    { title: "Stored in", cell: ({ vhost, queue }) => placeLink(vhost, "queue", queue) },
    { title: "State", cell: (message) => [tag(STATES[message.state] ?? message.state, "good"), details(message)] },
    { title: "Time", cell: ({ time }) => dateTime(time) },
    { title: "Message", cell: identity },
  ], { cards: true });
  const [storedBox, drops, gaps] = [h("div", { class: "box flush drops" }, stored.node), dropTable(), h("div")];
  const [found, dropped] = [[], []];
  let [nQueues, nMessages, isStopped] = [0, 0, false];
  const status = h("span", { role: "status" }, "Searching…");
  const stop = h("button", { type: "button", onclick: () => { isStopped = true; } }, "Stop");
  const summary = () => `${plural(found.length, "stored message")} and ${plural(dropped.flatMap(({ messages }) => messages).length, "drop")} found; `
    + `${plural(nMessages, "message")} in ${plural(nQueues, "queue")} searched`;
  storedBox.hidden = drops.node.hidden = true;
  area.append(h("p", { class: "line" }, status, stop), gaps, storedBox, drops.node);
  const vhosts = selectedVhost() === null ? await get("vhosts?columns=name") : [{ name: selectedVhost() }];
  const steps = vhosts.map(({ name }) => ({ vhost: name, from: null }));
  while (steps.length && !isStopped && found.length < FOUND_MAX && area.isConnected) {
    const { vhost, from } = steps.shift();
    const failed = (error) => ({ found: [], dropped: [], queues_searched: 0, messages_searched: 0, unsearched: [{ explanation: `The search failed: ${error.message}` }], next: null });
    const step = await get(`leveret/messages/${path(vhost, id)}${from === null ? "" : `?${new URLSearchParams({ from })}`}`).catch(failed);
    if (step.next !== null) steps.push({ vhost, from: step.next });
    found.push(...step.found.map((message) => ({ ...message, vhost })));
    dropped.push(...step.dropped);
    nQueues += step.queues_searched;
    nMessages += step.messages_searched;
    gaps.append(...step.unsearched.map(({ explanation }) => h("div", { class: "cause" }, session.vhosts.length > 1 ? `${vhost}: ` : "", explanation)));
    stored.show(found);
    drops.show(dropped);
    [storedBox.hidden, drops.node.hidden] = [found.length === 0, dropped.length === 0];
    status.textContent = `${summary()}…`;
  }
  stop.remove();
  const isAbsent = found.length + dropped.length === 0;
  status.textContent = `${summary()}.${steps.length ? " The search ended early." : isAbsent ? " An acknowledged message leaves no record, nor does a drop that was only counted." : ""}`;
}
