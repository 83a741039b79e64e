// The arguments and policy keys that the guided forms offer.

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

const QUEUES = ["classic", "quorum"];
const PROMOTION = ["when-synced", "always"];

/** @type {Setting[]} Keys lack the `x-` prefix of queue arguments. */
const QUEUE_SETTINGS = [
  { key: "message-ttl", label: "Message TTL", type: "ms", kinds: QUEUES, operator: true, help: "A message expires after this time in the queue." },
  { key: "expires", label: "Auto expire", type: "ms", kinds: QUEUES, operator: true, help: "The queue and its messages are deleted when it has been unused for this long." },
  { key: "max-length", label: "Max length", type: "number", kinds: QUEUES, operator: true, help: "The maximum number of ready messages. By default, the oldest are dropped." },
  { key: "max-length-bytes", label: "Max length bytes", type: "bytes", operator: true, help: "The maximum total body size of ready messages, or the size that a stream retains." },
  { key: "overflow", label: "Overflow behaviour", type: ["drop-head", "reject-publish", "reject-publish-dlx"], kinds: QUEUES, operator: true, help: "Whether a full queue drops its oldest message or rejects the new one." },
  { key: "dead-letter-exchange", label: "Dead letter exchange", type: "text", kinds: QUEUES, help: "Receives rejected, expired and dropped messages. Empty means the default exchange." },
  { key: "dead-letter-routing-key", label: "Dead letter routing key", type: "text", kinds: QUEUES, help: "Replaces the routing key of dead letters. Needs a dead letter exchange." },
  { key: "dead-letter-strategy", label: "Dead letter strategy", type: ["at-least-once", "at-most-once"], kinds: ["quorum"], help: "at-least-once keeps a dead letter until its target confirms it." },
  { key: "delivery-limit", label: "Delivery limit", type: "number", kinds: ["quorum"], operator: true, help: "Failed deliveries before a message is dead-lettered. The default is 20; -1 is unlimited." },
  { key: "requeue-limit", label: "Requeue limit", type: "number", kinds: QUEUES, operator: true, help: "Requeues before a message is dead-lettered, including those by basic.nack." },
  { key: "delayed-retry-type", label: "Delayed retry", type: ["all", "failed", "returned", "disabled"], kinds: QUEUES, operator: true, help: "Which requeued messages wait before their next delivery." },
  { key: "delayed-retry-min", label: "Minimum retry delay", type: "ms", kinds: QUEUES, operator: true, help: "The delay before the first retry. Needs delayed retry." },
  { key: "delayed-retry-max", label: "Maximum retry delay", type: "ms", kinds: QUEUES, operator: true, help: "The longest delay before a retry. Needs delayed retry." },
  { key: "delayed-retry-limit", label: "Retry limit", type: "number", kinds: ["classic"], only: "argument", help: "Failed deliveries before a message is dead-lettered. Needs delayed retry." },
  { key: "visibility-timeout", label: "Visibility timeout", type: "ms", kinds: QUEUES, operator: true, help: "A delivery that is not acknowledged in time is requeued as a failed attempt. The channel stays open." },
  { key: "consumer-timeout", label: "Consumer timeout", type: "ms", kinds: QUEUES, help: "A consumer that holds a delivery for longer is cancelled, or its channel is closed." },
  { key: "message-group-header", label: "Message group header", type: "text", kinds: QUEUES, help: "Messages with the same value of this header are delivered in order, one at a time." },
  { key: "single-active-consumer", label: "Single active consumer", type: "boolean", kinds: QUEUES, only: "argument", help: "Delivers to one consumer at a time and fails over to the next." },
  { key: "max-priority", label: "Maximum priority", type: "number", kinds: ["classic"], only: "argument", help: "The highest message priority, up to 255." },
  { key: "quorum-initial-group-size", label: "Initial cluster size", type: "number", kinds: ["quorum"], only: "argument", help: "The number of replicas. The default is 3." },
  { key: "initial-cluster-size", label: "Initial cluster size", type: "number", kinds: ["stream"], help: "The number of replicas. The default is 3." },
  { key: "max-age", label: "Max age", type: "text", kinds: ["stream"], help: "Older segments are deleted. A number and a unit (Y, M, D, h, m or s), such as 7D." },
  { key: "stream-max-segment-size-bytes", label: "Max segment size", type: "bytes", kinds: ["stream"], help: "The size of a segment, which is the unit of retention." },
  { key: "queue-leader-locator", label: "Leader locator", type: ["balanced", "client-local"], help: "Selects the node that leads a new queue." },
  { key: "ha-mode", label: "HA mode", type: ["exactly", "all", "nodes"], kinds: ["classic"], only: "policy", operator: true, help: "Mirrors the queue. exactly and nodes need HA params." },
  { key: "ha-params", label: "HA params", type: "json", kinds: ["classic"], only: "policy", operator: true, help: 'The number of replicas, or a list of nodes such as ["rabbit@n1"].' },
  { key: "ha-sync-mode", label: "HA sync mode", type: ["automatic", "manual"], kinds: ["classic"], only: "policy", operator: true, help: "Whether a new mirror receives the existing messages." },
  { key: "ha-promote-on-failure", label: "HA promotion on failure", type: PROMOTION, kinds: ["classic"], only: "policy", operator: true, help: "always promotes an unsynchronised mirror, which loses messages." },
  { key: "ha-promote-on-shutdown", label: "HA promotion on shutdown", type: PROMOTION, kinds: ["classic"], only: "policy", operator: true, help: "always promotes an unsynchronised mirror, which loses messages." },
];

/** @type {Setting} */
const ALTERNATE_EXCHANGE = { key: "alternate-exchange", label: "Alternate exchange", type: "text", help: "Receives the messages that match no binding." };

/** @type {Setting[]} A policy may have only one of them. */
const FEDERATION_KEYS = [
  { key: "federation-upstream", label: "Federation upstream", type: "text", help: "Receives messages from the upstream of this name." },
  { key: "federation-upstream-set", label: "Federation upstream set", type: "text", help: "Receives messages from the upstreams of this set. The set all has every upstream." },
  { key: "federation-upstream-pattern", label: "Federation upstream pattern", type: "text", help: "Receives messages from the upstreams whose names match this regular expression." },
];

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
