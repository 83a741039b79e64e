// Adds typed inputs with help texts to a form's JSON field. The JSON is what the form submits, and
// the two views update each other, so a key without an input is never lost.

import { bytes, duration, h } from "./dom.js";
import { isObject, parse } from "./json.js";

/** @typedef {import("./settings.js").Setting} Setting */

/**
 * @param {HTMLFormElement} form
 * @param {string} name the JSON field
 * @param {() => Setting[]} settings the settings that suit the form's other fields
 */
export function guide(form, name, settings) {
  const json = form.elements.namedItem(name);
  const rows = h("div", { class: "settings" });
  const offers = h("div", { class: "offers" });
  json.closest("label").before(h("div", { class: "wide" }, rows, offers));
  /** Keys that have an input but no value yet. */
  const pending = new Set();

  /** @returns {Record<string, any> | null} null while the JSON is invalid */
  function read() {
    try {
      const value = parse(json.value || "{}");
      return isObject(value) ? value : null;
    } catch {
      return null;
    }
  }

  function write(key, value) {
    const all = { ...read(), [key]: value };
    const text = JSON.stringify(all);
    json.value = text === "{}" ? "" : text;
    if (value === undefined) pending.add(key);
    else pending.delete(key);
  }

  function add({ key, type }) {
    write(key, Array.isArray(type) ? type[0] : { boolean: true, text: "" }[type]);
    render();
    rows.querySelector(`[data-key="${key}"]`).focus();
  }

  function remove({ key }) {
    write(key, undefined);
    pending.delete(key);
    render();
  }

  function render() {
    const values = read();
    const isUsed = ({ key }) => values && (key in values || pending.has(key));
    rows.replaceChildren(...settings().filter(isUsed).map((setting) => row(setting, values[setting.key], write, remove)));
    offers.replaceChildren(...settings().filter((setting) => !isUsed(setting)).map((setting) =>
      h("button", { type: "button", title: setting.help, disabled: !values, onclick: () => add(setting) }, `+ ${setting.label}`)));
  }

  const offered = () => settings().map(({ key }) => key).join();
  let shown = offered();
  // Rendering on every change would replace a button between mouse down and mouse up.
  function renderIfOffersChanged() {
    if (shown !== offered()) render();
    shown = offered();
  }

  json.addEventListener("input", render);
  json.addEventListener("change", (event) => {
    if (event.isTrusted) return;
    pending.clear();
    render();
  });
  form.addEventListener("input", renderIfOffersChanged);
  render();
}

/**
 * @param {Setting} setting
 * @param {any} value
 * @param {(key: string, value: any) => void} write
 * @param {(setting: Setting) => void} remove
 * @returns {HTMLElement}
 */
function row(setting, value, write, remove) {
  const { key, label, type, help } = setting;
  const input = inputFor(type, value);
  const amount = h("span", { class: "soft" });
  const showAmount = () => { amount.textContent = inWords(type, Number(input.value)); };
  input.dataset.key = key;
  input.addEventListener("input", () => {
    write(key, valueOf(type, input.value));
    showAmount();
  });
  showAmount();
  return h("div", { class: "setting" },
    h("label", { class: "field" }, `${label}${{ ms: " (ms)", bytes: " (bytes)" }[type] ?? ""}`, input),
    h("div", {}, h("span", { class: "mono" }, key), " ", amount, h("div", { class: "soft" }, help)),
    h("button", { type: "button", "aria-label": `Remove ${key}`, onclick: () => remove(setting) }, "Remove"));
}

/**
 * @param {Setting["type"]} type
 * @param {any} value
 * @returns {HTMLInputElement | HTMLSelectElement}
 */
function inputFor(type, value) {
  const text = typeof value === "string" && type !== "json" ? value : JSON.stringify(value) ?? "";
  if (type === "text") return h("input", { value: text });
  if (type === "json") return h("input", { value: text, required: true });
  if (type !== "boolean" && !Array.isArray(type)) return h("input", { type: "number", value: text, required: true });
  const choices = new Set([...(type === "boolean" ? ["true", "false"] : type), text]);
  return h("select", {}, [...choices].map((choice) => h("option", { selected: choice === text }, choice)));
}

/**
 * @param {Setting["type"]} type
 * @param {string} text
 * @returns {any} undefined for an empty number
 */
function valueOf(type, text) {
  if (type === "text" || Array.isArray(type)) return text;
  if (text === "") return undefined;
  try {
    return parse(text);
  } catch {
    // A number input accepts leading zeros, and JSON does not.
    return type === "json" ? text : Number(text);
  }
}

/**
 * @param {Setting["type"]} type
 * @param {number} amount
 * @returns {string} a large time or size in a readable unit
 */
function inWords(type, amount) {
  if (!(amount >= 1000)) return "";
  return { ms: `≈ ${duration(amount)}`, bytes: `≈ ${bytes(amount)}` }[type] ?? "";
}
