// Exports and imports definitions. An import first lists the existing objects that it replaces.

import { ask, get, path, request } from "./api.js";
import { box, download, h, plural, tell } from "./dom.js";
import { indent, isObject, parse } from "./json.js";
import { heading } from "./route.js";
import { selectedVhost } from "./session.js";

/** @typedef {Record<string, any>} Definitions */

/** The sections whose entries replace existing ones, each with the fields that identify an entry. */
const REPLACED = [
  ["users", "Users (password and tags)", ["name"]],
  ["vhosts", "Virtual host settings", ["name"]],
  ["permissions", "Permissions", ["user", "vhost"]],
  ["topic_permissions", "Topic permissions", ["user", "exchange", "vhost"]],
  ["policies", "Policies", ["name", "vhost"]],
  ["parameters", "Parameters", ["component", "name", "vhost"]],
  ["global_parameters", "Global parameters", ["name"]],
];

const NAMES_SHOWN = 8;

/**
 * @param {Definitions} definitions
 * @param {string} section
 * @param {string | null} vhost the virtual host of entries that name none
 * @returns {Record<string, any>[]} the entries, with field names in lower case as the broker reads them
 */
function entriesOf(definitions, section, vhost) {
  const entries = Array.isArray(definitions[section]) ? definitions[section].filter(isObject) : [];
  return entries.map((entry) => ({ vhost, ...Object.fromEntries(Object.entries(entry).map(([key, value]) => [key.toLowerCase(), value])) }));
}

/**
 * @param {Definitions} file
 * @param {Definitions} broker
 * @param {string} section
 * @param {string[]} keys
 * @param {string | null} vhost
 * @returns {{ present: Record<string, any>[], absent: Record<string, any>[] }} the file's entries that the broker has and lacks
 */
function compare(file, broker, section, keys, vhost) {
  const id = (entry) => JSON.stringify(keys.map((key) => entry[key] ?? ""));
  const existing = new Set(entriesOf(broker, section, vhost).map(id));
  const entries = entriesOf(file, section, vhost);
  return { present: entries.filter((entry) => existing.has(id(entry))), absent: entries.filter((entry) => !existing.has(id(entry))) };
}

/**
 * @param {Definitions} file
 * @param {Definitions} broker
 * @param {string | null} vhost
 * @returns {string[]} a line for each section in which the import replaces objects
 */
function replacements(file, broker, vhost) {
  return REPLACED.flatMap(([section, label, keys]) => {
    const names = compare(file, broker, section, keys, vhost).present
      .map((entry) => keys.map((key) => (key === "vhost" ? `in ${entry.vhost}` : entry[key])).join(" "));
    const more = names.length > NAMES_SHOWN ? ` and ${names.length - NAMES_SHOWN} more` : "";
    return names.length ? [`${label}: ${names.slice(0, NAMES_SHOWN).join(", ")}${more}`] : [];
  });
}

/**
 * @param {File} upload
 * @param {string | null} vhost
 * @returns {Promise<string[] | null>} a report; null if the user cancelled
 */
async function importFile(upload, vhost) {
  const file = await upload.text().then(parse).catch(() => null);
  if (!isObject(file)) throw new Error("This file is not valid JSON. Choose a definitions file exported by leveret or RabbitMQ.");
  const before = await get("definitions");
  const replaced = replacements(file, before, vhost);
  const target = vhost === null ? "" : ` into virtual host “${vhost}”`;
  if (replaced.length && !confirm(`Import ${upload.name}${target}? It replaces these existing objects:\n\n${replaced.join("\n")}`)) return null;
  await ask("POST", vhost === null ? "definitions" : path("definitions", vhost), upload);
  const kept = ["queues", "exchanges"].flatMap((section) => compare(file, before, section, ["vhost", "name"], vhost).present);
  const bindingKeys = ["vhost", "source", "destination", "destination_type", "routing_key"];
  const skipped = compare(file, await get("definitions"), "bindings", bindingKeys, vhost).absent.filter(({ source }) => source);
  return [
    `Imported ${upload.name}${target}.`,
    ...replaced.map((line) => `Replaced. ${line}`),
    kept.length > 0 && `Queues and exchanges that already existed and keep their settings: ${kept.length}.`,
    skipped.length > 0 && `Skipped ${plural(skipped.length, "binding")} whose source or destination is missing or exclusive. The broker's log lists them.`,
  ].filter(Boolean);
}

/** @returns {import("./route.js").View} */
export function view() {
  const vhost = selectedVhost();
  async function exportFile() {
    const text = await (await request("GET", vhost === null ? "definitions" : path("definitions", vhost))).text();
    download(new Blob([indent(text), "\n"], { type: "application/json" }), `leveret-${vhost === null ? "" : `${vhost}-`}${new Date().toISOString().slice(0, 10)}.json`);
  }
  const file = h("input", { type: "file", accept: "application/json,.json", "aria-label": "Definitions file" });
  const report = h("div", { role: "status" });
  const upload = h("button", { class: "main", type: "button", onclick: async () => {
    report.replaceChildren();
    upload.disabled = true;
    await tell(async () => {
      if (!file.files.length) throw new Error("Choose a file first.");
      const lines = await importFile(file.files[0], vhost);
      report.replaceChildren(...(lines ?? ["Nothing was imported."]).map((line) => h("p", {}, line)));
      return lines ? "Definitions imported." : undefined;
    }, (text) => report.replaceChildren(h("p", { class: "problem" }, text)));
    upload.disabled = false;
  } }, "Import");
  const contents = vhost === null ? "virtual hosts, users with their password hashes, permissions, policies" : "this virtual host's policies";
  const scope = vhost === null ? "" : " Entries that name no virtual host go into this one; all others go where the file says.";
  const node = h("div", {}, h("div", { class: "head" }, heading("Definitions", vhost)),
    box("Export", h("p", { class: "soft" }, `The file contains ${contents}, parameters, exchanges, queues and bindings, but no messages.`),
      h("button", { type: "button", onclick: () => tell(exportFile) }, "Download")),
    box("Import", h("p", { class: "soft" }, "Import a file exported by RabbitMQ or leveret. Existing queues and exchanges are not changed. "
      + `Virtual host settings, users, permissions, policies and parameters replace those of the same name, after a confirmation.${scope}`),
    h("div", { class: "head" }, file, upload), report));
  return { node, update: async () => {} };
}
