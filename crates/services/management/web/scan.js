// Reads of a whole queue, with progress and cancellation: a page of matches, a summary, an export.
// The broker scans for about a second per request and returns a cursor for the rest.

import { ask, request } from "./api.js";
import { bytes, download, h, number, plural } from "./dom.js";
import { progress, showProgress } from "./jobs.js";

/** The API takes no more IDs in one URL. */
const IDS_PER_REQUEST = 100;
/** An export is handed to the browser in parts of this size, so that it can keep them on disk. */
const EXPORT_PART_BYTES = 16_000_000;
const NEWLINE = 10;

/** A line that shows the progress of one read at a time, with a Stop button. */
export class Scanner {
  node = h("div", { class: "line progress", hidden: true });
  #controller = new AbortController();
  #stop = h("button", { type: "button", onclick: () => this.#controller.abort("stopped") }, "Stop");

  /** Abandons the read in progress, without a result. */
  abandon() {
    this.#controller.abort("abandoned");
    this.node.hidden = true;
  }

  /**
   * @param {(signal: AbortSignal) => Promise<void>} read
   * @returns {Promise<"finished" | "stopped" | "abandoned">}
   */
  async #run(read) {
    this.abandon();
    this.#controller = new AbortController();
    const { signal } = this.#controller;
    this.node.hidden = false;
    this.#report(0, 1, "Scanning…");
    try {
      await read(signal);
    } catch (error) {
      if (!signal.aborted) throw error;
    } finally {
      if (signal === this.#controller.signal) this.node.hidden = true;
    }
    return signal.aborted ? signal.reason : "finished";
  }

  #report(done, total, text) {
    showProgress(this.node, progress(done, total, text, this.#stop));
  }

  /**
   * Follows the cursors of a scan up to the queue's end at the time of the first request.
   * @param {string} resource
   * @param {Record<string, string | number>} first the first request's parameters
   * @param {(part: any) => Record<string, number> | null} take returns changed parameters, or null to end the scan
   * @returns {Promise<"finished" | "stopped" | "abandoned">}
   */
  scan(resource, first, take) {
    return this.#run(async (signal) => {
      const query = new URLSearchParams(first);
      let scanned = Number(first.skip ?? 0);
      for (;;) {
        const part = await ask("GET", `${resource}?${query}`, undefined, signal);
        if (!this.node.isConnected) this.abandon();
        if (signal.aborted) return;
        const changed = take(part);
        if (changed === null || part.next === null) return;
        scanned += part.scanned;
        this.#report(scanned, part.ready, `${number(scanned)} of ${number(part.ready)} scanned`);
        query.delete("skip");
        for (const [key, value] of Object.entries({ ...changed, from: part.next, until: query.get("until") ?? part.until })) query.set(key, value);
      }
    });
  }

  /**
   * Saves messages as a file of JSON lines. A stopped or failed export saves nothing.
   * @param {string} resource
   * @param {{ filter?: object, ids?: string[] }} selection
   * @param {string} fileName
   * @returns {Promise<string>} the outcome
   */
  async save(resource, { filter, ids }, fileName) {
    const batches = Map.groupBy(ids ?? [], (_, index) => Math.floor(index / IDS_PER_REQUEST));
    const queries = ids ? [...batches.values()].map((batch) => ({ ids: batch.join(",") })) : [{ filter: JSON.stringify(filter) }];
    const parts = [];
    let [chunks, nBytes, nLines] = [[], 0, 0];
    const outcome = await this.#run(async (signal) => {
      for (const query of queries) {
        const reader = (await request("GET", `${resource}?${new URLSearchParams(query)}`, undefined, signal)).body.getReader();
        const read = () => reader.read().catch(() => { throw new Error("The export was interrupted. No file was saved."); });
        for (let chunk = await read(); !chunk.done; chunk = await read()) {
          if (!this.node.isConnected) this.abandon();
          chunks.push(chunk.value);
          nBytes += chunk.value.length;
          for (let at = chunk.value.indexOf(NEWLINE); at >= 0; at = chunk.value.indexOf(NEWLINE, at + 1)) nLines += 1;
          if (nBytes > (parts.length + 1) * EXPORT_PART_BYTES) [parts[parts.length], chunks] = [new Blob(chunks), []];
          this.#report(null, 1, `${plural(nLines, "message")} exported (${bytes(nBytes)})`);
        }
      }
    });
    if (outcome !== "finished") return "The export was stopped. No file was saved.";
    download(new Blob([...parts, ...chunks], { type: "application/x-ndjson" }), fileName);
    return `Exported ${plural(nLines, "message")}${ids && nLines < ids.length ? ` of the ${number(ids.length)} selected; the others are no longer ready` : ""}.`;
  }
}
