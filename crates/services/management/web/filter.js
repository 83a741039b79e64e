// The workbench's filter: its form, its query string in the page's address, and its JSON for the API.

import { AMQP10_PROPERTIES } from "./amqp10.js";
import { form, h } from "./dom.js";
import { PROPERTIES } from "./publish.js";

const AGE = { placeholder: "30m, 2h or 7d", pattern: String.raw`\s*\d+\s*[smhd]?\s*`, title: "A number and a unit: s, m, h or d" };
const UNIT_SECONDS = { "": 1, s: 1, m: 60, h: 3600, d: 86400 };

const FIELDS = [
  { name: "body", label: "Body contains", type: "search" },
  { name: "routing_key", label: "Routing key" },
  { name: "died_in", label: "Source queue" },
  { name: "reason", label: "Reason", options: [["", "any"], "rejected", "expired", "maxlen", "delivery_limit"] },
  { name: "dead_letter_reason", label: "Consumer's reason" },
  { name: "older_than", label: "Older than", ...AGE },
  { name: "newer_than", label: "Newer than", ...AGE },
  { name: "position", label: "Start at position", type: "number", min: 1, placeholder: "1" },
];

/** Conditions on a named value, which can repeat. The address holds each as NAME=VALUE, or NAME for any value. */
const NAMED = {
  headers: { label: "Header", example: "tenant" },
  properties: { label: "Property" },
  json: { label: "JSON field", example: "customer.id" },
};

/**
 * @param {string} condition
 * @returns {[string, string | null]}
 */
function splitCondition(condition) {
  const [, name, value = null] = /^([^=]*)(?:=(.*))?$/s.exec(condition);
  return [name.replaceAll("%3D", "=").replaceAll("%25", "%"), value];
}

/**
 * @param {string} name
 * @param {string} value
 * @returns {string}
 */
const joinCondition = (name, value) => name.replaceAll("%", "%25").replaceAll("=", "%3D") + (value === "" ? "" : `=${value}`);

/**
 * @param {URLSearchParams} query
 * @returns {Record<string, any>} the API's filter
 * @throws {Error} rather than drop a condition, which would select more messages
 */
export function filterOf(query) {
  const filter = {};
  for (const { name, label } of FIELDS.filter(({ name }) => name !== "position" && query.get(name))) {
    filter[name] = name.endsWith("_than") ? seconds(label, query.get(name)) : query.get(name);
  }
  for (const [kind, { label }] of Object.entries(NAMED).filter(([kind]) => query.has(kind))) {
    const conditions = query.getAll(kind).map(splitCondition);
    filter[kind] = Object.fromEntries(conditions);
    if (Object.keys(filter[kind]).length < conditions.length) throw new Error(`${label}: each name can have only one condition.`);
  }
  return filter;
}

/**
 * @param {string} label
 * @param {string} text
 * @returns {number}
 */
function seconds(label, text) {
  const match = /^\s*(\d+)\s*([smhd]?)\s*$/.exec(text);
  if (!match) throw new Error(`${label}: “${text}” is not an age. Example: ${AGE.placeholder}.`);
  return Number(match[1]) * UNIT_SECONDS[match[2]];
}

/**
 * @param {string} kind
 * @param {[string, string | null]} condition
 * @returns {HTMLElement}
 */
function conditionRow(kind, [name, value]) {
  const { label, example } = NAMED[kind];
  const key = kind === "properties"
    ? h("select", {}, [...new Set([name || "message_id", ...PROPERTIES, ...AMQP10_PROPERTIES])].map((property) => h("option", {}, property)))
    : h("input", { value: name, required: true, placeholder: example });
  const row = h("div", { class: "condition", "data-kind": kind },
    h("label", { class: "field" }, label, key), h("label", { class: "field" }, "Equals", h("input", { value: value ?? "", placeholder: "any value" })),
    h("button", { type: "button", onclick: () => row.remove() }, "Remove"));
  return row;
}

/**
 * @param {(query: URLSearchParams) => void} search
 * @returns {{ node: HTMLFormElement, show: (query: URLSearchParams) => void }}
 */
export function filterForm(search) {
  const rows = h("div");
  const node = form(FIELDS, "Search", async (values) => {
    const query = new URLSearchParams(Object.entries(values).filter(([, value]) => value !== ""));
    for (const row of rows.children) query.append(row.dataset.kind, joinCondition(...[...row.querySelectorAll("input, select")].map(({ value }) => value)));
    filterOf(query);
    search(query);
  });
  function add(kind) {
    rows.append(conditionRow(kind, ["", null]));
    rows.lastChild.querySelector("input").focus();
  }
  const offers = Object.entries(NAMED).map(([kind, { label }]) => h("button", { type: "button", onclick: () => add(kind) }, `+ ${label}`));
  node.querySelector(".actions").before(h("div", { class: "wide" }, rows, h("div", { class: "offers" }, offers)));
  node.querySelector("[type=submit]").after(h("button", { type: "button", onclick: () => search(new URLSearchParams()) }, "Clear"));
  function show(query) {
    for (const { name } of FIELDS) node.elements.namedItem(name).value = query.get(name) ?? "";
    rows.replaceChildren(...Object.keys(NAMED).flatMap((kind) => query.getAll(kind).map((condition) => conditionRow(kind, splitCondition(condition)))));
  }
  return { node, show };
}
