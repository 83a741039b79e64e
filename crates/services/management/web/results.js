// The workbench's list of messages: one page of rows that expand, and a selection across pages.

import { find } from "./api.js";
import { h, note, tag, tell } from "./dom.js";
import { dateTime, messageView, readPayload } from "./message.js";
import { replayForm } from "./replay.js";

/** The due time of a deferred message, which never comes. */
const DEFERRED = 253_402_300_799_000;

/** @typedef {import("./replay.js").QueuedMessage & Record<string, any>} QueuedMessage */

/** The API takes no more IDs in one job. */
const SELECTED_MAX = 1000;
/** An expanded row shows this much of a payload; the editor and the export have all of it. */
const SHOWN_BYTES = 1_000_000;

/**
 * @param {QueuedMessage} message
 * @returns {Array<Node | string | null>} the start of its payload, in the most readable form
 */
function preview(message) {
  if (message.amqp10?.body) return [tag(message.amqp10.body.type), message.amqp10.body.text];
  if (message.decompressed) return [tag("decompressed"), message.decompressed.text];
  const { text, isBase64 } = readPayload(message);
  return [isBase64 ? tag("base64") : null, text];
}

export class ResultList {
  /** @type {Set<string>} the IDs of the selected messages */
  selected = new Set();
  #rows = h("div");
  #all = h("input", { type: "checkbox", "aria-label": "Select this page", onchange: () => this.#selectPage() });
  node = h("div", { class: "results" },
    h("div", { class: "result heads" }, this.#all, h("div", { class: "cells" }, ["Time", "Message ID", "Source and reason", "Payload"].map((title) => h("span", {}, title)))), this.#rows);
  #options;

  /**
   * @param {object} options
   * @param {string} options.resource the queue in leveret's part of the HTTP API
   * @param {{ vhost: string, queue: string }} options.source
   * @param {() => boolean} options.mayReplay
   * @param {() => void} options.selectionChanged
   * @param {() => void} options.queueChanged
   */
  constructor(options) {
    this.#options = options;
  }

  /**
   * @param {QueuedMessage[]} messages
   * @param {boolean} [append]
   */
  show(messages, append = false) {
    if (!append) this.#rows.replaceChildren();
    this.#rows.append(...messages.map((message) => this.#row(message)));
    this.#showSelection();
  }

  clearSelection() {
    this.selected.clear();
    this.#showSelection();
  }

  #boxes() {
    return [...this.#rows.querySelectorAll(".result > input")];
  }

  #showSelection() {
    const boxes = this.#boxes();
    for (const box of boxes) box.checked = this.selected.has(box.value);
    this.#all.checked = boxes.length > 0 && boxes.every((box) => box.checked);
  }

  #selectPage() {
    this.#select(this.#boxes().map((box) => box.value), this.#all.checked);
  }

  /**
   * @param {string[]} ids
   * @param {boolean} isSelected
   */
  #select(ids, isSelected) {
    if (!isSelected) ids.forEach((id) => this.selected.delete(id));
    else if (new Set([...this.selected, ...ids]).size <= SELECTED_MAX) ids.forEach((id) => this.selected.add(id));
    else note(`At most ${SELECTED_MAX} messages can be selected. To act on more, use a filter and select none.`, "bad");
    this.#showSelection();
    this.#options.selectionChanged();
  }

  /**
   * @param {QueuedMessage} message
   * @returns {HTMLElement}
   */
  #row(message) {
    const { id, time, death, properties, dead_letter_reason: cause, delayed_until: due } = message;
    const body = h("div");
    const details = h("details", { ontoggle: () => details.open && this.#expand(message, body) },
      h("summary", { class: "cells" },
        h("span", { class: "soft" }, time === null ? "" : dateTime(time)),
        h("span", { class: "link" }, properties.message_id ?? (message.offset === undefined ? "(none)" : `offset ${message.offset}`)),
        h("span", {}, death ? [death.queue, " ", tag(death.reason)] : message.routing_key, cause ? tag(cause, "warn") : null, due ? tag(due === DEFERRED ? "deferred" : `delayed until ${dateTime(due)}`) : null),
        h("span", { class: "mono" }, preview(message))),
      body);
    const box = h("input", { type: "checkbox", value: id, "aria-label": `Select ${properties.message_id ?? "message"}`, onchange: () => this.#select([id], box.checked) });
    return h("div", { class: "result" }, box, details);
  }

  /**
   * @param {QueuedMessage} listed
   * @param {string} [query]
   * @returns {Promise<QueuedMessage>}
   */
  async #fetch(listed, query = "") {
    const message = await find(`${this.#options.resource}/messages/${encodeURIComponent(listed.id)}${query}`);
    if (message === null) throw new Error("This message is no longer ready in the queue.");
    return message;
  }

  /**
   * @param {QueuedMessage} listed
   * @param {HTMLElement} body
   */
  async #expand(listed, body) {
    if (body.querySelector(".message")) return;
    const { resource, source, mayReplay, queueChanged } = this.#options;
    const editor = h("div", { class: "editor" });
    const replayed = (isRemoved) => {
      if (isRemoved) this.#select([listed.id], false);
      queueChanged();
    };
    const edit = () => tell(async () => editor.replaceChildren(replayForm(resource, source, await this.#fetch(listed), replayed)));
    if (mayReplay()) editor.append(h("button", { type: "button", onclick: edit }, "Edit and replay"));
    await tell(async () => {
      const message = listed.truncated || listed.amqp10?.body?.truncated ? await this.#fetch(listed, `?truncate=${SHOWN_BYTES}`) : listed;
      body.replaceChildren(messageView(source.vhost, message), editor);
    }, (text) => body.replaceChildren(h("p", { class: "problem" }, text)));
  }
}
