// Lines over time, drawn as SVG from the samples that the API keeps.

import { bytes, h, rate, number, svg } from "./dom.js";

const HEIGHT = 150;
const LEFT = 44;
const BELOW = 16;

// Label, age and step in seconds. The steps are those at which the broker retains samples.
const RANGES = [["Last minute", 60, 5], ["Last 10 minutes", 600, 5], ["Last hour", 3600, 60], ["Last 8 hours", 28800, 600], ["Last day", 86400, 600]];
const RANGE_KEY = "leveret-chart-range";
const chosen = () => RANGES.find(([, age]) => `${age}` === sessionStorage.getItem(RANGE_KEY)) ?? RANGES[1];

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

const clock = (time) => new Date(time).toLocaleString("en-GB", chosen()[1] > 3600 ? { weekday: "short", hour: "2-digit", minute: "2-digit" } : { timeStyle: "medium" });

// A chart of series { name, details(data), counted, current(data), format }; `update` draws it anew.
export function chart(title, series) {
  const area = h("div");
  const legend = h("div", { class: "legend" });
  const when = h("span", { class: "soft" });
  const node = h("section", { class: "box chart" }, h("div", { class: "line" }, h("h2", {}, title, when), rangeSelector()), area, legend);
  // What is drawn, and where the pointer is on it: the legend tells the values of that moment.
  let drawn = null;
  let pointer = null;
  const point = (event) => { pointer = event.type === "pointermove" ? event.offsetX : null; if (drawn) tell(); };
  area.addEventListener("pointermove", point);
  area.addEventListener("pointerleave", point);
  function tell() {
    const { data, lines, from, to, width, drawing } = drawn;
    const time = pointer === null ? to : from + ((pointer - LEFT) / (width - LEFT - 4)) * (to - from);
    const nearest = (line) => line.reduce((best, next) => (Math.abs(next[0] - time) < Math.abs(best[0] - time) ? next : best), [Infinity, 0]);
    drawing.querySelector(".pointer")?.remove();
    if (pointer !== null) drawing.append(svg("line", { class: "pointer", x1: pointer, x2: pointer, y1: 8, y2: HEIGHT - BELOW }));
    when.textContent = pointer === null || !Number.isFinite(time) ? "" : ` at ${clock(time)}`;
    legend.replaceChildren(...series.map(({ name, details, counted, current, format = rate }, n) => {
      const now = counted ? details(data)?.rate : current(data);
      const value = pointer === null ? now : nearest(lines[n])[1];
      return h("span", {}, h("i", { class: `c${(n % 5) + 1}` }), `${name} `, h("b", {}, counted ? `${format(value)}/s` : number(value)));
    }));
  }
  function update(data) {
    const lines = series.map(({ details, counted }) => points(details(data), counted));
    const all = lines.flat();
    const to = Math.max(...all.map(([time]) => time));
    const from = to - chosen()[1] * 1000;
    const max = nice(Math.max(series[0].counted ? 0 : 2, ...all.map(([, value]) => value)));
    const width = area.clientWidth || 600;
    const x = (time) => LEFT + (to > from ? (time - from) / (to - from) : 1) * (width - LEFT - 4);
    const y = (value) => HEIGHT - BELOW - (value / max) * (HEIGHT - BELOW - 8);
    const drawing = svg("svg", { viewBox: `0 0 ${width} ${HEIGHT}`, role: "img", "aria-label": title });
    for (const part of [0, 0.5, 1]) {
      drawing.append(svg("line", { class: "grid", x1: LEFT, x2: width, y1: y(max * part), y2: y(max * part) }));
      drawing.append(svg("text", { x: LEFT - 6, y: y(max * part) + 4, "text-anchor": "end" }, short(max * part)));
    }
    if (to > from) {
      drawing.append(svg("text", { x: LEFT, y: HEIGHT - 2 }, clock(from)), svg("text", { x: width - 4, y: HEIGHT - 2, "text-anchor": "end" }, clock(to)));
    }
    lines.forEach((line, n) => {
      const d = line.map(([time, value], at) => `${at ? "L" : "M"}${x(time).toFixed(1)} ${y(value).toFixed(1)}`).join("");
      if (d) drawing.append(svg("path", { d: line.length > 1 ? d : `${d}h-2`, class: `c${(n % 5) + 1}` }));
    });
    if (all.length === 0) drawing.append(svg("text", { x: (LEFT + width) / 2, y: HEIGHT / 2 - 14, "text-anchor": "middle" }, "No data in this range"));
    area.replaceChildren(drawing);
    drawn = { data, lines, from, to, width, drawing };
    tell();
  }
  return { node, update };
}

const stats = (key) => (data) => data.message_stats?.[`${key}_details`];

export const rates = (pairs, title = "Message rates") => chart(title, pairs.map(([key, name]) => ({ name, details: stats(key), counted: true })));

export const lengths = () => chart("Queued messages", [["messages_ready", "Ready"], ["messages_unacknowledged", "Unacked"]].map(([key, name]) => (
  { name, details: (data) => (data.queue_totals ?? data)[`${key}_details`], current: (data) => (data.queue_totals ?? data)[key] })));

export const dataRates = () => chart("Data rates", [["recv_oct", "From client"], ["send_oct", "To client"]].map(([key, name]) => (
  { name, details: (data) => data[`${key}_details`], counted: true, format: bytes })));

// The query string that requests samples for the chosen range.
export function range() {
  const [, age, step] = chosen();
  return `${["msg_rates", "lengths", "data_rates"].map((name) => `${name}_age=${age}&${name}_incr=${step}`).join("&")}&leveret_oldest=true`;
}
