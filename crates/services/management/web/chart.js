// Lines over time, drawn as SVG from the live samples and the stored peaks of the API, with marks for events.

import { bytes, h, rate, number, svg } from "./dom.js";

const HEIGHT = 150;
const LEFT = 44;
const BELOW = 16;
const MARK_WIDTH = 8;

// The range in seconds from which a chart shows stored peaks, and the least time that a click shows on each side.
const PEAKS_FROM = 3600;
const AROUND_MIN_MS = 600000;

// Live samples and stored peaks are taken at different moments, so a peak may exceed the samples by this factor.
const PEAK_TOLERANCE = 2;

// Label, age and step in seconds. The steps are those at which the broker retains samples.
const RANGES = [["Last minute", 60, 5], ["Last 10 minutes", 600, 5], ["Last hour", 3600, 60], ["Last 8 hours", 28800, 600], ["Last day", 86400, 600], ["Last week", 604800, 3600]];
const RANGE_KEY = "leveret-chart-range";
const chosen = () => RANGES.find(([, age]) => `${age}` === sessionStorage.getItem(RANGE_KEY)) ?? RANGES[1];
export const chartAge = () => chosen()[1];

// One range applies to all charts.
function rangeSelector() {
  const onchange = ({ target }) => {
    sessionStorage.setItem(RANGE_KEY, target.value);
    for (const other of document.querySelectorAll(".chart select")) other.value = target.value;
    dispatchEvent(new Event("leveret-refresh"));
  };
  return h("select", { "aria-label": "Chart range", onchange }, RANGES.map(([label, age]) => h("option", { value: age, selected: age === chosen()[1] }, label)));
}

// Points of counters become rates between them; lengths are taken as they are. Oldest first.
function points(details, counted) {
  const measured = ({ timestamp }) => timestamp >= (details.leveret_oldest?.timestamp ?? 0);
  const samples = (details?.samples ?? []).filter(measured).map(({ sample, timestamp }) => [timestamp, sample]).sort((a, b) => a[0] - b[0]);
  if (!counted) return samples;
  return samples.slice(1).map(([time, value], n) => [time, Math.max(0, (value - samples[n][1]) * 1000 / (time - samples[n][0] || 1))]);
}

function nice(max) {
  if (max <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(max));
  return [1, 2, 2.5, 5, 10].map((n) => n * power).find((n) => n >= max);
}

function short(value) {
  for (const [size, unit] of [[1e9, "G"], [1e6, "M"], [1e3, "k"]]) if (value >= size) return `${+(value / size).toPrecision(3)}${unit}`;
  return `${+value.toPrecision(3)}`;
}

const clock = (time, span) => new Date(time).toLocaleString("en-GB", span > 7200000 ? { weekday: "short", day: "numeric", hour: "2-digit", minute: "2-digit" } : { timeStyle: "medium" });

// The address of the timeline for the time around a moment.
export function around(time, span = 0) {
  const margin = Math.max(span / 20, AROUND_MIN_MS);
  return `#/timeline?since=${Math.round(time - margin)}&until=${Math.round(time + margin)}`;
}

// Chooses between live samples and stored peaks, and returns the range with a line for each series. A point is
// [time, value, whether a gap precedes it]. Long ranges show peaks, as do those in which a node's samples are missing.
function plot(series, data, history, isStored) {
  const live = series.map(({ details, counted }) => points(details?.(data), counted));
  const times = live.flat().map(([time]) => time);
  const [, age, step] = chosen();
  const newest = times.length ? Math.max(...times) : history?.until ?? -Infinity;
  const [from, end] = isStored ? [history.since, history.until] : [newest - age * 1000, newest + step * 1000];
  const stepMs = (history?.step ?? 0) * 1000;
  const kept = (history?.points ?? []).filter(({ timestamp }) => timestamp + stepMs > from && timestamp <= end);
  const onlyPeaks = kept.length > 0 && (age >= PEAKS_FROM || kept.some(({ partial }) => partial));
  const to = isStored ? end : Math.max(newest, onlyPeaks ? Math.min(history.until, end) : newest);
  const lines = series.map(({ details, stored }, n) => {
    // A counter that has never counted has no line.
    if (details && !isStored && !details(data) && kept.every((point) => !point[stored])) return [];
    const recent = onlyPeaks ? [] : live[n];
    const limit = recent[0]?.[0] ?? to;
    const earlier = kept.filter((point) => point.timestamp < limit && typeof point[stored] === "number");
    // The peak of the step in which the samples begin may be one of them. Drawn before them, it would look like a collapse.
    const last = earlier.at(-1);
    const isSampled = last?.timestamp + stepMs > limit && recent.some(([time, value]) => time <= last.timestamp + stepMs + step * 1000 && value * PEAK_TOLERANCE >= last[stored]);
    // A peak holds for its whole step.
    const peaks = (isSampled ? earlier.slice(0, -1) : earlier).flatMap((point, at, all) => [
      [Math.max(from, point.timestamp), point[stored], at > 0 && point.timestamp > all[at - 1].timestamp + stepMs],
      [Math.min(limit, point.timestamp + stepMs), point[stored]],
    ]);
    return [...peaks, ...recent.map(([time, value], at) => [time, value, at === 0 && (isSampled ? last.timestamp : time) > peaks.at(-1)?.[0]])];
  });
  const incomplete = kept.filter(({ partial }) => partial).map(({ timestamp }) => [Math.max(from, timestamp), Math.min(to, timestamp + stepMs)]);
  return { lines, from, to, incomplete };
}

// A chart of series { name, details(data), stored, counted, current(data), format }, where `stored` is the field of the
// history. `update` draws it anew, with the result of `pastOf` if there is one. With `isStored`, the history sets the range.
export function chart(title, series, { isStored = false } = {}) {
  const area = h("div");
  const legend = h("div", { class: "legend" });
  const when = h("span", { class: "soft" });
  const node = h("section", { class: "box chart" }, h("div", { class: "line" }, h("h2", {}, title, when), isStored ? null : rangeSelector()), area, legend);
  // What is drawn, and where the pointer is on it: the legend tells the values of that moment.
  let drawn = null;
  let pointer = null;
  const timeAt = (x) => drawn.from + ((x - LEFT) / (drawn.width - LEFT - 4)) * (drawn.to - drawn.from);
  const offset = (event) => event.clientX - area.getBoundingClientRect().left;
  const point = (event) => { pointer = event.type === "pointermove" ? offset(event) : null; if (drawn) tell(); };
  area.addEventListener("pointermove", point);
  area.addEventListener("pointerleave", point);
  area.addEventListener("click", (event) => { if (drawn?.hasPast) location.hash = around(timeAt(offset(event)), drawn.to - drawn.from); });
  function tell() {
    const { data, lines, from, to, drawing } = drawn;
    const time = pointer === null ? to : timeAt(pointer);
    const nearest = (line) => line.reduce((best, next) => (Math.abs(next[0] - time) < Math.abs(best[0] - time) ? next : best), [Infinity]);
    const isGap = (line) => time < line[0]?.[0] || line.find(([at]) => at > time)?.[2];
    drawing.querySelector(".pointer")?.remove();
    if (pointer !== null) drawing.append(svg("line", { class: "pointer", x1: pointer, x2: pointer, y1: 8, y2: HEIGHT - BELOW }));
    when.textContent = pointer === null || !Number.isFinite(time) ? "" : ` at ${clock(time, to - from)}`;
    legend.replaceChildren(...series.map(({ name, details, counted, current, format = counted ? rate : number, extreme = Math.max }, n) => {
      const shows = (text, value) => h("span", {}, h("i", { class: `c${(n % 5) + 1}` }), `${text} `, h("b", {}, value === undefined ? "–" : `${format(value)}${counted ? "/s" : ""}`));
      if (pointer !== null) return shows(name, isGap(lines[n]) ? undefined : nearest(lines[n])[1]);
      if (details && !isStored) return shows(name, counted ? details(data)?.rate ?? 0 : current(data));
      return shows(`${name}, ${extreme === Math.max ? "peak" : "lowest"}`, lines[n].length ? extreme(...lines[n].map(([, value]) => value)) : undefined);
    }), drawn.incomplete.length ? h("span", {}, h("i", { class: "incomplete" }), "A node is missing") : "");
  }
  function update(data, past = null) {
    const { lines, from, to, incomplete } = plot(series, data, past?.history, isStored);
    const all = lines.flat();
    const max = nice(Math.max(series[0].counted ? 0 : 2, ...all.map(([, value]) => value)));
    const width = area.clientWidth || 600;
    const x = (time) => LEFT + (to > from ? (time - from) / (to - from) : 1) * (width - LEFT - 4);
    const y = (value) => HEIGHT - BELOW - (value / max) * (HEIGHT - BELOW - 8);
    const drawing = svg("svg", { viewBox: `0 0 ${width} ${HEIGHT}`, role: "img", "aria-label": title });
    drawing.append(...incomplete.map(([start, end]) => svg("rect", { class: "incomplete", x: x(start), width: Math.max(0, x(end) - x(start)), y: 8, height: HEIGHT - BELOW - 8 })));
    for (const part of [0, 0.5, 1]) {
      drawing.append(svg("line", { class: "grid", x1: LEFT, x2: width, y1: y(max * part), y2: y(max * part) }));
      drawing.append(svg("text", { x: LEFT - 6, y: y(max * part) + 4, "text-anchor": "end" }, short(max * part)));
    }
    if (to > from) {
      drawing.append(svg("text", { x: LEFT, y: HEIGHT - 2 }, clock(from, to - from)), svg("text", { x: width - 4, y: HEIGHT - 2, "text-anchor": "end" }, clock(to, to - from)));
    }
    lines.forEach((line, n) => {
      const d = line.map(([time, value, afterGap], at) => `${at && !afterGap ? "L" : "M"}${x(time).toFixed(1)} ${y(value).toFixed(1)}`).join("");
      if (d) drawing.append(svg("path", { d: line.length > 1 ? d : `${d}h-2`, class: `c${(n % 5) + 1}` }));
    });
    drawing.append(...marks((past?.events ?? []).filter(({ timestamp }) => timestamp >= from), (time) => x(Math.min(time, to))));
    if (all.length === 0) drawing.append(svg("text", { x: (LEFT + width) / 2, y: HEIGHT / 2 - 14, "text-anchor": "middle" }, "No data in this range"));
    area.replaceChildren(drawing);
    area.classList.toggle("zooms", past !== null);
    drawn = { data, lines, from, to, width, drawing, incomplete, hasPast: past !== null };
    tell();
  }
  return { node, update };
}

// A mark for the events within each few pixels. Its tooltip names them.
function marks(events, x) {
  const columns = new Map();
  for (const entry of events) {
    const column = Math.floor(x(entry.timestamp) / MARK_WIDTH);
    columns.set(column, [...columns.get(column) ?? [], entry]);
  }
  return [...columns.values()].map((entries) => {
    const first = entries.find(({ warning }) => warning) ?? entries[0];
    const text = [...new Set([first, ...entries])].slice(0, 5).map(({ event, names, user, node }) => [event, names[0] ?? node, user && `by ${user}`].filter(Boolean).join(" "));
    const at = x(first.timestamp);
    return svg("g", { class: first.warning ? "mark bad" : "mark" }, svg("title", {}, text.join("\n")),
      svg("line", { x1: at, x2: at, y1: 4, y2: HEIGHT - BELOW }), svg("circle", { cx: at, cy: 4, r: 3.5 }));
  });
}

const stats = (key) => (data) => data.message_stats?.[`${key}_details`];

export const rates = (pairs, title = "Message rates", options = {}) => chart(title, pairs.map(([key, name]) => ({ name, details: stats(key), stored: key, counted: true })), options);

export const lengths = (options = {}) => chart("Queued messages", [["messages_ready", "Ready"], ["messages_unacknowledged", "Unacked"]].map(([key, name]) => (
  { name, details: (data) => (data.queue_totals ?? data)[`${key}_details`], stored: key, current: (data) => (data.queue_totals ?? data)[key] })), options);

// The charts that only the history has. For a cluster, memory and disk are those of the node that is worst off.
export const resources = (options = {}) => [
  chart("Memory of a node", [{ name: "Used", stored: "mem_used", format: bytes }], options),
  chart("Disk space of a node", [{ name: "Free", stored: "disk_free", format: bytes, extreme: Math.min }], options),
  chart("Client connections", [{ name: "Open", stored: "connections" }], options),
];

export const dataRates = () => chart("Data rates", [["recv_oct", "From client"], ["send_oct", "To client"]].map(([key, name]) => (
  { name, details: (data) => data[`${key}_details`], counted: true, format: bytes })));

// The query string that requests samples for the chosen range.
export function range() {
  const [, age, step] = chosen();
  return `${["msg_rates", "lengths", "data_rates"].map((name) => `${name}_age=${age}&${name}_incr=${step}`).join("&")}&leveret_oldest=true`;
}
