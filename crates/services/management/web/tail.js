// The live tail of a queue, an exchange or an MQTT filter: copies of messages as they are published.

import { get, path } from "./api.js";
import { fold, h, number, plural, tag } from "./dom.js";
import { dateTime, messageView, readPayload } from "./message.js";
import { sourceLabel } from "./publishers.js";

const POLL_MS = 700;
/** Older rows are removed. */
const ROWS_MAX = 100;

/**
 * @param {string} vhost
 * @param {import("./message.js").Message & Record<string, any>} message
 * @param {(message: object) => HTMLElement} view
 * @returns {HTMLElement}
 */
function row(vhost, message, view) {
  const { text, isBase64 } = readPayload(message);
  const omitted = message.properties_omitted ? tag("properties too large to show", "warn") : "";
  const details = h("details", { ontoggle: () => details.children.length === 1 && details.append(omitted, view(message)) },
    h("summary", { class: "cells" },
      h("span", { class: "soft" }, dateTime(message.time)), h("span", {}, sourceLabel(vhost, message.publisher)), h("span", {}, message.routing_key),
      h("span", { class: "mono" }, isBase64 ? tag("base64") : null, text)));
  return h("div", { class: "result" }, h("span"), details);
}

/**
 * @param {"queue" | "exchange"} type
 * @param {string} vhost
 * @param {string} name
 * @returns {HTMLElement} a folded box, which polls only between Start and Stop, while it is open
 */
export function tailBox(type, vhost, name) {
  const resource = () => `leveret/${path(`${type}s`, vhost, name)}/tail`;
  return tailPanel(vhost, { title: "Live tail", keyTitle: "Routing key", resource, details: (message) => messageView(vhost, message) });
}

/**
 * @param {string} vhost
 * @param {{ title: string, keyTitle: string, resource: () => string, details: (message: object) => HTMLElement, input?: HTMLElement }} kind
 *   `resource` returns the path to poll at each start; Enter in `input` starts anew
 * @returns {HTMLElement}
 */
export function tailPanel(vhost, { title, keyTitle, resource, details, input }) {
  const rows = h("div");
  const results = h("div", { class: "box flush results", hidden: true },
    h("div", { class: "result heads" }, h("span"), h("div", { class: "cells" }, ["Time", "Publisher", keyTitle, "Payload"].map((text) => h("span", {}, text)))), rows);
  const state = h("span", { class: "soft" }, "Shows copies of new messages, from all nodes. Nothing is consumed.");
  const problem = h("span", { class: "problem", role: "status" });
  const toggle = h("button", { type: "button", class: "main", onclick: () => (current ? stop() : watch()) }, "Start");
  const node = fold(title, h("div", { class: "line" }, input, toggle, state, problem), results);
  input?.addEventListener("keydown", ({ key }) => key === "Enter" && watch());
  /** @type {object | null} stands for the running watch */
  let current = null;

  function stop() {
    current = null;
    toggle.textContent = "Start";
  }

  async function watch() {
    const mine = current = {};
    const address = resource();
    let [cursor, nSeen, nSkipped, isInterrupted] = ["", 0, 0, false];
    toggle.textContent = "Stop";
    rows.replaceChildren();
    try {
      while (mine === current && node.isConnected && node.open) {
        const page = await get(`${address}${address.includes("?") ? "&" : "?"}${new URLSearchParams({ cursor })}`);
        if (mine !== current) return;
        cursor = page.cursor;
        nSeen += page.messages.length + page.skipped;
        nSkipped += page.skipped;
        isInterrupted ||= page.interrupted;
        rows.prepend(...page.messages.slice(-ROWS_MAX).reverse().map((message) => row(vhost, message, details)));
        while (rows.children.length > ROWS_MAX) rows.lastChild.remove();
        results.hidden = rows.children.length === 0;
        state.textContent = [
          `${plural(nSeen, "message")} since the start, newest first`, nSkipped > 0 && `${number(nSkipped)} came too fast to copy`,
          isInterrupted && "some may have been missed during an interruption",
        ].filter(Boolean).join("; ");
        problem.textContent = page.missing_nodes.length ? `Messages published through ${page.missing_nodes.join(", ")} are missing.` : "";
        await new Promise((resolve) => { setTimeout(resolve, POLL_MS); });
      }
    } catch (error) {
      if (mine === current) problem.textContent = error.message;
    }
    if (mine === current) stop();
  }
  return node;
}
