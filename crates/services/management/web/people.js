// Users with their permissions, and virtual hosts.

import { PERMISSIONS, permissionSection } from "./access.js";
import { get } from "./api.js";
import { h, number, pairs, rate, table, tag } from "./dom.js";
import { linkTo } from "./route.js";
import { may } from "./session.js";
import { deleteUserButton, userForm, userTags } from "./user.js";
import { deleteVhostButton, vhostForm } from "./vhost.js";

export function users(_names, _query, refresh) {
  let all = [];
  const list = table([
    { title: "Name", cell: (u) => linkTo(u.name, "users", u.name) },
    { title: "Tags", cell: userTags },
    { title: "Has password", cell: (u) => (u.password_hash ? "yes" : "no") },
    { title: "Virtual hosts", cell: (u) => (u.vhosts.length ? u.vhosts.map((name) => tag(name)) : h("span", { class: "soft" }, "no access")) },
    { title: "Limits", cell: (u) => pairs(u.limits, "") },
    { title: "", cell: (u) => [set.editButton(u), deleteUserButton(u.name, refresh)] },
  ], { cards: true });
  const rights = permissionSection(PERMISSIONS, {}, refresh);
  const set = userForm(null, (name) => all.find((user) => user.name === name), refresh);
  const node = h("div", {}, h("div", { class: "head" }, h("h1", {}, "Users")), h("div", { class: "box flush" }, list.node), set.node, rights.node);
  async function update() {
    const [known, permissions] = await Promise.all([get("users"), rights.update()]);
    all = known.map((user) => ({ ...user, vhosts: permissions.filter((p) => p.user === user.name).map((p) => p.vhost) }));
    list.show(all);
    set.load();
  }
  return { node, update };
}

export function vhosts(_names, _query, refresh) {
  let all = [];
  const administers = may("administrator");
  const list = table([
    { title: "Name", cell: (v) => (administers ? linkTo(v.name, "vhosts", v.name) : v.name) },
    { title: "Description", minor: true, cell: (v) => v.description },
    { title: "Tags", minor: true, cell: (v) => (v.tags ?? []).map((name) => tag(name)) },
    { title: "Default queue type", minor: true, cell: (v) => v.default_queue_type },
    { title: "Limits", minor: true, cell: (v) => pairs(v.limits, "") },
    { title: "Ready", number: true, cell: (v) => number(v.messages_ready ?? 0) },
    { title: "Unacked", number: true, minor: true, cell: (v) => number(v.messages_unacknowledged ?? 0) },
    { title: "Publish /s", number: true, minor: true, cell: (v) => rate(v.message_stats?.publish_details?.rate) },
    { title: "Deliver /s", number: true, minor: true, cell: (v) => rate(v.message_stats?.deliver_get_details?.rate) },
    { title: "", cell: (v) => (v.protected_from_deletion ? tag("protected") : administers ? deleteVhostButton(v.name, refresh) : "") },
  ]);
  const add = vhostForm(null, (name) => all.find((vhost) => vhost.name === name), refresh);
  const node = h("div", {}, h("div", { class: "head" }, h("h1", {}, "Virtual hosts")), h("div", { class: "box flush" }, list.node), administers ? add.node : null);
  async function update() {
    const [known, limits] = await Promise.all([get("vhosts"), get("vhost-limits")]);
    all = known.map((vhost) => ({ ...vhost, limits: limits.find((entry) => entry.vhost === vhost.name)?.value }));
    list.show(all);
    add.load();
  }
  return { node, update };
}
