// Elements, tables, forms and notes. Text always goes in as text, so names of queues cannot be markup.

export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "value") element.value = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined));
  return element;
}

export function svg(tag, attributes = {}, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children.flat(Infinity));
  return element;
}

export const box = (title, ...children) => h("section", { class: "box" }, title && h("h2", {}, title), ...children);

export const number = (value) => (value === undefined || value === null ? "" : Number(value).toLocaleString("en"));

export function rate(value) {
  const n = Number(value ?? 0);
  return n === 0 ? "0" : Math.abs(n) < 10 ? n.toFixed(1) : Math.round(n).toLocaleString("en");
}

export function bytes(value) {
  let n = Number(value ?? 0);
  for (const unit of ["B", "kB", "MB", "GB"]) {
    if (n < 1000) return `${n < 10 && unit !== "B" ? n.toFixed(1) : Math.round(n)} ${unit}`;
    n /= 1000;
  }
  return `${n.toFixed(1)} TB`;
}

export function duration(ms) {
  const seconds = Math.floor(ms / 1000);
  for (const [name, size] of [["d", 86400], ["h", 3600], ["min", 60]]) {
    if (seconds >= 2 * size) return `${Math.floor(seconds / size)} ${name}`;
  }
  return `${seconds} s`;
}

export const tag = (text, kind = "") => h("span", { class: `tag ${kind}` }, text);

// A list of facts; replaced as a whole when they change.
export function facts(pairs) {
  return h("dl", {}, pairs.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value ?? "")]));
}

// Arguments, definitions and properties: a line for each.
export function pairs(object, none = "none") {
  const line = ([name, value]) => h("div", { class: "mono" }, `${name}: ${typeof value === "string" ? value : JSON.stringify(value)}`);
  const all = Object.entries(object ?? {});
  return all.length ? all.map(line) : none;
}

// A figure; with a place it leads there.
export function stat(name, value, { unit, href } = {}) {
  return h(href ? "a" : "div", { class: "stat", href }, h("div", { class: "name" }, name), h("div", { class: "value" }, value, unit && h("small", {}, ` ${unit}`)));
}

// A table whose rows can be replaced. Columns: { title, cell(row), number, sort, minor, nodes }; minor ones are left out on
// a small screen, and those about nodes where there is one alone. With `cards`, nothing is left out: there each row is a
// card, with a line for each column.
export function table(columns, { empty = "No items.", onsort, cards } = {}) {
  const body = h("tbody");
  const kind = (column) => [column.number && "number", column.minor && "minor", column.nodes && "nodes"].filter(Boolean).join(" ") || null;
  const heads = columns.map((column) => {
    const title = column.sort && onsort ? h("button", { type: "button", onclick: () => onsort(column) }, column.title) : column.title;
    return h("th", { class: kind(column), scope: "col", "data-sort": column.sort }, title);
  });
  const node = h("table", { class: cards && "cards" }, h("thead", {}, h("tr", {}, heads)), body);
  return {
    node,
    sorted(by, reverse) {
      for (const head of heads) {
        const on = head.dataset.sort === by && by;
        if (on) head.setAttribute("aria-sort", reverse ? "descending" : "ascending");
        else head.removeAttribute("aria-sort");
        const button = head.querySelector("button");
        if (button) button.textContent = button.textContent.replace(/ [↑↓]$/, "") + (on ? (reverse ? " ↓" : " ↑") : "");
      }
    },
    show(rows, none = empty) {
      const line = (row) => h("tr", {}, columns.map((column) => h("td", { class: kind(column), "data-title": cards && column.title }, column.cell(row))));
      // Lists are shown anew every few seconds: whoever is on a link or button of a row stays on it.
      // Names are the same in several virtual hosts, which are the second column.
      const name = (row) => [...(row?.cells ?? [])].slice(0, 2).map((cell) => cell.textContent).join("\n");
      const parts = (row) => [...(row?.querySelectorAll("a, button") ?? [])];
      const [focused, old] = [document.activeElement, body.contains(document.activeElement) && document.activeElement.closest("tr")];
      body.replaceChildren(...(rows.length ? rows.map(line) : [h("tr", {}, h("td", { colspan: columns.length, class: "empty" }, none))]));
      if (old) parts([...body.rows].find((row) => name(row) === name(old)))[parts(old).indexOf(focused)]?.focus({ preventScroll: true });
    },
  };
}

// A form. Fields: { name, label, type, value, options, wide, placeholder, json }; an option is a value, or a value and its text.
// A field with `json`, an example, is an object. `submit` gets the values by name; what goes wrong is told beside the button.
export function form(fields, action, submit, kind = "main") {
  const field = ({ name, label, type = "text", value = "", options, wide, json, ...rest }) => {
    if (json) Object.assign(rest, { "data-json": json, placeholder: json, spellcheck: "false" });
    if (type === "checkbox") return h("label", { class: "check" }, h("input", { type, name, checked: value === true, ...rest }), label);
    const input = options
      ? h("select", { name }, options.map((option) => [option, option].flat()).map(([option, ...text]) => h("option", { value: option, selected: option === value }, text[0])))
      : type === "textarea" ? h("textarea", { name, ...rest }, value) : h("input", { type, name, value, ...rest });
    return h("label", { class: `field ${wide ? "wide" : ""}` }, label, input);
  };
  const button = h("button", { class: kind, type: "submit" }, action);
  const problem = h("span", { class: "problem", role: "status" });
  const node = h("form", { class: "form", onsubmit: async (event) => {
    event.preventDefault();
    problem.textContent = "";
    button.disabled = true;
    await tell(() => submit(Object.fromEntries([...node.elements].filter(({ name }) => name).map((input) => [input.name, entered(input)]))), (text) => { problem.textContent = text; });
    button.disabled = false;
  } }, fields.map(field), h("div", { class: "actions" }, button, problem));
  return node;
}

function entered(input) {
  if (input.type === "checkbox") return input.checked;
  const example = input.dataset.json;
  if (!example) return input.value;
  try {
    const value = JSON.parse(input.value || "{}");
    if (value && typeof value === "object" && !Array.isArray(value)) return value;
  } catch { /* The same is wrong with it. */ }
  input.focus();
  throw new Error(`“${input.value}” is not a JSON object. Example: ${example}`);
}

// A button that puts these values into a folded form, for whoever wants to change them.
export function change(part, values) {
  return h("button", { type: "button", onclick: () => {
    part.open = true;
    const { elements } = part.querySelector("form");
    for (const [name, value] of Object.entries(values)) if (elements[name]) elements[name].value = value;
    part.scrollIntoView({ block: "nearest" });
    elements[0].focus();
  } }, "Edit");
}

export const fold = (title, ...children) => h("details", { class: "box" }, h("summary", {}, title), ...children);

let noteTimer;

// A note in the corner, gone after some seconds.
export function note(text, kind = "") {
  document.querySelector(".note")?.remove();
  document.body.append(h("div", { class: `note ${kind}`, role: "status" }, text));
  clearTimeout(noteTimer);
  noteTimer = setTimeout(() => document.querySelector(".note")?.remove(), kind ? 8000 : 3500);
}

// Does something; what it returns or what goes wrong is told.
export async function tell(work, wrong = (text) => note(text, "bad")) {
  try {
    const said = await work();
    if (typeof said === "string") note(said);
    return true;
  } catch (error) {
    wrong(error.message);
    return false;
  }
}

// A button that does something after a question.
export function danger(text, question, work) {
  return h("button", { class: "bad", type: "button", onclick: async () => { if (confirm(question)) await tell(work); } }, text);
}
