// The stored past behind a chart: a week of peaks, and the events of the same time.

import { get } from "./api.js";
import { chartAge } from "./chart.js";

/** The most events that a chart marks. */
const MARKS_MAX = 300;

/**
 * @param {Record<string, string | number | boolean | null | undefined>} values
 * @returns {URLSearchParams} the values that are set
 */
export const parameters = (values) => new URLSearchParams(Object.entries(values).filter(([, value]) => value).map(([key, value]) => [key, String(value)]));

/**
 * @param {{ vhost?: string | null, queue?: string, node?: string }} subject
 * @returns {Promise<{ history: object, events: object[] } | null>} the past in the charts' range; null if it is unavailable
 */
export async function pastOf(subject) {
  const { vhost, queue, node } = subject;
  const age = chartAge();
  // A tally does not name all of its queues.
  const concernsQueue = ({ event, names, count }) => !/^(\w*queue|messages|binding|exchange)\./.test(event) || names.includes(queue) || count > names.length;
  const concerns = (entry) => (!queue || concernsQueue(entry)) && (!node || entry.node === node);
  try {
    const [history, { entries }] = await Promise.all([
      get(`leveret/history?${parameters({ age, ...subject })}`), get(`leveret/timeline?${parameters({ age, vhost, limit: MARKS_MAX })}`),
    ]);
    return { history, events: entries.filter(concerns) };
  } catch {
    // The live figures of the page do not depend on the past.
    return null;
  }
}
