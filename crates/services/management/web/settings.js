// The arguments and policy keys that the guided forms offer.

import { ARGUMENT_TABLE } from "./argument-table.js";

/**
 * @typedef {object} Setting
 * @property {string} key
 * @property {string} label
 * @property {"ms" | "bytes" | "number" | "text" | "boolean" | "json" | string[]} type a list holds the choices
 * @property {string} help
 * @property {string[]} [kinds] the queue or exchange types that support it; all if absent
 * @property {"argument" | "policy"} [only]
 * @property {boolean} [operator] whether an operator policy may set it
 */

const ALTERNATE_EXCHANGE = ARGUMENT_TABLE.find(({ key }) => key === "alternate-exchange");

/** They apply to exchanges too. A policy may have only one of them. */
const FEDERATION_KEYS = ARGUMENT_TABLE.filter(({ key }) => key.startsWith("federation-"));

const QUEUE_SETTINGS = ARGUMENT_TABLE.filter((setting) => setting !== ALTERNATE_EXCHANGE && !FEDERATION_KEYS.includes(setting));

/** @type {Setting[]} */
const EXCHANGE_SETTINGS = [
  ALTERNATE_EXCHANGE,
  { key: "x-delayed-type", label: "Routing after the delay", type: ["direct", "fanout", "topic", "headers"], kinds: ["x-delayed-message"], help: "Required. The exchange type that routes a message when it is due." },
  { key: "hash-header", label: "Hash header", type: "text", kinds: ["x-consistent-hash"], help: "Hashes this header instead of the routing key." },
  { key: "hash-property", label: "Hash property", type: ["message_id", "correlation_id", "timestamp"], kinds: ["x-consistent-hash"], help: "Hashes this property instead of the routing key." },
  { key: "x-cache-size", label: "Cache size", type: "number", kinds: ["x-message-deduplication"], help: "Required. The number of deduplication headers that are remembered." },
  { key: "x-cache-ttl", label: "Cache TTL", type: "ms", kinds: ["x-message-deduplication"], help: "The time for which a deduplication header is remembered." },
  { key: "x-recent-history-length", label: "History length", type: "number", kinds: ["x-recent-history"], help: "The number of messages replayed to a new binding. The default is 20." },
];

/** @type {Setting[]} */
export const BINDING_ARGUMENTS = [
  { key: "x-match", label: "Header match", type: ["all", "any", "all-with-x", "any-with-x"], help: "On a headers exchange, whether all other arguments must match the headers, or any one." },
];

/**
 * @param {Setting} setting
 * @param {string} [kind] any type if absent
 * @returns {boolean}
 */
const supports = ({ kinds }, kind) => !kind || !kinds || kinds.includes(kind);

/**
 * @param {Setting} setting
 * @returns {Setting} the setting with its queue types in the help text
 */
const withKinds = (setting) => (setting.kinds ? { ...setting, help: `${setting.help} Queue types: ${setting.kinds.join(", ")}.` } : setting);

/**
 * @param {string} [kind] a queue type
 * @returns {Setting[]}
 */
export function queueArguments(kind) {
  return QUEUE_SETTINGS.filter((setting) => setting.only !== "policy" && supports(setting, kind)).map((setting) => ({ ...setting, key: `x-${setting.key}` }));
}

/**
 * @param {string} kind an exchange type
 * @returns {Setting[]}
 */
export const exchangeArguments = (kind) => EXCHANGE_SETTINGS.filter((setting) => supports(setting, kind));

/**
 * @param {"policies" | "operator-policies"} owner
 * @param {string} applyTo
 * @returns {Setting[]}
 */
export function policyKeys(owner, applyTo) {
  const kind = { classic_queues: "classic", quorum_queues: "quorum", streams: "stream" }[applyTo];
  const ofQueues = applyTo === "exchanges" ? [] : QUEUE_SETTINGS.filter((setting) => setting.only !== "argument" && supports(setting, kind));
  const all = [...ofQueues.map(withKinds), ...(["exchanges", "all"].includes(applyTo) ? [ALTERNATE_EXCHANGE] : []), ...(kind === "stream" ? [] : FEDERATION_KEYS)];
  return all.filter((setting) => owner === "policies" || setting.operator);
}
