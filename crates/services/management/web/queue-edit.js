// The parts of a queue's page that change its type and arguments, and show its former arguments.

import { ask, get, path } from "./api.js";
import { box, danger, fold, form, h, number, pairs, plural, table } from "./dom.js";
import { guide } from "./guided.js";
import { isObject } from "./json.js";
import { permitted } from "./permitted.js";
import { describe } from "./route.js";
import { queueArguments } from "./settings.js";

const QUEUE_TYPE = "x-queue-type";

const timeOf = (ms) => new Date(ms).toLocaleString();

/**
 * @param {Record<string, any>} before
 * @param {Record<string, any>} after
 * @returns {Record<string, any>} the JSON merge patch that turns one into the other
 */
function mergePatch(before, after) {
  const removed = Object.keys(before).filter((key) => !Object.hasOwn(after, key)).map((key) => [key, null]);
  const changed = Object.entries(after).filter(([key, value]) => JSON.stringify(value) !== JSON.stringify(before[key]))
    .map(([key, value]) => [key, isObject(value) && isObject(before[key]) ? mergePatch(before[key], value) : value]);
  return Object.fromEntries([...removed, ...changed]);
}

/** @returns {{ type: string, args: Record<string, any> }} the values of the form for a queue */
function editable(queue) {
  const args = Object.fromEntries(Object.entries(queue.arguments).filter(([key]) => key !== QUEUE_TYPE));
  return { type: queue.type === "classic" && "ha-mode" in (queue.effective_policy_definition ?? {}) ? "mirrored" : queue.type, args };
}

/** @returns {string} what happens to the removed messages */
function fate({ routable, dead_lettered: isDeadLettered }) {
  if (isDeadLettered) return "dead-lettered";
  return routable > 0 ? `dead-lettered (${number(routable)}) or dropped` : "dropped";
}

const removal = (messages) => `${number(messages.removed)} of ${plural(messages.total, "message")} would be ${fate(messages)} at once`;

/** @returns {(Node | string)[]} the consequences of a change */
function reportView(report) {
  const { messages, replicas, dropped_arguments: dropped } = report;
  const warning = (text) => h("div", { class: "cause" }, text);
  const settings = table([
    { title: "Setting", cell: (row) => h("span", { class: "mono" }, row.name) },
    { title: "Before", cell: (row) => row.before ?? "none" }, { title: "After", cell: (row) => row.after ?? "none" },
  ]);
  settings.show(report.settings);
  const remarks = [
    !report.changed && !report.refusal && "The queue already has this type and these arguments.",
    report.changed && messages.removed === 0 && `The queue keeps its ${plural(messages.total, "message")}.`,
    dropped.length > 0 && `Removed, because a ${report.type} queue lacks them: ${dropped.join(", ")}.`,
    replicas && `Replicas: ${replicas.before} before and ${replicas.after} after, with ${replicas.copied} to copy and ${replicas.dropped} to drop.`,
    ...report.notes,
  ].filter(Boolean);
  return [
    h("h2", {}, report.dry_run ? "Preview" : "Applied"),
    report.refusal && !report.needs_force ? h("p", { class: "problem" }, `Refused: ${report.refusal}.`) : "",
    report.dry_run && messages.removed > 0 ? warning(`${removal(messages)}: ${number(messages.expiring)} expire, and ${number(messages.over_limit)} exceed a limit.`) : "",
    ...report.consumers.map((consumer) => warning(consumer.problem)),
    report.settings.length > 0 ? h("div", { class: "box flush" }, settings.node) : "",
    h("ul", {}, remarks.map((remark) => h("li", {}, remark))),
  ];
}

/** @returns {{ node: HTMLElement, show: (queue: object) => void }} the Edit form */
function editForm(vhost, name, refresh) {
  const here = `queues/${path(vhost, name)}`;
  const result = h("div");
  // The values with which the form was filled. Only the differences are sent, so another user's change is not undone.
  let base = null;
  let isEdited = false;
  let isApplying = false;
  async function submit({ type, arguments: args }) {
    const applies = isApplying;
    const patch = { ...mergePatch(base.args, args), ...(type === base.type ? {} : { [QUEUE_TYPE]: type }) };
    const preview = await ask("PATCH", here, { arguments: patch, dry_run: true });
    result.replaceChildren(...reportView(preview));
    const force = preview.needs_force;
    if (!applies || !preview.changed || (preview.refusal && !force)) return undefined;
    if (force && !confirm(`Change ${describe("queue", name, vhost)}? ${removal(preview.messages)}.`)) return undefined;
    result.replaceChildren(...reportView(await ask("PATCH", here, { arguments: patch, force })));
    isEdited = false;
    refresh();
    return "Queue changed.";
  }
  const editor = form([
    { name: "type", label: "Type", options: ["classic", "mirrored", "quorum", "stream"] },
    { name: "arguments", label: "Arguments (JSON)", json: '{"x-max-length": 1000}', wide: true },
  ], "Preview", submit, "");
  const { type, arguments: json } = editor.elements;
  function apply() {
    isApplying = true;
    editor.requestSubmit();
    isApplying = false;
  }
  editor.querySelector("[type=submit]").after(h("button", { class: "main", type: "button", onclick: apply }, "Apply"));
  guide(editor, "arguments", () => queueArguments(type.value === "mirrored" ? "classic" : type.value));
  function noteEdit() {
    isEdited = true;
    result.replaceChildren();
  }
  editor.addEventListener("input", noteEdit);
  // The buttons that add and remove an argument cause no input event.
  editor.addEventListener("click", ({ target }) => target.matches(".offers button, .setting button") && noteEdit(), true);
  function show(queue) {
    const values = editable(queue);
    if (isEdited || JSON.stringify(values) === JSON.stringify(base)) return;
    base = values;
    for (const option of type.options) option.hidden = option.disabled = (option.value === "stream") !== (values.type === "stream");
    type.value = values.type;
    json.value = Object.keys(values.args).length > 0 ? JSON.stringify(values.args) : "";
    json.dispatchEvent(new Event("change"));
  }
  const help = h("p", { class: "soft" }, "Messages, bindings and consumers stay, and applications can go on declaring the former arguments.");
  return { node: fold("Edit", help, editor, result), show };
}

/** @returns {{ node: HTMLElement, update: (queue: object, mayEnd: boolean) => Promise<void> }} hidden unless a queue has former arguments */
function formerBox(vhost, name, refresh) {
  const here = `queues/${path(vhost, name)}/former-arguments`;
  const client = ({ user, peer_host: host, user_provided_name: given, declares, last_declared_at: last }) =>
    h("div", {}, given ? `${given}: ` : "", user, host ? ` from ${host}` : "", " ", h("span", { class: "soft" }, `${plural(declares, "declare")}, last ${timeOf(last)}`));
  const list = table([
    { title: "Arguments", cell: (row) => pairs(row.arguments) },
    { title: "Replaced", cell: (row) => `${timeOf(row.replaced_at)} by ${row.replaced_by}` },
    { title: "Declared since by", cell: (row) => (row.clients.length > 0 ? row.clients.map(client) : "no client") },
  ], { cards: true });
  const end = danger("End", `Stop accepting the former arguments of ${describe("queue", name, vhost)}? A client that declares them then gets an error.`,
    async () => { await ask("DELETE", here); refresh(); return "Only the present arguments are accepted now."; });
  const node = box("Former arguments",
    h("p", { class: "line" }, h("span", { class: "soft grow" }, "A declare with these arguments succeeds, and does not change the queue."), end),
    h("div", { class: "box flush" }, list.node));
  async function update(queue, mayEnd) {
    const { former } = queue.leveret_former_arguments ? await get(here) : { former: [] };
    node.hidden = former.length === 0;
    end.hidden = !mayEnd;
    list.show(former);
  }
  return { node, update };
}

/**
 * @param {string} vhost
 * @param {string} name
 * @param {() => void} refresh
 * @returns {{ editor: HTMLElement, former: HTMLElement, update: (queue: object) => Promise<void> }}
 */
export function queueChanges(vhost, name, refresh) {
  const editor = editForm(vhost, name, refresh);
  const former = formerBox(vhost, name, refresh);
  editor.node.hidden = former.node.hidden = true;
  async function update(queue) {
    const { configure } = await permitted(vhost, "queue", name);
    editor.show(queue);
    editor.node.hidden = !configure || !queue.durable || queue.exclusive;
    await former.update(queue, configure);
  }
  return { editor: editor.node, former: former.node, update };
}
