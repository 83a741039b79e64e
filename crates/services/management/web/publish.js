// The form that publishes a message, and the messages that wait in a delayed message exchange.

import { ask, get, path } from "./api.js";
import { box, danger, duration, form, h, number, table } from "./dom.js";
import { dateTime } from "./message.js";
import { permitted } from "./permitted.js";
import { describe } from "./route.js";

/** The API ignores other keys in `properties`. */
export const PROPERTIES = [
  "content_type", "content_encoding", "delivery_mode", "priority", "correlation_id", "reply_to", "expiration",
  "message_id", "timestamp", "type", "user_id", "app_id", "cluster_id",
];

const DELAYED_SHOWN = 20;
/** The API lists no more than this. */
const DELAYED_LISTED = 1000;

/**
 * @param {Record<string, any>} properties
 * @throws {Error} if a key is not a message property
 */
export function checkProperties(properties) {
  const unknown = Object.keys(properties).find((name) => !PROPERTIES.includes(name));
  if (unknown !== undefined) throw new Error(`“${unknown}” is not a message property. Use the Headers field, or one of: ${PROPERTIES.join(", ")}.`);
}

/**
 * @param {string} vhost
 * @param {string} exchange `amq.default` for the default exchange
 * @param {string | null} queue the fixed routing key; null to ask for one
 * @param {() => void} refresh
 * @returns {HTMLFormElement}
 */
export function publishForm(vhost, exchange, queue, refresh) {
  const resource = path("exchanges", vhost, exchange);
  return form([
    { name: "key", label: "Routing key", value: queue ?? "", readonly: queue !== null },
    { name: "headers", label: "Headers (JSON)", json: '{"tries": 1}' },
    { name: "properties", label: "Properties (JSON)", json: '{"expiration": "60000"}' },
    { name: "encoding", label: "Encoding", options: ["string", "base64"] },
    { name: "payload", label: "Payload", type: "textarea", wide: true },
    { name: "persistent", label: "Persistent", type: "checkbox", value: true },
  ], "Publish", async ({ key, persistent, headers, properties, payload, encoding }) => {
    checkProperties(properties);
    const all = { delivery_mode: persistent ? 2 : 1, ...properties, headers };
    const { routed } = await ask("POST", `${resource}/publish`, { properties: all, routing_key: key, payload, payload_encoding: encoding });
    refresh();
    return routed ? "Message published." : explainUnrouted(resource, headers);
  });
}

/**
 * The API also reports a message as not routed while it waits in a delayed message exchange.
 * @param {string} resource the exchange in the HTTP API
 * @param {Record<string, any>} headers
 * @returns {Promise<string>}
 * @throws {Error} if the message was dropped, or may have been
 */
async function explainUnrouted(resource, headers) {
  const delay = headers["x-delay"];
  const isNumber = typeof delay === "string" ? /^\+?\d+$/.test(delay) : typeof delay !== "boolean" && !Array.isArray(delay);
  const delayMs = isNumber ? Math.trunc(Number(delay)) : 0;
  const { type } = await get(`${resource}?columns=type`);
  if (delayMs > 0 && type === "x-delayed-message") return `Message published. It will be routed in ${delayMs < 1000 ? `${delayMs} ms` : duration(delayMs)}.`;
  if (delayMs > 0) throw new Error("No queue has received the message. It was dropped, unless it was passed on to a delayed message exchange.");
  const duplicate = type === "x-message-deduplication" ? " It may be a duplicate." : "";
  throw new Error(`The message was published but not routed to any queue.${duplicate}`);
}

/**
 * @param {string} vhost
 * @param {string} exchange
 * @param {() => void} refresh
 * @returns {import("./route.js").View} the exchange's waiting messages, hidden until the first update
 */
export function delayedMessages(vhost, exchange, refresh) {
  const resource = `leveret/${path("exchanges", vhost, exchange)}/delayed`;
  const cancel = ({ id, due }) => danger("Delete", `Delete the message that is due at ${dateTime(due)} from ${describe("exchange", exchange, vhost)}?`, async () => {
    await ask("DELETE", `${resource}/${id}`);
    refresh();
    return "Delayed message deleted.";
  });
  let mayCancel = false;
  const list = table([
    { title: "Due", cell: ({ due }) => dateTime(due) },
    { title: "Routing key", cell: (message) => message.routing_key },
    { title: "Message ID", cell: (message) => message.properties?.message_id },
    { title: "Bytes", number: true, cell: (message) => number(message.payload_bytes) },
    { title: "", cell: (message) => (mayCancel ? cancel(message) : "") },
  ], { cards: true, empty: "No messages are waiting." });
  const more = h("div", { class: "pages soft" });
  const node = box("Delayed messages", h("div", { class: "box flush" }, list.node, more));
  node.hidden = true;
  async function update() {
    node.hidden = false;
    let all = [];
    try {
      all = await get(resource);
      mayCancel = (await permitted(vhost, "exchange", exchange)).write;
      list.show(all.slice(0, DELAYED_SHOWN));
    } catch (error) {
      // Reading them needs a permission that the rest of the page does not.
      list.show([], error.message);
    }
    more.hidden = all.length <= DELAYED_SHOWN;
    more.textContent = `The first ${DELAYED_SHOWN} of ${all.length < DELAYED_LISTED ? "" : "at least "}${number(all.length)}`;
  }
  return { node, update };
}
