// Users with their permissions, and virtual hosts.

import { ask, get, path } from "./api.js";
import { box, change, danger, fold, form, h, number, rate, table, tag } from "./dom.js";

export function users(_names, _query, refresh) {
  let all = [];
  const list = table([
    { title: "Name", cell: (u) => u.name },
    { title: "Tags", cell: (u) => (Array.isArray(u.tags) ? u.tags : u.tags.split(",")).filter(Boolean).map((name) => tag(name, name === "administrator" ? "warn" : "")) },
    { title: "Password", cell: (u) => (u.password_hash ? "yes" : "none") },
    { title: "Virtual hosts", cell: (u) => (u.vhosts.length ? u.vhosts.map((name) => tag(name)) : h("span", { class: "soft" }, "none")) },
    { title: "", cell: (u) => [change(set, { name: u.name, tags: String(u.tags), password: "", vhost: "" }), danger("Delete", `Delete user ${u.name}? This closes the user's connections.`, async () => { await ask("DELETE", `users/${path(u.name)}`); refresh(); })] },
  ], { cards: true });
  const rights = table([
    { title: "User", cell: (p) => p.user }, { title: "Virtual host", cell: (p) => p.vhost },
    ...["configure", "write", "read"].map((name) => ({ title: name[0].toUpperCase() + name.slice(1), cell: (p) => h("span", { class: "mono" }, p[name] || "none") })),
    { title: "", cell: (p) => [change(allow, p), danger("Remove", `Revoke the permissions of ${p.user} in ${p.vhost}?`, async () => { await ask("DELETE", `permissions/${path(p.vhost, p.user)}`); refresh(); })] },
  ], { cards: true, empty: "No permissions are set." });
  const set = fold("Add or update a user", form([
    { name: "name", label: "Name", required: true }, { name: "password", label: "Password", type: "password", autocomplete: "new-password", placeholder: "unchanged" },
    { name: "tags", label: "Tags (comma-separated)", placeholder: "monitoring" },
    { name: "vhost", label: "Grant full access to virtual host", placeholder: "unchanged" },
  ], "Set user", async ({ name, password, tags, vhost }) => {
    // Whoever has a password keeps it unless a new one is given.
    const { password_hash = "", hashing_algorithm, vhosts = [] } = all.find((user) => user.name === name) ?? {};
    await ask("PUT", `users/${path(name)}`, { tags, ...(password ? { password } : { password_hash, hashing_algorithm }) });
    refresh();
    if (vhost) {
      await ask("PUT", `permissions/${path(vhost, name)}`, { configure: ".*", write: ".*", read: ".*" })
        .catch((error) => { throw new Error(`User ${name} was saved, but access to ${vhost} could not be granted: ${error.message}`); });
    }
    if (!password && !password_hash) return `User ${name} saved without a password, so password login is disabled.`;
    return vhost || vhosts.length ? `User ${name} saved.` : `User ${name} saved. Grant permissions in a virtual host to let the user connect.`;
  }));
  const allow = fold("Set permissions", form([
    { name: "user", label: "User", required: true }, { name: "vhost", label: "Virtual host", value: "/" },
    { name: "configure", label: "Configure", value: ".*" }, { name: "write", label: "Write", value: ".*" }, { name: "read", label: "Read", value: ".*" },
  ], "Set permissions", async ({ user, vhost, ...patterns }) => {
    await ask("PUT", `permissions/${path(vhost, user)}`, patterns);
    refresh();
    return `Permissions of ${user} saved.`;
  }));
  const node = h("div", {}, h("div", { class: "head" }, h("h1", {}, "Users")), h("div", { class: "box flush" }, list.node), set,
    box("Permissions", h("div", { class: "box flush" }, rights.node)), allow);
  async function update() {
    const [known, permissions] = await Promise.all([get("users"), get("permissions")]);
    all = known.map((user) => ({ ...user, vhosts: permissions.filter((p) => p.user === user.name).map((p) => p.vhost) }));
    list.show(all);
    rights.show(permissions);
  }
  return { node, update };
}

export function vhosts(_names, _query, refresh) {
  const list = table([
    { title: "Name", cell: (v) => v.name },
    { title: "Description", minor: true, cell: (v) => v.description },
    { title: "Tags", minor: true, cell: (v) => (v.tags ?? []).map((name) => tag(name)) },
    { title: "Ready", number: true, cell: (v) => number(v.messages_ready ?? 0) },
    { title: "Unacked", number: true, minor: true, cell: (v) => number(v.messages_unacknowledged ?? 0) },
    { title: "In /s", number: true, minor: true, cell: (v) => rate(v.message_stats?.publish_details?.rate) },
    { title: "Out /s", number: true, minor: true, cell: (v) => rate(v.message_stats?.deliver_get_details?.rate) },
    { title: "", cell: (v) => danger("Delete", `Delete virtual host ${v.name} with all its queues and messages?`, async () => { await ask("DELETE", `vhosts/${path(v.name)}`); refresh(); }) },
  ]);
  const add = form([{ name: "name", label: "Name", required: true }, { name: "description", label: "Description" }, { name: "tags", label: "Tags (comma-separated)" }], "Add virtual host",
    async ({ name, ...rest }) => { await ask("PUT", `vhosts/${path(name)}`, rest); refresh(); return `Virtual host ${name} saved.`; });
  const node = h("div", {}, h("div", { class: "head" }, h("h1", {}, "Virtual hosts")), h("div", { class: "box flush" }, list.node), fold("Add a virtual host", add));
  return { node, update: async () => list.show(await get("vhosts")) };
}
