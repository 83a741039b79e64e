// Redrives, moves or deletes messages as a background job. A dry run counts them first, and the
// job then touches only the messages that were counted.

import { ask, get } from "./api.js";
import { facts, h, number, plural, tell } from "./dom.js";
import { describe } from "./route.js";

/**
 * @typedef {object} JobRequest
 * @property {"redrive" | "move" | "delete"} action
 * @property {string} [to] the target of a move
 * @property {object} [filter]
 * @property {string[]} [ids]
 * @property {number} [rate] messages per second
 * @property {number} [limit]
 */

/** @typedef {Record<string, any>} Job a job's status in the HTTP API */

const JOBS = "leveret/redrives";
const POLL_MS = 300;
const FAILURES_SHOWN = 5;
const VERBS = { redrive: "Redrive", move: "Move", delete: "Delete" };

/**
 * @param {number} done
 * @param {number} total
 * @param {string} text
 * @param {HTMLElement} cancel
 * @returns {HTMLElement[]} the parts of a progress line
 */
export const progress = (done, total, text, cancel) => [h("progress", { max: Math.max(total, 1), value: done, "aria-label": text }), h("span", {}, text), cancel];

/**
 * Replaces all but the last child of a progress line, so that its button stays clickable.
 * @param {HTMLElement} line
 * @param {HTMLElement[]} parts
 */
export function showProgress(line, parts) {
  if (line.lastChild !== parts.at(-1)) line.replaceChildren(parts.at(-1));
  while (line.firstChild !== line.lastChild) line.firstChild.remove();
  line.prepend(...parts.slice(0, -1));
}

/**
 * @param {Job} job
 * @returns {number} the messages that it has moved or deleted, or would
 */
const affected = (job) => (job.action === "delete" ? job.deleted : job.moved);

/**
 * @param {Job} job
 * @returns {HTMLElement[]}
 */
function report(job) {
  const targets = Object.entries(job.moved_to).map(([queue, count]) => `; to ${queue}: ${number(count)}`).join("");
  const verb = job.action === "delete" ? "deleted" : "moved";
  const failures = [...Map.groupBy(job.failures, ({ reason }) => reason)].map(([reason, group]) => {
    const names = group.slice(0, FAILURES_SHOWN).map((failure) => failure.message_id ?? `message ${failure.position}`);
    return h("li", {}, `${reason}: ${names.join(", ")}${group.length > FAILURES_SHOWN ? " and others" : ""}`);
  });
  const optional = [["Not selected", job.passed], ["No longer ready", job.missing], [job.dry_run ? "Would fail and stay" : "Failed and still in the queue", job.failed]];
  return [
    facts([
      [job.dry_run ? `Would be ${verb}` : `Messages ${verb}`, `${number(affected(job))}${targets}`],
      ...optional.filter(([, count]) => count > 0).map(([label, count]) => [label, number(count)]),
    ]),
    ...(failures.length ? [h("ul", {}, failures)] : []),
  ];
}

/** The progress, confirmation and result of one job at a time on a queue. */
export class JobPanel {
  node = h("div", { class: "job", hidden: true });
  #vhost;
  #queue;
  #changed;
  /** Incremented to abandon the dry run or confirmation in progress. */
  #generation = 0;
  /** Whether a job that changes the queue is running. */
  #isBusy = false;

  /**
   * @param {string} vhost
   * @param {string} queue
   * @param {() => void} changed called when a job has changed the queue
   */
  constructor(vhost, queue, changed) {
    this.#vhost = vhost;
    this.#queue = queue;
    this.#changed = changed;
  }

  /**
   * Counts the messages and asks for confirmation.
   * @param {JobRequest} wanted
   * @param {{ asDialog?: boolean }} [options] whether to ask in a dialog rather than with a button
   * @returns {Promise<void>} settles when the question is shown
   */
  async propose(wanted, { asDialog = false } = {}) {
    if (this.#isBusy) throw new Error("Wait for the running job, or cancel it.");
    this.dismiss();
    const generation = this.#generation;
    const request = { vhost: this.#vhost, queue: this.#queue, ...wanted };
    const count = await this.#watch(await ask("POST", JOBS, { ...request, dry_run: true }), generation);
    if (count === null) return;
    if (count.state !== "done") return this.#show(`The count ${count.state === "failed" ? `failed: ${count.error}` : "was cancelled"}. Nothing was changed.`);
    const verb = VERBS[request.action];
    if (affected(count) === 0) return this.#show(`No messages to ${request.action}.${request.action === "redrive" ? " Only dead letters can be redriven." : ""}`, report(count));
    const label = `${verb} ${plural(affected(count), "message")}`;
    const target = { redrive: " to the queues that first dead-lettered them?", move: ` to queue “${request.to}”?`, delete: "? This cannot be undone." }[request.action];
    const question = `${label} from ${describe("queue", this.#queue, this.#vhost)}${target}`;
    const run = () => this.#run(() => ask("POST", JOBS, { ...request, dry_run: false, counted: count.id }));
    this.#show(question, report(count), h("div", { class: "line" },
      h("button", { type: "button", class: request.action === "delete" ? "bad" : "main", onclick: run }, label),
      h("button", { type: "button", onclick: () => this.dismiss() }, "Cancel")));
    if (asDialog && confirm(question)) run();
  }

  /** Withdraws a count, a question or a result. A job that changes the queue stays. */
  dismiss() {
    if (this.#isBusy) return;
    this.#generation += 1;
    this.node.hidden = true;
    this.node.replaceChildren();
  }

  /**
   * Shows a job that is already running on the queue, if there is one and the panel is free.
   * @returns {Promise<void>}
   */
  async resume() {
    if (!this.node.hidden) return;
    const job = (await get(JOBS)).find(({ vhost, queue, state, dry_run: isDry }) => vhost === this.#vhost && queue === this.#queue && state === "running" && !isDry);
    if (job && this.node.hidden) this.#run(async () => job);
  }

  /** @param {() => Promise<Job>} start */
  async #run(start) {
    this.#isBusy = true;
    this.#show("Starting…");
    try {
      const job = await this.#watch(await start(), this.#generation += 1);
      if (job === null) return;
      const outcome = { done: job.failed > 0 ? "finished with failures" : "finished", cancelled: "cancelled" }[job.state] ?? `failed: ${job.error}`;
      this.#show(`${VERBS[job.action]} ${outcome}.`, report(job));
    } catch (error) {
      this.#show(h("span", { class: "problem" }, error.message));
    } finally {
      this.#isBusy = false;
    }
    this.#changed();
  }

  /**
   * @param {Job} started
   * @param {number} generation
   * @returns {Promise<Job | null>} the ended job; null if it is no longer wanted on this page
   */
  async #watch(started, generation) {
    const resource = `${JOBS}/${started.id}`;
    // A job that has just ended cannot be cancelled, and the next poll shows that.
    const stop = () => ask("DELETE", resource).catch((error) => { if (error.status !== 404) throw error; });
    const cancel = h("button", { type: "button", onclick: () => tell(stop) }, "Cancel");
    const line = h("div", { class: "line" });
    const isWanted = () => generation === this.#generation && this.node.isConnected;
    let job = started;
    let problem = "";
    if (isWanted()) this.#show(job.dry_run ? "Counting…" : `${VERBS[job.action]} in progress. It continues if you leave this page.`, line);
    while (job.state === "running" && isWanted()) {
      const text = `${number(job.looked)} of ${number(job.total)} scanned, ${number(affected(job))} ${job.dry_run ? "found" : "done"}${problem}`;
      showProgress(line, progress(job.looked, job.total, text, cancel));
      await new Promise((resolve) => { setTimeout(resolve, problem ? 10 * POLL_MS : POLL_MS); });
      try {
        job = await get(resource);
        problem = "";
      } catch (error) {
        if (error.status !== 0 && error.status !== 503) {
          if (isWanted()) this.#show("The job's outcome is unknown.");
          throw new Error(`The job's status is unavailable: ${error.message}`, { cause: error });
        }
        problem = ` (out of date: ${error.message})`;
      }
    }
    if (isWanted()) return job;
    if (job.dry_run && job.state === "running") await stop();
    return null;
  }

  /**
   * @param {string | Node} title
   * @param {...(Node | Node[])} details
   */
  #show(title, ...details) {
    this.node.hidden = false;
    this.node.replaceChildren(h("p", { role: "status" }, title), ...details.flat());
    this.node.scrollIntoView({ block: "nearest" });
  }
}
