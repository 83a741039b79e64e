// Stuck consumers and pauses: the overview's panel, and the parts of a queue's page that show and release held messages.

import { ask, find, get, path } from "./api.js";
import { box, bytes, duration, fold, h, number, plural, rate, table, tag, tell } from "./dom.js";
import { permitted } from "./permitted.js";
import { clientLink, queueLink } from "./queues.js";
import { describe } from "./route.js";
import { may, selectedVhost, session } from "./session.js";

const STATE_KINDS = { working: "good", stuck: "bad", requeuing: "bad", overdue: "warn", released: "warn" };
const UNNAMED = { get: "basic.get", cancelled: "cancelled consumer" };

const omittedNote = (count) => (count > 0 ? `${number(count)} more are not shown.` : "");
const client = (holder) => (holder.connection_name ? clientLink(holder.connection_name, holder.user_provided_name) : holder.user);

/** @returns {import("./route.js").View} the queues that are paused or stuck; hidden while there are none */
export function stuckPanel() {
  const list = table([
    { title: "Queue", cell: (row) => [queueLink(row.vhost, row.name), h("div", { class: "soft narrow" }, row.vhost)] },
    { title: "Virtual host", minor: true, cell: (row) => row.vhost },
    { title: "Cause", minor: true, cell: (row) => tag(row.cause.replaceAll("_", " "), row.cause === "paused" ? "warn" : "bad") },
    { title: "Problem", cell: (row) => row.problem },
  ]);
  list.node.classList.add("problems");
  const more = h("span", { class: "soft" });
  const node = box(["Stuck and paused queues ", more], h("div", { class: "box flush" }, list.node));
  node.classList.add("attention");
  node.hidden = true;
  async function update() {
    const vhost = selectedVhost();
    const { queues, omitted } = await get(`leveret/stuck-queues${vhost === null ? "" : `?${new URLSearchParams({ vhost })}`}`);
    node.hidden = queues.length === 0;
    more.textContent = omittedNote(omitted);
    list.show(queues);
  }
  return { node, update };
}

// The button that pauses or resumes a queue.
function pauseButton(vhost, name, refresh) {
  const here = `leveret/queues/${path(vhost, name)}/pause`;
  let isPaused = false;
  async function toggle() {
    if (!isPaused && !confirm(`Pause the deliveries of ${describe("queue", name, vhost)}? Publishing goes on, and so do TTLs and length limits.`)) return undefined;
    const pause = await ask(isPaused ? "DELETE" : "PUT", here);
    refresh();
    return pause ? `Queue paused. ${pause.warning ?? ""}` : "Queue resumed.";
  }
  const node = h("button", { type: "button", hidden: true, onclick: () => tell(toggle) });
  function show(queue, isAllowed) {
    isPaused = Boolean(queue.leveret_pause);
    node.textContent = isPaused ? "Resume" : "Pause";
    node.hidden = !isAllowed || queue.exclusive;
  }
  return { node, show };
}

/**
 * @param {string} vhost
 * @param {string} name
 * @param {() => void} refresh
 * @returns {{ urgent: HTMLElement, usual: HTMLElement, button: HTMLElement, update: (queue: object) => Promise<void> }} who holds a queue's
 * messages, shown in `urgent` while a holder needs attention and otherwise in `usual`; and the queue's pause button
 */
export function holdersBox(vhost, name, refresh) {
  const here = `leveret/queues/${path(vhost, name)}`;
  let mayRelease = false;
  const pause = pauseButton(vhost, name, refresh);
  const label = (holder) => holder.consumer_tag ?? UNNAMED[holder.kind];
  async function release(holder) {
    if (!confirm(`Requeue ${plural(holder.unacked, "message")} held by “${label(holder)}”? They may be processed twice.`)) return undefined;
    const send = (force) => ask("POST", `${here}/consumers/${path(holder.id)}/release?force=${force}`);
    const done = await send(false).catch((error) => {
      if (!error.message.endsWith("force the release")) throw error;
      return confirm(`Refused: ${error.message}. Force it?`) ? send(true) : null;
    });
    refresh();
    return done ? `Released ${plural(done.released, "message")}.` : undefined;
  }
  const isReleasable = (holder) => mayRelease && holder.unacked > 0 && (may("administrator") || holder.user === session.name);
  const consumers = table([
    { title: "Connection", cell: client },
    { title: "Consumer", cell: (holder) => h("span", { class: "mono" }, label(holder)) },
    { title: "State", cell: (holder) => tag(holder.state, STATE_KINDS[holder.state]) },
    { title: "Unacked", number: true, cell: (holder) => number(holder.unacked) },
    { title: "Acks /s", number: true, cell: (holder) => rate(holder.ack_rate) },
    { title: "Requeues /s", number: true, cell: (holder) => rate(holder.requeue_rate) },
    { title: "Last ack", number: true, cell: (holder) => (holder.last_ack === null ? "never" : `${duration(holder.last_ack_age_ms)} ago`) },
    { title: "Oldest delivery", number: true, cell: (holder) => (holder.oldest_delivery === null ? "" : `${duration(holder.oldest_delivery_age_ms)} ago`) },
    { title: "", cell: (holder) => (isReleasable(holder) ? h("button", { class: "bad", type: "button", onclick: () => tell(() => release(holder)) }, "Release") : "") },
  ], { cards: true });
  const messages = table([
    { title: "Connection", cell: client },
    { title: "Consumer", cell: (message) => h("span", { class: "mono" }, message.consumer_tag ?? "") },
    { title: "Held for", number: true, cell: (message) => duration(message.age_ms) },
    { title: "Routing key", cell: (message) => message.routing_key },
    { title: "Message id", cell: (message) => message.message_id },
    { title: "Size", number: true, cell: (message) => (message.payload_bytes === null ? "on disk" : bytes(message.payload_bytes)) },
    { title: "Payload", cell: (message) => h("span", { class: "mono" }, message.payload_start ?? "") },
  ], { cards: true, empty: "No messages are unacknowledged." });
  const [moreConsumers, moreMessages] = [h("span", { class: "soft" }), h("span", { class: "soft" })];
  const progress = box(["Progress of consumers ", moreConsumers], h("div", { class: "box flush" }, consumers.node));
  const held = fold("Unacknowledged messages", moreMessages, h("div", { class: "box flush" }, messages.node));
  const [urgent, usual] = [h("div"), h("div", {}, progress, held)];
  progress.hidden = held.hidden = true;
  held.addEventListener("toggle", () => held.open && refresh());
  async function update(queue) {
    const [holders, can] = await Promise.all([find(`${here}/consumers`), permitted(vhost, "queue", name)]);
    // The request for the queue itself reports its deletion.
    if (holders === null) return;
    pause.show(queue, can.configure);
    mayRelease = can.read && queue.type !== "stream";
    const isIdle = holders.consumers.every((holder) => holder.state === "idle");
    held.hidden = !can.read || queue.exclusive || (isIdle && !held.open && !queue.messages_unacknowledged);
    const unacked = held.open && !held.hidden ? await get(`${here}/unacked`) : null;
    progress.hidden = isIdle;
    const isUrgent = holders.consumers.some(({ state }) => !["idle", "working"].includes(state));
    progress.classList.toggle("attention", isUrgent);
    const place = isUrgent ? urgent : usual;
    if (progress.parentNode !== place) place.append(progress, held);
    moreConsumers.textContent = omittedNote(holders.omitted);
    consumers.show(progress.hidden ? [] : holders.consumers.filter((holder) => holder.ack_required));
    moreMessages.textContent = omittedNote(unacked?.omitted);
    messages.show(unacked?.messages ?? []);
  }
  return { urgent, usual, button: pause.node, update };
}
