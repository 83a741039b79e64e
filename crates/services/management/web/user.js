// The page of one user, and the form that adds or updates a user.

import { limitSection, PERMISSIONS, permissionSection, TOPIC_PERMISSIONS } from "./access.js";
import { ask, find, get, logIn, path } from "./api.js";
import { box, danger, facts, h, number, tag } from "./dom.js";
import { describe } from "./route.js";
import { session } from "./session.js";
import { upsert } from "./upsert.js";

/** @typedef {{ name: string, tags: string[], password_hash: string, hashing_algorithm: string }} User */

const TAGS = ["administrator", "monitoring", "policymaker", "management", "impersonator"];

/**
 * @param {User} user
 * @returns {HTMLElement[]}
 */
export const userTags = (user) => user.tags.map((name) => tag(name, name === "administrator" ? "warn" : ""));

/**
 * @param {string} name
 * @param {() => void} done
 * @returns {HTMLElement}
 */
export function deleteUserButton(name, done) {
  const self = name === session.name ? " You are logged in as this user and will be logged out." : "";
  return danger("Delete", `Delete user “${name}” with its permissions in all virtual hosts? This closes the user's connections.${self}`, async () => {
    await ask("DELETE", path("users", name));
    done();
    return `User “${name}” deleted.`;
  });
}

/**
 * @param {string | null} fixedName the page's user; null to ask for a name
 * @param {(name: string) => User | undefined} listed
 * @param {() => void} refresh
 * @returns {ReturnType<typeof upsert>}
 */
export function userForm(fixedName, listed, refresh) {
  const fields = [
    { name: "password", label: "Password", type: "password", autocomplete: "new-password", placeholder: "unchanged" },
    { name: "tags", label: "Tags (comma-separated)", placeholder: "none", suggest: () => TAGS },
  ];
  const grant = { name: "vhost", label: "Grant full access to virtual host", placeholder: "unchanged", suggest: () => session.vhosts };
  return upsert({
    title: fixedName ? "Update this user" : "Add or update a user",
    action: fixedName ? "Update user" : "Set user",
    fields: fixedName ? fields : [{ name: "name", label: "Name", required: true }, ...fields, grant],
    keys: fixedName ? [] : ["name"],
    listed: ({ name = fixedName }) => listed(name),
    fetch: ({ name = fixedName }) => find(path("users", name)),
    values: (user) => ({ tags: user.tags.join(", ") }),
    describe: ({ name = fixedName }) => `user “${name}”`,
    save: (values, stored) => saveUser({ name: fixedName, ...values }, stored).finally(refresh),
  });
}

/**
 * @param {{ name: string, password: string, tags: string, vhost?: string }} values
 * @param {User | null} stored
 * @returns {Promise<string | undefined>} the outcome; undefined if the user cancelled
 */
async function saveUser({ name, password, tags: text, vhost }, stored) {
  const tags = text.split(",").map((word) => word.trim()).filter(Boolean);
  const isSelf = name === session.name;
  if (isSelf && !tags.includes("administrator") && !confirm("Remove your own administrator tag? You cannot undo this yourself.")) return undefined;
  const restricted = vhost && await find(path("permissions", vhost, name));
  if (restricted && PERMISSIONS.patterns.some((pattern) => restricted[pattern] !== ".*")
    && !confirm(`Replace the restricted permissions of ${describe("user", name, vhost)} with full access?`)) return undefined;
  const { password_hash = "", hashing_algorithm } = stored ?? {};
  await ask("PUT", path("users", name), { tags, ...(password ? { password } : { password_hash, hashing_algorithm }) });
  if (isSelf && password) logIn(name, password);
  if (vhost) {
    await ask("PUT", path("permissions", vhost, name), { configure: ".*", write: ".*", read: ".*" }).catch((error) => {
      throw new Error(`User “${name}” was saved, but access to “${vhost}” could not be granted: ${error.message}`);
    });
  }
  const saved = `User “${name}” ${stored ? "updated" : "added"}.`;
  if (!password && !password_hash) return `${saved} The user has no password and cannot log in with one.`;
  return stored || vhost ? saved : `${saved} Set permissions in a virtual host to let the user connect.`;
}

/**
 * @param {string[]} names the user's name
 * @param {URLSearchParams} _query
 * @param {() => void} refresh
 * @returns {import("./route.js").View}
 */
export function view([name], _query, refresh) {
  let user;
  const about = h("div");
  const sections = [limitSection("user", name, refresh), ...[PERMISSIONS, TOPIC_PERMISSIONS].map((kind) => permissionSection(kind, { user: name }, refresh))];
  const [limits, ...permissions] = sections.map((section) => section.node);
  const editor = userForm(name, () => user, refresh);
  const node = h("div", {},
    h("div", { class: "head" }, h("a", { class: "link", href: "#/users" }, "Users"), h("h1", {}, `User ${name}`), h("span", { class: "grow" }),
      deleteUserButton(name, () => { location.hash = "#/users"; })),
    h("div", { class: "row" }, box("Details", about), limits), editor.node, permissions);
  async function update() {
    const [found, connections] = await Promise.all([
      get(path("users", name)), get(`${path("connections", "username", name)}?page=1&page_size=1&columns=name`), ...sections.map((section) => section.update()),
    ]);
    user = found;
    editor.load();
    about.replaceChildren(facts([
      ["Tags", user.tags.length ? userTags(user) : "none"], ["Can log in with password", user.password_hash ? "yes" : "no"], ["Connections", number(connections.total_count)],
    ]));
  }
  return { node, update };
}
