// Forms that add or update an object. A PUT replaces the whole object, so these forms show the
// stored values, keep those that the user did not edit, and ask before replacing unseen ones.

import { fold, form, h } from "./dom.js";

/** The keys that stay in the form after it is submitted. */
const KEPT_KEYS = ["vhost", "kind"];

/** @typedef {Record<string, string>} Values the text of form fields, by name */

/**
 * @typedef {object} Upsert
 * @property {string} title
 * @property {string} action the button's text
 * @property {object[]} fields as for `form`
 * @property {string[]} keys the fields that identify the object
 * @property {(key: Values) => any} listed finds the object in the list on the page
 * @property {(key: Values) => Promise<any>} fetch reads the object from the broker; null if there is none
 * @property {(object: any) => Values} values the fields of an object, other than its keys
 * @property {(key: Values) => string} describe names the object
 * @property {(values: Record<string, any>, stored: any) => Promise<string | undefined>} save
 */

/**
 * @param {Upsert} options
 * @returns {{ node: HTMLDetailsElement, load: () => void, editButton: (key: Values) => HTMLElement }}
 *   call `load` whenever the list has been refreshed
 */
export function upsert({ title, action, fields, keys, listed, fetch, values, describe, save }) {
  const inputs = form(fields, action, submit);
  const node = fold(title, inputs);
  const field = (name) => inputs.elements.namedItem(name);
  const key = () => Object.fromEntries(keys.map((name) => [name, field(name).value]));
  const others = fields.map(({ name }) => name).filter((name) => !keys.includes(name));
  const defaults = Object.fromEntries(others.map((name) => [name, field(name).value]));
  /** The text that the form itself last put into each field. Any other text is the user's. */
  const filled = { ...defaults };
  /** The values for an object that does not exist. After Edit, a new name makes a copy. */
  let template = defaults;
  /** The stored values that the user has seen for the present key. */
  let seen = {};
  const isEdited = (name) => field(name).value !== filled[name];

  function fill(name, text) {
    field(name).value = text;
    filled[name] = field(name).value;
    field(name).dispatchEvent(new Event("change"));
  }

  function load() {
    const object = listed(key());
    const stored = object ? values(object) : {};
    for (const name of others.filter((name) => !isEdited(name))) {
      const text = stored[name] ?? template[name];
      if (text !== filled[name]) fill(name, text);
      seen[name] = stored[name];
    }
  }

  async function submit(entered) {
    const wanted = key();
    const object = await fetch(wanted);
    const stored = Object.entries(object ? values(object) : {});
    const replaced = stored.filter(([name, text]) => isEdited(name) && text !== seen[name] && text !== field(name).value);
    const changes = replaced.map(([name, text]) => `${name}: ${text || "(empty)"} → ${field(name).value || "(empty)"}`);
    if (changes.length && !confirm(`Replace the current settings of ${describe(wanted)}?\n\n${changes.join("\n")}`)) return undefined;
    const kept = stored.filter(([name]) => !isEdited(name));
    const isJson = (name) => field(name).dataset.json;
    const result = await save({ ...entered, ...Object.fromEntries(kept.map(([name, text]) => [name, isJson(name) ? object[name] : text])) }, object);
    // The next object must not inherit this one's password or tags.
    if (result !== undefined) reset();
    return result;
  }

  function reset() {
    template = defaults;
    seen = {};
    for (const name of keys.filter((name) => !KEPT_KEYS.includes(name))) field(name).value = "";
    for (const name of others) fill(name, defaults[name]);
  }

  function edit(wanted) {
    reset();
    for (const name of keys) field(name).value = wanted[name];
    load();
    template = { ...filled };
    inputs.dispatchEvent(new Event("input"));
    node.open = true;
    node.scrollIntoView({ block: "nearest" });
    field(others[0]).focus();
  }

  for (const name of keys) {
    field(name).addEventListener("input", () => {
      seen = {};
      load();
    });
  }
  return { node, load, editButton: (wanted) => h("button", { type: "button", onclick: () => edit(wanted) }, "Edit") };
}
