// The frame of the page: who is logged in, where one is, and what is asked anew every few seconds.

import { get, loggedIn, logIn, logOut } from "./api.js";
import { bytes, h } from "./dom.js";
import * as overview from "./overview.js";
import * as queues from "./queues.js";
import * as queue from "./queue.js";
import * as exchanges from "./exchanges.js";
import * as topology from "./topology.js";
import * as clients from "./clients.js";
import * as people from "./people.js";
import * as rules from "./rules.js";
import * as node from "./node.js";

// The broker looks at its counters every five seconds; lists change at once.
const REFRESH_MS = 3000;

const places = [
  ["", "Overview"], ["queues", "Queues"], ["exchanges", "Exchanges"], ["topology", "Topology"], ["connections", "Connections"], ["channels", "Channels"],
  ["users", "Users", "administrator"], ["vhosts", "Virtual hosts"], ["policies", "Policies"], ["definitions", "Definitions", "administrator"], ["nodes", "Nodes", "monitoring"],
];

const views = {
  "": overview.view, queues: queues.view, queue: queue.view, exchanges: exchanges.list, exchange: exchanges.one, topology: topology.view,
  connections: clients.connections, connection: clients.connection, channels: clients.channels,
  users: people.users, vhosts: people.vhosts, policies: rules.policies, definitions: rules.definitions, nodes: node.list, node: node.one,
};

const app = document.getElementById("app");
let current = null;
let timer = null;
let round = 0;
// Whether the user may see how nodes are.
let watches = false;

const theme = (name) => {
  document.documentElement.dataset.theme = name;
  try { localStorage.setItem("leveret-theme", name); } catch { /* A private window keeps nothing. */ }
};

function login(problem) {
  clearTimeout(timer);
  current = null;
  const user = h("input", { name: "user", autocomplete: "username", required: true, autofocus: true });
  const password = h("input", { name: "password", type: "password", autocomplete: "current-password" });
  const form = h("form", { class: "box", onsubmit: async (event) => {
    event.preventDefault();
    logIn(user.value, password.value);
    start();
  } },
  h("img", { src: "web/icon.svg", alt: "" }), h("h1", {}, "leveret"), problem && h("div", { class: "alarm", role: "alert" }, problem),
  h("label", { class: "field" }, "User", user), h("label", { class: "field" }, "Password", password),
  h("button", { class: "main", type: "submit" }, "Log in"));
  app.replaceChildren(h("div", { class: "login" }, form));
  user.focus();
}

const main = h("main", { id: "main", tabindex: -1 });
const alarms = h("div");
let health = null;
const cluster = h("span", { class: "soft cluster" });
const counts = {};

function frame(who) {
  const may = (needed) => !needed || who.tags.includes("administrator") || (needed === "monitoring" && who.tags.includes("monitoring"));
  watches = may("monitoring");
  const link = ([place, name, needed]) => may(needed) && h("a", { href: `#/${place}`, "data-place": place }, name, (counts[place] = h("span", { class: "soft number" })));
  // Where one sees why.
  health = watches ? h("a", { class: "health", href: "#/nodes" }) : h("span", { class: "health" });
  const toggle = () => theme(document.documentElement.dataset.theme === "dark" ? "light" : "dark");
  app.replaceChildren(h("div", { class: "frame" },
    h("header", { class: "bar" },
      h("a", { class: "brand", href: "#/" }, h("img", { src: "web/icon.svg", alt: "" }), "leveret"), cluster, health, h("span", { class: "grow" }),
      h("span", { class: "soft user" }, who.name),
      h("button", { class: "plain", type: "button", onclick: toggle, title: "Toggle dark mode", "aria-label": "Toggle dark mode" }, "◐"),
      h("button", { class: "plain", type: "button", onclick: () => { logOut(); login(); } }, "Log out")),
    h("div", { class: "side" }, h("nav", { "aria-label": "Main menu" }, places.map(link).filter(Boolean))), main));
}

// #/queue/%2F/jobs?x=y: the view, its names and what else is asked.
function place() {
  const [path, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  const [name, ...names] = path.split("/").map(decodeURIComponent);
  return { name, names, query: new URLSearchParams(query) };
}

function show() {
  const { name, names, query } = place();
  const view = views[name] ?? views[""];
  round += 1;
  current = view(names, query, refresh);
  document.title = `${[name, ...names.slice(-1)].filter(Boolean).join(" ") || "overview"} · leveret`;
  main.replaceChildren(alarms, current.node);
  for (const link of document.querySelectorAll(".side a")) {
    const here = link.dataset.place === name || link.dataset.place === `${name}s`;
    if (!here) link.removeAttribute("aria-current");
    else {
      link.setAttribute("aria-current", "page");
      // On a small screen the places are a row that is longer than the screen.
      link.scrollIntoView({ block: "nearest", inline: "center" });
    }
  }
  refresh();
}

async function refresh() {
  clearTimeout(timer);
  const mine = round;
  try {
    // What somebody is selecting, to copy it, stays.
    const selecting = getSelection().type === "Range" && main.contains(getSelection().anchorNode);
    const [overview] = await Promise.all([get("overview"), selecting || current?.update()]);
    if (mine !== round) return;
    current.node.hidden = false;
    cluster.textContent = overview.cluster_name;
    const totals = overview.object_totals ?? {};
    for (const name of ["queues", "exchanges", "connections", "channels"]) if (counts[name]) counts[name].textContent = totals[name] ?? "";
    const found = await alarmed();
    warn(found);
    feel(found.length === 0, found.length === 0 ? "no alarms" : found.length === 1 ? "1 alarm" : `${found.length} alarms`);
  } catch (error) {
    if (mine !== round) return;
    // Either the user may not see this, or may not log in any more.
    const refused = error.status === 401 && await get("whoami").then(() => null, (again) => again);
    if (refused?.status === 401) {
      logOut();
      return login(refused.message);
    }
    // Of what is not there, nothing can be shown or done.
    current.node.hidden = error.status === 404;
    warn([error.message]);
    if (error.status === 0) feel(false, "no response");
  }
  if (mine === round) timer = setTimeout(refresh, document.hidden ? 5 * REFRESH_MS : REFRESH_MS);
}

// Says how the broker is, in the bar.
function feel(well, text) {
  health.textContent = text;
  health.classList.toggle("bad", !well);
}

function warn(texts) {
  // Who listens to the page hears what is new, and not the same every few seconds.
  if (texts.join("\n") === [...alarms.children].map((alarm) => alarm.textContent).join("\n")) return;
  alarms.replaceChildren(...texts.map((text) => h("div", { class: "alarm", role: "alert" }, text)));
}

// What is wrong right now, on every page: alarms, and nodes that are gone.
async function alarmed() {
  const nodes = watches ? await get("nodes") : [];
  main.classList.toggle("alone", nodes.length === 1);
  const found = nodes.flatMap(wrong);
  if (!watches) {
    await get("health/checks/alarms").catch((error) => error.status === 503 && found.push("A memory or disk alarm is active. Publishers are blocked until it clears."));
  }
  return found;
}

function wrong(node) {
  const waiting = "Publishers are blocked until the alarm clears.";
  return [
    !node.running && `${node.name} is down or unreachable.`,
    node.mem_alarm && `${node.name} has a memory alarm: ${bytes(node.mem_used)} used, high watermark ${bytes(node.mem_limit)}. ${waiting}`,
    node.disk_free_alarm && `${node.name} has a disk alarm: ${bytes(node.disk_free)} free, low watermark ${bytes(node.disk_free_limit)}. ${waiting}`,
  ].filter(Boolean);
}

async function start() {
  try {
    frame(await get("whoami"));
    show();
  } catch (error) {
    logOut();
    login(error.message);
  }
}

let kept = null;
try { kept = localStorage.getItem("leveret-theme"); } catch { /* A private window keeps nothing. */ }
document.documentElement.dataset.theme = kept ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
// The hash is the place, so the link to the content must not change it.
document.querySelector(".skip").addEventListener("click", (event) => { event.preventDefault(); main.focus(); });
addEventListener("hashchange", () => loggedIn() && show());
addEventListener("keydown", (event) => {
  if (event.key !== "/" || /^(INPUT|TEXTAREA|SELECT)$/.test(event.target.tagName)) return;
  const search = document.querySelector("input[type=search]");
  if (search) { event.preventDefault(); search.focus(); }
});
if (loggedIn()) start();
else login();
