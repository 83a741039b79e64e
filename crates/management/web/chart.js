// Lines over time, drawn as SVG from the samples that the API keeps.

import { h, rate, number, svg } from "./dom.js";

const HEIGHT = 150;
const LEFT = 44;
const BELOW = 16;

// Points of counters become rates between them; lengths are taken as they are. Oldest first.
function points(details, counted) {
  const samples = (details?.samples ?? []).map(({ sample, timestamp }) => [timestamp, sample]).sort((a, b) => a[0] - b[0]);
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

const clock = (time) => new Date(time).toLocaleTimeString("en-GB");

// A chart of series { name, details(data), counted }; `update` draws it anew.
export function chart(title, series) {
  const area = h("div");
  const legend = h("div", { class: "legend" });
  const when = h("span", { class: "soft" });
  const node = h("section", { class: "box chart" }, h("h2", {}, title, when), area, legend);
  // What is drawn, and where the pointer is on it: the legend tells the values of that moment.
  let drawn = null;
  let pointer = null;
  const point = (event) => { pointer = event.type === "pointermove" ? event.offsetX : null; tell(); };
  area.addEventListener("pointermove", point);
  area.addEventListener("pointerleave", point);
  function tell() {
    const { lines, from, to, width, drawing } = drawn;
    const time = pointer === null ? to : from + ((pointer - LEFT) / (width - LEFT - 4)) * (to - from);
    const nearest = (line) => line.reduce((best, next) => (Math.abs(next[0] - time) < Math.abs(best[0] - time) ? next : best), [Infinity, 0]);
    drawing.querySelector(".pointer")?.remove();
    if (pointer !== null) drawing.append(svg("line", { class: "pointer", x1: pointer, x2: pointer, y1: 8, y2: HEIGHT - BELOW }));
    when.textContent = pointer === null || !Number.isFinite(time) ? "" : ` at ${clock(time)}`;
    legend.replaceChildren(...series.map(({ name, counted }, n) => {
      const value = nearest(lines[n])[1];
      return h("span", {}, h("i", { class: `c${(n % 5) + 1}` }), `${name} `, h("b", {}, counted ? `${rate(value)}/s` : number(value)));
    }));
  }
  function update(data) {
    const lines = series.map(({ details, counted }) => points(details(data), counted));
    const all = lines.flat();
    const times = all.map(([time]) => time);
    const [from, to] = [Math.min(...times), Math.max(...times)];
    const max = nice(Math.max(0, ...all.map(([, value]) => value)));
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
      if (d) drawing.append(svg("path", { d, class: `c${(n % 5) + 1}` }));
    });
    area.replaceChildren(drawing);
    drawn = { lines, from, to, width, drawing };
    tell();
  }
  return { node, update };
}

const stats = (key) => (data) => data.message_stats?.[`${key}_details`];

export const rates = (pairs, title = "Message rates") => chart(title, pairs.map(([key, name]) => ({ name, details: stats(key), counted: true })));

export const lengths = () => chart("Queued messages", [
  { name: "ready", details: (data) => (data.queue_totals ?? data).messages_ready_details },
  { name: "unacknowledged", details: (data) => (data.queue_totals ?? data).messages_unacknowledged_details },
]);

export const RANGE = "msg_rates_age=600&msg_rates_incr=5&lengths_age=600&lengths_incr=5";
