// The frame of the page: who is logged in, where one is, and what is asked anew every few seconds.

import { find, get, loggedIn, logOut, missingNodes } from "./api.js";
import { bytes, h, plural } from "./dom.js";
import * as overview from "./overview.js";
import * as queues from "./queues.js";
import * as queue from "./queue.js";
import * as exchanges from "./exchanges.js";
import * as topology from "./topology.js";
import * as timeline from "./timeline.js";
import * as clients from "./clients.js";
import * as people from "./people.js";
import * as rules from "./rules.js";
import * as links from "./links.js";
import * as node from "./node.js";
import * as channel from "./channel.js";
import * as definitions from "./definitions.js";
import * as missing from "./missing.js";
import * as mqtt from "./mqtt.js";
import * as mqttClient from "./mqtt-client.js";
import * as streams from "./streams.js";
import * as user from "./user.js";
import * as vhost from "./vhost.js";
import * as workbench from "./workbench.js";
import { loginPage } from "./login.js";
import { loadPermissions } from "./permitted.js";
import { currentRoute, href, remember } from "./route.js";
import { foldedQueues, may, selectedVhost, selectVhost, session } from "./session.js";
import { resumeSignOn, signOut } from "./sign-on.js";
import { storedTokens } from "./tokens.js";

// The broker looks at its counters every five seconds; lists change at once.
const REFRESH_MS = 3000;
// A refresh that takes longer marks the figures as out of date.
const STALE_MS = 10000;

const places = [
  ["", "Overview"], ["timeline", "Timeline"], ["queues", "Queues"], ["exchanges", "Exchanges"], ["topology", "Topology"], ["connections", "Connections"], ["channels", "Channels"],
  ["mqtt", "MQTT"], ["messages", "Missing messages"],
  ["users", "Users", "administrator"], ["vhosts", "Virtual hosts"], ["policies", "Policies"], ["links", "Links", "monitoring"], ["definitions", "Definitions", "administrator"], ["nodes", "Nodes", "monitoring"],
];

// The pages of each section, by the number of names in the address.
const views = new Map(Object.entries({
  "": [overview.view], queues: [queues.view, queues.view, queue.view, workbench.view], exchanges: [exchanges.list, exchanges.list, exchanges.one], topology: [topology.view],
  timeline: [timeline.view], "stream-groups": [queues.view, queues.view, streams.groupView],
  connections: [clients.connections, clients.connection], channels: [clients.channels, channel.view], users: [people.users, user.view], vhosts: [people.vhosts, vhost.view],
  messages: [missing.view], mqtt: [mqtt.view, mqtt.view, mqttClient.view],
  policies: [rules.policies, rules.policies, rules.policies], links: [links.view, links.view, links.view], definitions: [definitions.view], nodes: [node.list, node.one],
}));

// The sections whose first name is a virtual host, and all whose first page follows the selector.
const IN_VHOST = ["queues", "exchanges", "policies", "links", "mqtt", "stream-groups"];
const SCOPED = [...IN_VHOST, "", "timeline", "topology", "connections", "channels", "messages", "definitions"];

const isOffered = (section) => section !== "mqtt" || session.mqtt.enabled;

const notFound = () => ({ node: h("div", {}, h("h1", {}, "Page not found"), h("p", {}, h("a", { href: "#/" }, "Go to the overview"))), update: async () => {} });

const app = document.getElementById("app");
let current = null;
let timer = null;
let round = 0;
// When the page's figures were fetched; null before the first time.
let updated = null;
// Whether the user may see how nodes are.
let watches = false;

const theme = (name) => {
  document.documentElement.dataset.theme = name;
  try { localStorage.setItem("leveret-theme", name); } catch { /* A private window keeps nothing. */ }
};

function login(problem, refused) {
  clearTimeout(timer);
  current = null;
  round += 1;
  app.replaceChildren(loginPage(problem, start, refused));
  app.querySelector("input, button")?.focus();
}

// Ends the session here, and then at the identity provider if the user signed in there.
async function leave() {
  const tokens = storedTokens();
  logOut();
  login();
  if (tokens) await signOut(tokens).catch((error) => login(error.message));
}

const main = h("main", { id: "main", tabindex: -1 });
const alarms = h("div");
const notices = h("div");
const loading = h("div", { class: "loading" }, "Loading…");
let health = null;
const cluster = h("span", { class: "soft cluster" });
const counts = {};
const paused = h("span", { class: "tag warn", hidden: true }, "Paused while text is selected");
const selector = h("select", { "aria-label": "Selected virtual host", onchange: () => {
  selectVhost(selector.value);
  const { section, names } = currentRoute();
  // An object belongs to one virtual host, so its page gives way to the list.
  if (names.length && SCOPED.includes(section)) location.hash = href(section);
  else {
    remember({ vhost: null, page: null });
    show();
  }
} });

function showVhosts() {
  const selected = selectedVhost() ?? "";
  const names = [...new Set(["", ...session.vhosts, selected])];
  // Replacing the options would close the open list.
  if (JSON.stringify(names) !== JSON.stringify([...selector.options].map(({ value }) => value))) {
    selector.replaceChildren(...names.map((name) => h("option", { value: name }, name || "All")));
  }
  if (selector.value !== selected) selector.value = selected;
}

async function loadMqtt() {
  // A load balancer may pass the request to a node of an older release.
  session.mqtt = await find("leveret/mqtt") ?? session.mqtt;
}

async function loadVhosts() {
  const [all] = await Promise.all([get("vhosts?columns=name,default_queue_type"), loadPermissions(session.name), session.mqtt.enabled && loadMqtt()]);
  session.vhosts = all.map(({ name }) => name);
  session.queueTypes = new Map(all.map(({ name, default_queue_type: type }) => [name, type]));
}

function frame(who) {
  Object.assign(session, { name: who.name, tags: who.tags });
  watches = may("monitoring");
  const link = ([place, name, needed]) => may(needed) && isOffered(place) && h("a", { href: `#/${place}`, "data-place": place }, name, (counts[place] = h("span", { class: "soft number" })));
  // Where one sees why.
  health = watches ? h("a", { class: "health", href: "#/nodes" }) : h("span", { class: "health" });
  const toggle = () => theme(document.documentElement.dataset.theme === "dark" ? "light" : "dark");
  app.replaceChildren(h("div", { class: "frame" },
    h("header", { class: "bar" },
      h("a", { class: "brand", href: "#/" }, h("img", { src: "web/icon.svg", alt: "" }), "leveret"), cluster, health, paused, h("span", { class: "grow" }),
      h("label", { class: "selector soft" }, h("span", {}, "Virtual host"), selector), h("span", { class: "soft user" }, who.name),
      h("button", { class: "plain", type: "button", onclick: toggle, title: "Toggle dark mode", "aria-label": "Toggle dark mode" }, "◐"),
      h("button", { class: "plain", type: "button", onclick: leave }, "Log out")),
    h("div", { class: "side" }, h("nav", { "aria-label": "Main menu" }, places.map(link).filter(Boolean))), main));
}

function show() {
  const { section, names, query } = currentRoute();
  const view = (isOffered(section) && views.get(section)?.[names.length]) || notFound;
  if (view === views.get(section)?.[0] && SCOPED.includes(section)) {
    selectVhost(names[0] ?? query.get("vhost") ?? selectedVhost());
    if (names.length === 0) remember({ vhost: selectedVhost() });
  } else if (IN_VHOST.includes(section) && selectedVhost() !== null) selectVhost(names[0]);
  showVhosts();
  updated = null;
  current = view(names, query, refresh);
  const menuPlace = section === "stream-groups" ? "queues" : section;
  const title = places.find(([place]) => place === menuPlace)?.[1].toLowerCase() ?? "not found";
  document.title = [names[1], names[0] ?? (SCOPED.includes(section) && selectedVhost()), title, "leveret"].filter(Boolean).join(" · ");
  main.replaceChildren(loading, alarms, notices, current.node);
  main.ariaBusy = "true";
  for (const link of document.querySelectorAll(".side a")) {
    const here = link.dataset.place === menuPlace;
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
  if (!current) return;
  const mine = round += 1;
  const slow = setTimeout(() => mine === round && outdate("The broker is slow to respond."), STALE_MS);
  try {
    // What somebody is selecting, to copy it, stays.
    const selecting = updated !== null && getSelection().type === "Range" && !getSelection().isCollapsed && main.contains(getSelection().anchorNode);
    paused.hidden = !selecting;
    missingNodes.clear();
    const scope = selectedVhost();
    const [overview, scopeTotals, found] = await Promise.all([
      get("overview"), scope === null ? null : vhost.countObjects(scope).catch(() => ({})), alarmed(), loadVhosts(), selecting || current.update(),
    ]);
    if (mine !== round) return;
    if (!selecting) updated = new Date();
    current.node.hidden = false;
    current.node.classList.remove("stale");
    cluster.textContent = overview.cluster_name;
    showVhosts();
    const totals = { ...scopeTotals ?? overview.object_totals };
    const folded = foldedQueues(scope);
    totals.queues &&= Math.max(0, totals.queues - folded.sessions - folded.stores);
    for (const name of ["queues", "exchanges", "connections", "channels"]) if (counts[name]) counts[name].textContent = totals[name] ?? "";
    warn(missingNodes.size ? [...found, `The figures are incomplete: ${[...missingNodes].join(", ")} did not respond.`] : found);
    feel(found.length === 0, found.length === 0 ? "no alarms" : found.length === 1 ? "1 alarm" : `${found.length} alarms`);
  } catch (error) {
    if (mine !== round) return;
    // Either the user may not see this, or may not log in any more.
    const refused = error.status === 401 && await get("whoami").then(() => null, (again) => again);
    if (refused?.status === 401) {
      logOut();
      return login(refused.message);
    }
    const found = error.status === 0 ? null : await alarmed().catch(() => null);
    if (mine !== round) return;
    // Of what is not there, nothing can be shown or done.
    current.node.hidden = error.status === 404 || (error.status === 401 && updated === null);
    outdate(error.message, found);
  } finally {
    clearTimeout(slow);
    if (mine === round) main.ariaBusy = "false";
  }
  if (mine === round) timer = setTimeout(refresh, document.hidden ? 5 * REFRESH_MS : REFRESH_MS);
}

// Marks the page's figures as out of date. `found` are the alarms, if they are known.
function outdate(reason, found = null) {
  const since = updated && !current.node.hidden ? ` The figures below are from ${updated.toLocaleTimeString("en-GB")}.` : "";
  current.node.classList.add("stale");
  warn([reason + since, ...found ?? []]);
  if (found === null) feel(false, "no response");
  else feel(found.length === 0, found.length === 0 ? "no alarms" : plural(found.length, "alarm"));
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
  noteUnreadData(nodes);
  const found = nodes.flatMap(wrong);
  if (!watches) {
    await get("health/checks/alarms").catch((error) => error.status === 503 && found.push("A memory or disk alarm is active. Publishers are blocked until it clears."));
  }
  return found;
}

// Names RabbitMQ's data beside a node's own. It blocks nothing, so it does not count as an alarm.
function noteUnreadData(nodes) {
  const texts = nodes.filter((node) => node.leveret_unread_data).map(({ name, leveret_unread_data: [newest, ...older] }) =>
    `${name} has not read RabbitMQ's data in ${newest}${older.length ? ` and ${older.length} more` : ""}. `
    + "To copy its users, queues and messages, start RabbitMQ on that data and run leveret migrate.");
  if (texts.join("") === notices.textContent) return;
  notices.replaceChildren(...texts.map((text) => h("div", { class: "cause", role: "status" }, text)));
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
    const who = await get("whoami");
    await loadMqtt();
    frame(who);
    await loadVhosts();
    if (!session.vhosts.includes(selectedVhost())) selectVhost(null);
    show();
  } catch (error) {
    const refused = error.status === 401 ? storedTokens() : null;
    // Tokens outlast a failure of the broker, so that a reload continues the session.
    if (refused || !storedTokens()) logOut();
    login(error.message, refused);
  }
}

let kept = null;
try { kept = localStorage.getItem("leveret-theme"); } catch { /* A private window keeps nothing. */ }
document.documentElement.dataset.theme = kept ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
// The hash is the place, so the link to the content must not change it.
document.querySelector(".skip").addEventListener("click", (event) => { event.preventDefault(); main.focus(); });
addEventListener("hashchange", () => current && show());
addEventListener("leveret-refresh", refresh);
addEventListener("visibilitychange", () => document.hidden || refresh());
addEventListener("keydown", (event) => {
  if (event.key !== "/" || /^(INPUT|TEXTAREA|SELECT)$/.test(event.target.tagName)) return;
  const search = document.querySelector("input[type=search]");
  if (search) { event.preventDefault(); search.focus(); }
});
resumeSignOn().then(() => (loggedIn() ? start() : login()), (error) => login(error.message));
