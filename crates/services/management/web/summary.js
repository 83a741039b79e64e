// The workbench's summary: the numbers of matching messages by source queue and reason.

import { bytes, h, number, plural, table } from "./dom.js";
import { dateTime } from "./message.js";
import { Scanner } from "./scan.js";

/**
 * @typedef {object} Group
 * @property {string | null} queue null for messages that are not dead letters
 * @property {string | null} reason
 * @property {string | null} dead_letter_reason
 * @property {number} count
 * @property {number} bytes
 * @property {number | null} oldest
 * @property {number | null} newest
 */

const GROUPS_SHOWN = 20;

/**
 * @param {Map<string, Group>} groups
 * @param {Group} more
 */
function addGroup(groups, more) {
  const key = JSON.stringify([more.queue, more.reason, more.dead_letter_reason]);
  const sum = groups.get(key) ?? { ...more, count: 0, bytes: 0 };
  const extreme = (pick, name) => (sum[name] === null || more[name] === null ? sum[name] ?? more[name] : pick(sum[name], more[name]));
  groups.set(key, { ...sum, count: sum.count + more.count, bytes: sum.bytes + more.bytes, oldest: extreme(Math.min, "oldest"), newest: extreme(Math.max, "newest") });
}

/**
 * @param {string} resource the queue in leveret's part of the HTTP API
 * @param {(conditions: Record<string, string>) => void} narrow adds conditions to the filter
 * @returns {{ node: HTMLElement, load: (filter: object) => Promise<void>, clear: () => void }}
 */
export function summaryBox(resource, narrow) {
  const time = (ms) => (ms === null ? "" : dateTime(ms));
  const filterButton = ({ queue, reason, dead_letter_reason: cause }) =>
    h("button", { type: "button", onclick: () => narrow({ died_in: queue, reason: reason ?? "", dead_letter_reason: cause ?? "" }) }, "Filter");
  const list = table([
    { title: "Source queue", cell: (group) => group.queue ?? h("span", { class: "soft" }, "not dead-lettered") },
    { title: "Reason", cell: (group) => group.reason },
    { title: "Consumer's reason", cell: (group) => group.dead_letter_reason },
    { title: "Messages", number: true, cell: (group) => number(group.count) },
    { title: "Size", number: true, cell: (group) => bytes(group.bytes) },
    { title: "Oldest", cell: (group) => time(group.oldest) },
    { title: "Newest", cell: (group) => time(group.newest) },
    { title: "", cell: (group) => (group.queue === null ? "" : filterButton(group)) },
  ], { cards: true, empty: "No matches." });
  const scanner = new Scanner();
  const total = h("span", { class: "soft" });
  const node = h("section", { class: "box", hidden: true }, h("h2", {}, "Summary ", total), scanner.node, h("div", { class: "box flush" }, list.node));

  async function load(filter) {
    const groups = new Map();
    let matched = 0;
    const show = (state) => {
      const shown = [...groups.values()].sort((a, b) => b.count - a.count).slice(0, GROUPS_SHOWN);
      const others = matched - shown.reduce((sum, group) => sum + group.count, 0);
      list.show(shown, state ? "" : "No matches.");
      total.textContent = `of ${plural(matched, "message")}${state}${others ? `; ${number(others)} of them are in smaller groups` : ""}`;
    };
    node.hidden = false;
    show(" so far");
    const outcome = await scanner.scan(`${resource}/summary`, { filter: JSON.stringify(filter) }, (part) => {
      for (const group of part.groups) addGroup(groups, group);
      matched += part.matched;
      show(" so far");
      return {};
    }).catch((error) => `failed: ${error.message}`);
    if (outcome !== "abandoned") show(outcome === "finished" ? "" : ` (incomplete, ${outcome})`);
  }

  function clear() {
    scanner.abandon();
    node.hidden = true;
  }
  return { node, load, clear };
}
