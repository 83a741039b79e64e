// The forms that add a shovel and a federation upstream. They never show a stored definition,
// because its URIs contain passwords.

import { ask, find, path } from "./api.js";
import { fold, form, h } from "./dom.js";
import { guide } from "./guided.js";
import { describe } from "./route.js";
import { vhostField } from "./session.js";

/** @typedef {import("./settings.js").Setting} Setting */

/** @type {Setting[]} */
const COMMON_SETTINGS = [
  { key: "ack-mode", label: "Ack mode", type: ["on-confirm", "on-publish", "no-ack"], help: "When a message is acknowledged at its source. Only the default, on-confirm, loses no messages." },
  { key: "reconnect-delay", label: "Reconnect delay (s)", type: "number", help: "The delay before the first retry after a failure." },
];

const PREFETCH = { label: "Prefetch count", type: "number", help: "The maximum number of unacknowledged messages. The default is 1,000." };

/** @type {Setting[]} */
const SHOVEL_SETTINGS = [
  ...COMMON_SETTINGS,
  { ...PREFETCH, key: "src-prefetch-count" },
  { key: "src-delete-after", label: "Delete after", type: ["queue-length", "never"], help: "queue-length deletes the shovel once it has moved the messages that the queue held when it started." },
  { key: "dest-add-forward-headers", label: "Forwarding headers", type: "boolean", help: "Adds the header x-shovelled, which records the source and the destination." },
];

/** @type {Setting[]} */
const UPSTREAM_SETTINGS = [
  ...COMMON_SETTINGS,
  { ...PREFETCH, key: "prefetch-count" },
  { key: "exchange", label: "Upstream exchange", type: "text", help: "The exchange at the upstream. The default is the federated exchange's name." },
  { key: "queue", label: "Upstream queue", type: "text", help: "The queue at the upstream. The default is the federated queue's name." },
  { key: "max-hops", label: "Max hops", type: "number", help: "For exchanges: the number of links that a message may cross. The default is 1." },
  { key: "expires", label: "Expires", type: "ms", help: "For exchanges: the link's queue at the upstream is deleted when the link has been down for this long." },
  { key: "message-ttl", label: "Message TTL", type: "ms", help: "For exchanges: a message expires after this time in the link's queue at the upstream." },
  { key: "trust-user-id", label: "Trust user ID", type: "boolean", help: "Keeps the user_id property of messages." },
];

const URI_FIELD = { autocomplete: "off", spellcheck: "false" };
const NAME_FIELD = { name: "name", label: "Name", required: true };

/**
 * @param {() => void} refresh
 * @returns {HTMLElement}
 */
export function shovelForm(refresh) {
  const end = (prefix, label) => [
    { name: `${prefix}-uri`, label: `${label} URI`, placeholder: "this virtual host", wide: true, ...URI_FIELD },
    { name: `${prefix}-type`, label: `${label} type`, options: ["queue", "exchange"] },
    { name: `${prefix}-name`, label: `${label} name`, required: true }, { name: `${prefix}-key`, label: `${label} routing key`, placeholder: "for an exchange" },
  ];
  const keys = (values, prefix) => {
    const [uri, type, name, key] = ["uri", "type", "name", "key"].map((field) => values[`${prefix}-${field}`]);
    if (key && type === "queue") throw new Error("A routing key needs the type exchange.");
    return { [`${prefix}-uri`]: uris(uri) ?? `amqp:///${path(values.vhost)}`, [`${prefix}-${type}`]: name, [`${prefix}-exchange-key`]: key || undefined };
  };
  const inputs = parameterForm("shovel", "Add shovel", [...end("src", "Source"), ...end("dest", "Destination")], SHOVEL_SETTINGS,
    (values) => ({ ...keys(values, "src"), ...keys(values, "dest") }), refresh);
  return fold("Add a shovel", hint("A URI is amqp://USER:PASSWORD@HOST/VHOST, or amqps:// for TLS; separate several with spaces. Without a URI, the shovel uses this virtual host with your permissions."), inputs);
}

/**
 * @param {() => void} refresh
 * @returns {HTMLElement}
 */
export function upstreamForm(refresh) {
  const uri = { name: "uri", label: "URI", placeholder: "amqp://USER:PASSWORD@HOST/VHOST", required: true, wide: true, ...URI_FIELD };
  const inputs = parameterForm("federation-upstream", "Add upstream", [uri], UPSTREAM_SETTINGS, (values) => ({ uri: uris(values.uri) }), refresh);
  return fold("Add an upstream", hint("An upstream has links once a ", h("a", { href: "#/policies" }, "policy"), " names it. Separate the URIs of several nodes with spaces."), inputs);
}

const hint = (...children) => h("p", { class: "soft" }, ...children);

/**
 * @param {string} text
 * @returns {string | string[] | undefined}
 */
function uris(text) {
  const all = text.split(/\s+/).filter(Boolean);
  return all.length > 1 ? all : all[0];
}

/**
 * @param {string} component
 * @param {string} action the button's text
 * @param {object[]} fields other than the virtual host, the name and the settings
 * @param {Setting[]} settings
 * @param {(values: Record<string, any>) => object} toValue converts those fields to keys of the parameter
 * @param {() => void} refresh
 * @returns {HTMLFormElement}
 */
function parameterForm(component, action, fields, settings, toValue, refresh) {
  const json = { name: "settings", label: "Settings (JSON)", json: '{"reconnect-delay": 10}', wide: true };
  const inputs = form([vhostField(), NAME_FIELD, ...fields, json], action, async (values) => {
    const value = { ...toValue(values), ...values.settings };
    const parameter = path("parameters", component, values.vhost, values.name);
    const full = describe(component.replace("-", " "), values.name, values.vhost);
    if (await find(parameter) && !confirm(`Replace the existing ${full}?`)) return undefined;
    await ask("PUT", parameter, { value });
    for (const input of inputs.querySelectorAll("input[name$=uri]")) input.value = "";
    refresh();
    return `Saved ${full}.`;
  });
  guide(inputs, "settings", () => settings);
  return inputs;
}
