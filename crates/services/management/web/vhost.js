// The page of one virtual host, and the form that adds or updates one.

import { limitSection, PERMISSIONS, permissionSection, TOPIC_PERMISSIONS } from "./access.js";
import { ask, find, get, path } from "./api.js";
import { lengths, range, rates } from "./chart.js";
import { box, danger, facts, h, number, plural, stat, tag } from "./dom.js";
import { pastOf } from "./past.js";
import { upsert } from "./upsert.js";

/** @typedef {{ name: string, description: string, tags: string[], default_queue_type: string }} Vhost */

const COUNTED = ["queues", "exchanges", "connections", "channels"];

/**
 * @param {string} vhost
 * @returns {Promise<Record<string, number>>} the numbers of its queues, exchanges, connections and channels
 */
export async function countObjects(vhost) {
  const count = async (name) => {
    const resource = ["queues", "exchanges"].includes(name) ? path(name, vhost) : path("vhosts", vhost, name);
    return [name, (await get(`${resource}?page=1&page_size=1&columns=name`)).total_count];
  };
  return Object.fromEntries(await Promise.all(COUNTED.map(count)));
}

/**
 * Reads a virtual host from the list, because only an administrator may get a single one.
 * @param {string} vhost
 * @returns {Promise<object>} the virtual host, with samples for the charts
 */
export async function vhostWithSamples(vhost) {
  const query = new URLSearchParams({ page: 1, page_size: 500, use_regex: true, name: `^${vhost.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")}$` });
  const found = (await get(`vhosts?${query}&${range()}`)).items.find(({ name }) => name === vhost);
  if (!found) throw new Error(`Virtual host “${vhost}” does not exist, or you have no access to it.`);
  return found;
}

/**
 * @param {string} name
 * @param {() => void} done
 * @returns {HTMLElement}
 */
export function deleteVhostButton(name, done) {
  async function question() {
    const [{ messages }, { queues, connections }] = await Promise.all([get(path("vhosts", name)), countObjects(name)]);
    return `Delete virtual host “${name}” with its ${plural(queues, "queue")} and ${plural(messages, "message")}? This closes ${plural(connections, "connection")}.`;
  }
  return danger("Delete", question, async () => {
    await ask("DELETE", path("vhosts", name));
    done();
    return `Virtual host “${name}” deleted.`;
  });
}

/**
 * @param {string | null} fixedName the page's virtual host; null to ask for a name
 * @param {(name: string) => Vhost | undefined} listed
 * @param {() => void} refresh
 * @returns {ReturnType<typeof upsert>}
 */
export function vhostForm(fixedName, listed, refresh) {
  const types = [...(fixedName ? [] : [["", "Broker default"]]), "classic", "quorum", "stream"];
  const fields = [
    { name: "description", label: "Description" }, { name: "tags", label: "Tags (comma-separated)" },
    { name: "default_queue_type", label: "Default queue type", options: types },
  ];
  return upsert({
    title: fixedName ? "Update this virtual host" : "Add a virtual host",
    action: fixedName ? "Update virtual host" : "Add virtual host",
    fields: fixedName ? fields : [{ name: "name", label: "Name", required: true }, ...fields],
    keys: fixedName ? [] : ["name"],
    listed: ({ name = fixedName }) => listed(name),
    fetch: ({ name = fixedName }) => find(path("vhosts", name)),
    values: ({ description, tags, default_queue_type }) => ({ description, tags: tags.join(", "), default_queue_type }),
    describe: ({ name = fixedName }) => `virtual host “${name}”`,
    async save({ name = fixedName, tags, ...settings }, stored) {
      await ask("PUT", path("vhosts", name), { ...settings, tags: tags.split(",").map((word) => word.trim()).filter(Boolean) });
      refresh();
      return `Virtual host “${name}” ${stored ? "updated" : "added"}.`;
    },
  });
}

/**
 * @param {string[]} names the virtual host's name
 * @param {URLSearchParams} _query
 * @param {() => void} refresh
 * @returns {import("./route.js").View}
 */
export function view([name], _query, refresh) {
  let vhost;
  const stats = h("div", { class: "stats" });
  const about = h("div");
  const charts = [lengths(), rates([["publish", "Publish"], ["deliver_get", "Deliver / get"], ["ack", "Consumer ack"]])];
  const sections = [limitSection("vhost", name, refresh), ...[PERMISSIONS, TOPIC_PERMISSIONS].map((kind) => permissionSection(kind, { vhost: name }, refresh))];
  const [limits, ...permissions] = sections.map((section) => section.node);
  const editor = vhostForm(name, () => vhost, refresh);
  const node = h("div", {},
    h("div", { class: "head" }, h("a", { class: "link", href: "#/vhosts" }, "Virtual hosts"), h("h1", {}, `Virtual host ${name}`), h("span", { class: "grow" }),
      deleteVhostButton(name, () => { location.hash = "#/vhosts"; })),
    stats, h("div", { class: "row" }, charts.map((chart) => chart.node)), h("div", { class: "row" }, box("Details", about), limits), editor.node, permissions);
  async function update() {
    const [found, counts] = await Promise.all([get(`${path("vhosts", name)}?${range()}`), countObjects(name), ...sections.map((section) => section.update())]);
    vhost = found;
    editor.load();
    const count = (label) => stat(label, number(counts[label.toLowerCase()]), { href: `#/${label.toLowerCase()}?${new URLSearchParams({ vhost: name })}` });
    stats.replaceChildren(stat("Ready", number(vhost.messages_ready)), stat("Unacked", number(vhost.messages_unacknowledged)), ...["Queues", "Exchanges", "Connections"].map(count));
    about.replaceChildren(facts([
      ["Description", vhost.description || "none"], ["Tags", vhost.tags.length ? vhost.tags.map((text) => tag(text)) : "none"], ["Default queue type", vhost.default_queue_type],
      ["Deletion protection", vhost.protected_from_deletion ? "enabled" : "disabled"], ["Tracing", vhost.tracing ? "enabled" : "disabled"],
    ]));
    const past = await pastOf({ vhost: name });
    for (const chart of charts) chart.update(vhost, past);
  }
  return { node, update };
}
