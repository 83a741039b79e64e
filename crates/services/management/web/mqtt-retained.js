// The retained MQTT messages of a virtual host: a tree that is fetched a level at a time, or the matches of a search.

import { ask, get, path } from "./api.js";
import { box, bytes, danger, duration, facts, h, number, plural, table, tag, tell } from "./dom.js";
import { dateTime, payloadView } from "./message.js";
import { permitted } from "./permitted.js";
import { remember } from "./route.js";
import { session } from "./session.js";

const PAGE_SIZE = 50;
/** The levels that open by themselves, because they have one node. */
const OPENED_DEPTH_MAX = 6;

/**
 * A row of the table: a node, or with `starts` the page buttons of a level.
 * @typedef {{ depth: number, name?: string, topic?: string, nBelow?: number, isOpen?: boolean, message?: Record<string, any> | null, starts?: string[], next?: string | null }} Row
 */

/**
 * @param {Record<string, any>} message
 * @returns {HTMLElement}
 */
function messageBox(message) {
  return box(null, h("h2", { class: "mono" }, message.topic), h("div", { class: "message" },
    facts([
      ["QoS", message.qos], ["Stored at", dateTime(message.stored_at)], ["Expires at", message.expires_at === null ? "never" : dateTime(message.expires_at)],
      ...message.properties.map(({ name, value }) => [name, value]),
    ]),
    payloadView(message)));
}

/**
 * @param {string} vhost
 * @param {URLSearchParams} query
 * @returns {import("./route.js").View}
 */
export function retainedTree(vhost, query) {
  const base = `leveret/mqtt/${path(vhost)}`;
  const state = { filter: query.get("filter") ?? "", search: query.get("search") ?? "" };
  /** @type {Map<string, boolean>} the topics that the user has opened or closed */
  const chosen = new Map();
  /** @type {Map<string, string[]>} by prefix, the `from` of each page up to the shown one */
  const pageStarts = new Map();
  const [selected, problem] = [h("div", { class: "selected" }), h("span", { class: "problem", role: "status" })];
  let [latest, mayDelete, waiting] = [0, false, null];
  const list = table([
    { title: "Topic", cell: topicCell },
    { title: "Value", cell: ({ message }) => message && h("button", { class: "plain value mono", type: "button", onclick: () => tell(() => select(message)) }, message.payload_encoding === "base64" ? tag("base64") : null, message.payload) },
    { title: "QoS", number: true, minor: true, cell: ({ message }) => message?.qos },
    { title: "Size", number: true, minor: true, cell: ({ message }) => message && bytes(message.payload_bytes) },
    { title: "Updated", number: true, minor: true, cell: ({ message }) => message && `${duration(Math.max(0, Date.now() - message.stored_at))} ago` },
    { title: "", number: true, cell: (row) => (mayDelete && !row.starts ? deleteButton(row) : null) },
  ]);
  const input = (name, label, attributes) => h("input", { ...attributes, value: state[name], "aria-label": label, spellcheck: "false", oninput: ({ target }) => {
    clearTimeout(waiting);
    remember(Object.assign(state, { [name]: target.value }));
    pageStarts.clear();
    waiting = setTimeout(() => node.isConnected && tell(update), 250);
  } });
  const node = h("div", {},
    h("div", { class: "head" },
      input("search", "Search topics", { type: "search", placeholder: "Search topics ( / )" }),
      input("filter", "Topic filter", { placeholder: "Filter, such as sensors/+/state", size: 30 }), problem),
    selected, h("div", { class: "box flush tree" }, list.node));

  /**
   * @param {Row} row
   * @returns {HTMLElement}
   */
  function topicCell({ depth, name, topic, nBelow, isOpen, starts, next }) {
    const cell = h("div", { class: "branch" });
    cell.style.setProperty("--depth", depth);
    const button = (text, attributes, action) => h("button", { type: "button", ...attributes, onclick: () => { action(); tell(update); } }, text);
    if (starts) {
      cell.append(button("Previous", { disabled: starts.length === 1 }, () => starts.pop()), button("Next", { disabled: next === null }, () => starts.at(-1) === next || starts.push(next)));
      return cell;
    }
    const label = name === "" ? h("i", { class: "soft" }, "(empty level)") : h("span", { class: "mono" }, name);
    if (nBelow) cell.append(button(label, { class: "plain", "aria-expanded": String(isOpen) }, () => chosen.set(topic, !isOpen)), h("span", { class: "soft" }, plural(nBelow, "topic")));
    else cell.append(h("span", { class: "leaf" }, label));
    return cell;
  }

  /**
   * @param {Row} row
   * @returns {HTMLElement}
   */
  function deleteButton({ topic, nBelow }) {
    const filter = nBelow ? `${topic}/#` : topic;
    // The row counts only the topics that match the page's filter.
    const question = async () => {
      const count = nBelow ? (await get(`${base}/topics?${new URLSearchParams({ filter, page_size: 1 })}`)).topics : 1;
      return `Delete ${plural(count, "retained message")} of “${filter}” in virtual host “${vhost}”?`;
    };
    const button = danger("Delete", question, async () => {
      const { deleted, refused } = await ask("DELETE", `${base}/retained/${path(filter)}`);
      selected.replaceChildren();
      dispatchEvent(new Event("leveret-refresh"));
      return `Deleted ${plural(deleted, "retained message")}.${refused ? ` You may not publish to the other ${number(refused)}.` : ""}`;
    });
    button.setAttribute("aria-label", `Delete ${filter}`);
    return button;
  }

  /** @param {Record<string, any>} listed a message whose payload may be cut */
  async function select(listed) {
    const { items: [whole] } = await get(`${base}/retained?${new URLSearchParams({ filter: listed.topic })}`).catch(() => ({ items: [] }));
    selected.replaceChildren(messageBox(whole ?? listed));
    selected.scrollIntoView({ block: "nearest" });
  }

  /**
   * @param {"topics" | "retained"} resource
   * @param {string} prefix
   * @param {number} depth
   * @returns {Promise<{ items: any[], buttons: Row[] }>} the current page of a level, and its buttons if it has others
   */
  async function fetchPage(resource, prefix, depth) {
    if (!pageStarts.has(prefix)) pageStarts.set(prefix, [""]);
    const starts = pageStarts.get(prefix);
    const asked = new URLSearchParams({ filter: state.filter || "#", search: state.search, prefix, from: starts.at(-1), page_size: PAGE_SIZE });
    const { items, next } = await get(`${base}/${resource}?${asked}`);
    return { items, buttons: next !== null || starts.length > 1 ? [{ depth, starts, next }] : [] };
  }

  /**
   * @param {string} prefix
   * @param {number} depth
   * @returns {Promise<Row[]>} a level with the open levels below it
   */
  async function level(prefix, depth) {
    const { items, buttons } = await fetchPage("topics", prefix, depth);
    const rows = await Promise.all(items.map(async ({ name, topics_below: nBelow, message }) => {
      const topic = prefix + name;
      const isOpen = nBelow > 0 && (chosen.get(topic) ?? (items.length === 1 && depth < OPENED_DEPTH_MAX));
      return [{ depth, name, topic, nBelow, isOpen, message }, ...(isOpen ? await level(`${topic}/`, depth + 1) : [])];
    }));
    return [...rows.flat(), ...buttons];
  }

  /** @returns {Promise<Row[]>} */
  async function matches() {
    const { items, buttons } = await fetchPage("retained", "", 0);
    return [...items.map((message) => ({ depth: 0, name: message.topic, topic: message.topic, message })), ...buttons];
  }

  async function update() {
    const mine = latest += 1;
    mayDelete = (await permitted(vhost, "exchange", session.mqtt.exchange)).write;
    let [rows, refusal] = [[], ""];
    try {
      rows = await (state.search ? matches() : level("", 0));
    } catch (error) {
      // Another filter may be valid and permitted.
      if (error.status !== 400 && error.status !== 401) throw error;
      refusal = error.message;
    }
    if (mine !== latest) return;
    problem.textContent = refusal;
    if (refusal) list.show([], "Enter a filter to which you may subscribe.");
    else list.show(rows, state.search || state.filter ? "No matches." : "No retained messages.");
  }
  return { node, update };
}
