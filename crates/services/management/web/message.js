// Shows one message: why it was dead-lettered, its properties and headers, and its payload.

import { sectionFacts } from "./amqp10.js";
import { facts, h, number, pairs, plural, tag } from "./dom.js";
import { indent, isObject } from "./json.js";
import { exchangeLabel, linkTo } from "./route.js";

/**
 * A message as the HTTP API returns it.
 * @typedef {object} Message
 * @property {string} exchange
 * @property {string} routing_key
 * @property {boolean} redelivered
 * @property {Record<string, any>} properties an empty array if there are none
 * @property {string} payload possibly truncated
 * @property {"string" | "base64"} payload_encoding
 * @property {number} payload_bytes the size before truncation
 * @property {{ text: string, truncated: boolean }} [decompressed] the text of a gzip or deflate body
 * @property {Record<string, any>} [amqp10] the sections of an AMQP 1.0 message, and its decoded `body`
 */

const REASONS = new Map([
  ["rejected", "Rejected by a consumer"], ["expired", "TTL expired"],
  ["maxlen", "Queue length limit exceeded"], ["delivery_limit", "Delivery limit exceeded"],
]);

/** Headers that the timeline shows or that repeat it. */
export const DEATH_HEADER = /^x-(death|(first|last)-death-(queue|reason|exchange)|dead-letter-(reason|description))$/;

/**
 * @param {number} ms since the epoch
 * @returns {string} the local date and time, such as 2026-01-31 23:59:59
 */
export const dateTime = (ms) => new Date(ms).toLocaleString("sv-SE");

/**
 * @param {string} vhost
 * @param {Message} message
 * @returns {HTMLElement}
 */
export function messageView(vhost, message) {
  const { headers: all, ...properties } = message.properties;
  const deaths = all?.["x-death"];
  // Publishers can set x-death to anything.
  const hasTimeline = Array.isArray(deaths) && deaths.length > 0 && deaths.every(isObject);
  const entries = Object.entries(all ?? {});
  const isFolded = ([name]) => hasTimeline && DEATH_HEADER.test(name);
  const plain = [["Properties", pairs(properties)], ["Headers", pairs(Object.fromEntries(entries.filter((entry) => !isFolded(entry))))]];
  const sections = message.amqp10 && sectionFacts(message.amqp10, (name) => hasTimeline && (name === "x-opt-deaths" || DEATH_HEADER.test(name)));
  return h("div", { class: "message" },
    h("div", {},
      hasTimeline ? timeline(vhost, all) : null,
      facts([
        ["Exchange", exchangeLabel(message.exchange)], ["Routing key", message.routing_key], ["Redelivered", message.redelivered ? "yes" : "no"],
        ...(sections ? [["Format", "AMQP 1.0"], ...sections] : plain),
      ]),
      sections ? h("details", { class: "raw" }, h("summary", { class: "soft" }, "As AMQP 0-9-1 consumers get it"), facts(plain)) : null,
      hasTimeline ? rawHeaders(Object.fromEntries(entries.filter(isFolded))) : null),
    payloadView(message));
}

/**
 * @param {Record<string, any>} headers
 * @returns {HTMLElement}
 */
const rawHeaders = (headers) => h("details", { class: "raw" }, h("summary", { class: "soft" }, "Raw dead-letter headers"), pairs(headers));

/**
 * @param {string} vhost
 * @param {Record<string, any>} headers
 * @returns {HTMLElement} the entries of x-death, oldest first, and the consumer's reason
 */
function timeline(vhost, headers) {
  const text = (value) => (typeof value === "string" ? value : JSON.stringify(value) ?? "");
  const step = ({ queue, reason, count, time, exchange, "routing-keys": keys }) => h("li", {},
    h("b", {}, REASONS.get(reason) ?? text(reason)), " in ", linkTo(text(queue), "queues", vhost, text(queue)), " ",
    typeof count === "number" && count > 1 ? tag(`${number(count)} times`, "warn") : null,
    h("div", { class: "soft" }, [
      typeof time === "number" && dateTime(time * 1000), `exchange ${exchangeLabel(text(exchange))}`,
      Array.isArray(keys) && `routing key ${keys.map(text).join(", ") || "(empty)"}`,
    ].filter(Boolean).join(" · ")));
  const [reason, description] = ["reason", "description"].map((name) => text(headers[`x-dead-letter-${name}`]));
  return h("div", {},
    h("ol", { class: "timeline", "aria-label": "Dead-letter history" }, headers["x-death"].toReversed().map(step)),
    reason || description ? h("div", { class: "cause" }, h("b", {}, reason), h("div", {}, description)) : null);
}

/**
 * @param {Message} message
 * @returns {Uint8Array} the bytes that the response carries
 */
export function payloadBytes({ payload, payload_encoding: encoding }) {
  return encoding === "base64" ? Uint8Array.from(atob(payload), (letter) => letter.charCodeAt(0)) : new TextEncoder().encode(payload);
}

/**
 * @param {Message} message
 * @returns {{ text: string, isBase64: boolean, nBytes: number }} `nBytes` counts the bytes that the response carries
 */
export function readPayload(message) {
  const data = payloadBytes(message);
  const result = { text: message.payload, isBase64: message.payload_encoding === "base64", nBytes: data.length };
  if (!result.isBase64 || data.length === message.payload_bytes) return result;
  // Truncation in the middle of a character makes the broker send text as base64.
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(data, { stream: true });
    return new TextEncoder().encode(text).length < data.length ? { ...result, text, isBase64: false } : result;
  } catch {
    return result;
  }
}

/**
 * @param {Message} message
 * @returns {HTMLElement}
 */
export function payloadView(message) {
  const { text, isBase64, nBytes } = readPayload(message);
  const isWhole = nBytes === message.payload_bytes;
  const decoded = message.amqp10?.body;
  const readable = decoded ?? message.decompressed;
  const indented = isWhole && !isBase64 ? indent(text) : null;
  const formatted = readable ? indent(readable.text) ?? readable.text : indented;
  const body = h("div", { class: "payload mono", tabindex: 0 }, formatted ?? text);
  const raw = h("input", { type: "checkbox", onchange: () => { body.textContent = raw.checked ? text : formatted; } });
  return h("div", {},
    h("div", { class: "line" },
      h("span", { class: "soft" }, `Payload: ${plural(message.payload_bytes, "byte")}${isBase64 && !readable ? ", base64" : ""}`),
      readable ? tag(`${decoded ? `AMQP ${decoded.type}` : "decompressed"}${readable.truncated ? ", start only" : ""}`) : null,
      isWhole ? null : tag(`truncated to ${number(nBytes)} bytes`, "warn"),
      h("span", { class: "grow" }), formatted ? h("label", { class: "check soft" }, raw, "raw") : null),
    body);
}
