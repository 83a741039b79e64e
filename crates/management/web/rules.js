// Policies, and definitions up and down.

import { ask, get, path } from "./api.js";
import { box, change, danger, fold, form, h, note, number, pairs, table, tell } from "./dom.js";

export function policies(_names, _query, refresh) {
  const columns = (kind) => [
    { title: "Name", cell: (p) => p.name }, { title: "Virtual host", cell: (p) => p.vhost }, { title: "Pattern", cell: (p) => h("span", { class: "mono" }, p.pattern) },
    { title: "Applies to", cell: (p) => p["apply-to"] }, { title: "Definition", cell: (p) => pairs(p.definition) },
    { title: "Priority", number: true, cell: (p) => p.priority },
    { title: "", cell: (p) => [
      change(set, { ...p, kind, definition: JSON.stringify(p.definition) }),
      danger("Delete", `Delete policy ${p.name}?`, async () => { await ask("DELETE", `${kind}/${path(p.vhost, p.name)}`); refresh(); }),
    ] },
  ];
  const own = table(columns("policies"), { cards: true, empty: "No policies. A policy applies settings to all matching queues or exchanges, including existing ones." });
  const operator = table(columns("operator-policies"), { cards: true, empty: "No operator policies. An operator policy sets limits that clients and other policies cannot exceed." });
  const set = fold("Set a policy", form([
    { name: "kind", label: "Kind", options: ["policies", "operator-policies"] }, { name: "vhost", label: "Virtual host", value: "/" }, { name: "name", label: "Name", required: true },
    { name: "pattern", label: "Pattern", value: "^" }, { name: "apply-to", label: "Applies to", options: ["queues", "exchanges", "all", "classic_queues", "quorum_queues", "streams"] },
    { name: "priority", label: "Priority", type: "number", value: 0 }, { name: "definition", label: "Definition (JSON)", type: "textarea", json: '{"max-length": 100000}', required: true, wide: true },
  ], "Set policy", async ({ kind, vhost, name, priority, ...rest }) => {
    await ask("PUT", `${kind}/${path(vhost, name)}`, { ...rest, priority: Number(priority) });
    refresh();
    return `Policy ${name} saved.`;
  }));
  const node = h("div", {}, h("div", { class: "head" }, h("h1", {}, "Policies")), h("div", { class: "box flush" }, own.node),
    box("Operator policies", h("div", { class: "box flush" }, operator.node)), set);
  async function update() {
    const [mine, theirs] = await Promise.all([get("policies"), get("operator-policies")]);
    own.show(mine);
    operator.show(theirs);
  }
  return { node, update };
}

function exported(text) {
  try { return JSON.parse(text); } catch { throw new Error("This file is not valid JSON. Choose a definitions file exported by leveret or RabbitMQ."); }
}

export function definitions() {
  const summary = h("p", { class: "soft" });
  const download = async () => {
    const all = await get("definitions");
    const url = URL.createObjectURL(new Blob([`${JSON.stringify(all, null, 2)}\n`], { type: "application/json" }));
    h("a", { href: url, download: `leveret-${new Date().toISOString().slice(0, 10)}.json` }).click();
    setTimeout(() => URL.revokeObjectURL(url), 10000);
  };
  const file = h("input", { type: "file", accept: "application/json,.json", "aria-label": "Definitions file" });
  const upload = h("button", { class: "main", type: "button", onclick: () => tell(async () => {
    if (!file.files.length) throw new Error("Choose a file first.");
    await ask("POST", "definitions", exported(await file.files[0].text()));
    note("Definitions imported.");
    await update();
  }) }, "Import");
  const node = h("div", {}, h("div", { class: "head" }, h("h1", {}, "Definitions")),
    box("Export", summary, h("button", { type: "button", onclick: () => tell(download) }, "Download")),
    box("Import", h("p", { class: "soft" }, "Import a file exported by RabbitMQ or leveret. Existing queues and exchanges are not changed. Virtual host settings, users, permissions and policies in the file replace those of the same name."), h("div", { class: "head" }, file, upload)));
  async function update() {
    const all = await get("definitions");
    const names = { vhosts: "virtual hosts", users: "users", permissions: "permissions", policies: "policies", exchanges: "exchanges", queues: "queues", bindings: "bindings" };
    const counted = Object.entries(names).filter(([key]) => all[key]?.length).map(([key, name]) => `${name} (${number(all[key].length)})`);
    summary.textContent = `The export contains no messages. It includes: ${counted.join(", ")}.`;
  }
  return { node, update };
}
