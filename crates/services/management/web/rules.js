// Policies and operator policies.

import { ask, find, get, path, request } from "./api.js";
import { box, danger, h, pairs, table } from "./dom.js";
import { guide } from "./guided.js";
import { mayManage } from "./permitted.js";
import { describe, heading } from "./route.js";
import { may, scoped, selectedVhost, vhostField } from "./session.js";
import { policyKeys } from "./settings.js";
import { upsert } from "./upsert.js";

const KINDS = { policies: "policy", "operator-policies": "operator policy" };
const APPLY_TO = [["queues", "Queues"], ["exchanges", "Exchanges"], ["all", "Exchanges and queues"], ["classic_queues", "Classic queues"], ["quorum_queues", "Quorum queues"], ["streams", "Streams"]];

export function policies([, wanted], _query, refresh) {
  const all = { policies: [], "operator-policies": [] };
  const mayChange = (kind) => (kind === "policies" ? mayManage() : may("administrator"));
  const columns = (kind) => [
    { title: "Name", cell: (p) => (kind === "policies" && p.name === wanted ? h("mark", {}, p.name) : p.name) },
    { title: "Virtual host", cell: (p) => p.vhost }, { title: "Pattern", cell: (p) => h("span", { class: "mono" }, p.pattern) },
    { title: "Apply to", cell: (p) => p["apply-to"] }, { title: "Definition", cell: (p) => pairs(p.definition) },
    { title: "Priority", number: true, cell: (p) => p.priority },
    { title: "", cell: (p) => (mayChange(kind) ? [
      set.editButton({ ...p, kind }),
      danger("Delete", `Delete ${describe(KINDS[kind], p.name, p.vhost)}?`, async () => { await ask("DELETE", `${kind}/${path(p.vhost, p.name)}`); refresh(); }),
    ] : "") },
  ];
  const own = table(columns("policies"), { cards: true, empty: "No policies. A policy applies settings to all matching queues or exchanges, including existing ones." });
  const operator = table(columns("operator-policies"), { cards: true, empty: "No operator policies. An operator policy sets limits that clients and other policies cannot exceed." });
  const set = upsert({
    title: "Set a policy",
    action: "Set policy",
    fields: [
      { name: "kind", label: "Kind", options: Object.entries(KINDS).filter(([kind]) => kind === "policies" || mayChange(kind)) }, vhostField(), { name: "name", label: "Name", required: true },
      { name: "pattern", label: "Pattern", value: "^" }, { name: "apply-to", label: "Apply to", options: APPLY_TO },
      { name: "priority", label: "Priority", type: "number", value: 0 }, { name: "definition", label: "Definition (JSON)", type: "textarea", json: '{"max-length": 100000}', required: true, wide: true },
    ],
    keys: ["kind", "vhost", "name"],
    listed: ({ kind, vhost, name }) => all[kind].find((p) => p.vhost === vhost && p.name === name),
    fetch: ({ kind, vhost, name }) => find(`${kind}/${path(vhost, name)}`),
    values: (p) => ({ pattern: p.pattern, "apply-to": p["apply-to"], priority: `${p.priority}`, definition: JSON.stringify(p.definition) }),
    describe: ({ kind, vhost, name }) => describe(KINDS[kind], name, vhost),
    async save({ kind, vhost, name, priority, ...rest }) {
      const { headers } = await request("PUT", `${kind}/${path(vhost, name)}`, { ...rest, priority: priority || 0 });
      refresh();
      const warning = headers.get("leveret-warning");
      return `Saved ${describe(KINDS[kind], name, vhost)}.${warning ? ` Warning: ${warning}.` : ""}`;
    },
  });
  const inputs = set.node.querySelector("form");
  inputs.before(h("p", { class: "soft" }, "Only the matching policy with the highest priority applies. A policy does not apply at all to a queue whose type does not support one of its keys."));
  guide(inputs, "definition", () => policyKeys(inputs.elements.kind.value, inputs.elements["apply-to"].value));
  const node = h("div", {}, h("div", { class: "head" }, heading("Policies", selectedVhost())), h("div", { class: "box flush" }, own.node),
    box("Operator policies", h("div", { class: "box flush" }, operator.node)), mayChange("policies") ? set.node : null);
  async function update() {
    [all.policies, all["operator-policies"]] = await Promise.all([get(scoped("policies")), get(scoped("operator-policies"))]);
    own.show(all.policies);
    operator.show(all["operator-policies"]);
    set.load();
  }
  return { node, update };
}
