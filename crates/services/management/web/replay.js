// The form that edits one message and replays it. It sends only the changes, so that everything
// else keeps its bytes and its AMQP types.

import { ask } from "./api.js";
import { form, h } from "./dom.js";
import { indent } from "./json.js";
import { DEATH_HEADER, payloadBytes } from "./message.js";
import { checkProperties } from "./publish.js";
import { describe } from "./route.js";

/** @typedef {import("./message.js").Message & { id: string, death: { queue: string } | null }} QueuedMessage */

/**
 * @param {Record<string, any>} before
 * @param {Record<string, any>} after
 * @returns {Record<string, any>} the changed entries, and null for each removed one
 */
function changes(before, after) {
  const removed = Object.keys(before).filter((key) => !Object.hasOwn(after, key)).map((key) => [key, null]);
  const changed = Object.entries(after).filter(([key, value]) => JSON.stringify(value) !== JSON.stringify(before[key]));
  return Object.fromEntries([...removed, ...changed]);
}

/**
 * A text area turns every line ending into LF. CRLF is restored afterwards, and a payload with
 * mixed line endings is edited as base64.
 * @param {QueuedMessage} message
 * @returns {{ text: string, encoding: "string" | "base64", newline: string }}
 */
function editablePayload(message) {
  const { payload, payload_encoding: encoding } = message;
  if (!payload.includes("\r")) return { text: payload, encoding, newline: "\n" };
  if (!/[\r\n]/.test(payload.replaceAll("\r\n", ""))) return { text: payload.replaceAll("\r\n", "\n"), encoding, newline: "\r\n" };
  return { text: btoa(Array.from(payloadBytes(message), (byte) => String.fromCharCode(byte)).join("")), encoding: "base64", newline: "" };
}

/**
 * @param {string} resource the queue in leveret's part of the HTTP API
 * @param {{ vhost: string, queue: string }} source
 * @param {QueuedMessage} message with its whole payload
 * @param {(isRemoved: boolean) => void} done
 * @returns {HTMLFormElement}
 */
export function replayForm(resource, { vhost, queue }, message, done) {
  const { headers: allHeaders, ...properties } = message.properties;
  const headers = Object.fromEntries(Object.entries(allHeaders ?? {}).filter(([name]) => !DEATH_HEADER.test(name)));
  const { text, encoding, newline } = editablePayload(message);
  const isJson = encoding === "string" && indent(text) !== null;
  const node = form([
    { name: "payload", label: encoding === "base64" ? "Payload (base64)" : "Payload", type: "textarea", value: text, wide: true, rows: 8, class: "mono", spellcheck: "false" },
    { name: "headers", label: "Headers (JSON)", json: '{"tenant": "acme"}', value: JSON.stringify(headers), wide: true },
    { name: "properties", label: "Properties (JSON)", json: '{"priority": 1}', value: JSON.stringify(properties), wide: true },
    { name: "to", label: "Target queue", value: message.death?.queue ?? "", required: true },
    { name: "keep", label: "Keep the original", type: "checkbox" },
  ], "Replay", async ({ payload, to, keep, ...edited }) => {
    checkProperties(edited.properties);
    const warning = isJson && indent(payload) === null ? "\n\nThe payload is no longer valid JSON." : "";
    const original = `The original ${keep ? "stays in" : "is then removed from"} “${queue}”.`;
    if (!confirm(`Publish this message to ${describe("queue", to, vhost)}? ${original}${warning}`)) return undefined;
    const changedHeaders = changes(headers, edited.headers);
    const result = await ask("POST", `${resource}/messages/${encodeURIComponent(message.id)}/replay`, {
      to,
      keep,
      properties: { ...changes(properties, edited.properties), ...(Object.keys(changedHeaders).length ? { headers: changedHeaders } : {}) },
      ...(payload === text ? {} : { payload: encoding === "base64" ? payload.replace(/\s/g, "") : payload.replaceAll("\n", newline), payload_encoding: encoding }),
    });
    done(result.removed);
    return `Message replayed to “${result.queue}”.${keep || result.removed ? "" : ` The original could not be removed from “${queue}”.`}`;
  });
  const { payload } = node.elements;
  if (isJson) node.querySelector("[type=submit]").after(h("button", { type: "button", onclick: () => { payload.value = indent(payload.value) ?? payload.value; } }, "Format JSON"));
  return node;
}
