// Names the shovels and federation links that move no messages, on the pages that they concern.

import { get, path } from "./api.js";
import { h, number } from "./dom.js";
import { exchangeLink, href, linkTo } from "./route.js";
import { may, scoped } from "./session.js";

/** @typedef {import("./links.js").Link} Link */

const PROBLEMS_SHOWN = 5;
const STATES = new Map([["failed", "has failed"], ["stopped", "is stopped"], ["blocked", "is blocked"]]);
const COLUMNS = "name,vhost,leveret_state,failures,reason,error,upstream,queue,exchange,src_uri,src_queue,src_exchange,dest_uri,dest_queue,dest_exchange";

/**
 * @param {Link} link
 * @returns {string | undefined} undefined if nothing is wrong
 */
const condition = ({ leveret_state: state, failures }) => STATES.get(state) ?? (state === "starting" && failures > 0 ? "is reconnecting" : undefined);

/**
 * A URI with a host may lead to this cluster too, so only the virtual host is compared.
 * @param {Link} shovel
 * @param {{ type: string, vhost: string, name: string }} object
 * @returns {boolean} whether the object is the shovel's source or destination
 */
function isEnd(shovel, { type, vhost, name }) {
  return ["src", "dest"].some((end) => {
    const segment = /^\w+:\/\/[^/?]*\/([^?]*)/.exec(shovel[`${end}_uri`] ?? "")?.[1];
    const isHere = segment ? new URLSearchParams(`v=${segment.replace(/[+&]/g, encodeURIComponent)}`).get("v") === vhost : ["/", shovel.vhost].includes(vhost);
    return isHere && shovel[`${end}_${type}`] === name;
  });
}

/**
 * @param {Link} link
 * @returns {HTMLElement}
 */
function problem(link) {
  const { vhost, name, upstream, queue, exchange } = link;
  const toLinks = (text, search) => h("a", { class: "link", href: `${href("links")}?${new URLSearchParams({ vhost: vhost ?? "", name: search })}` }, text);
  const subject = upstream === undefined ? toLinks(`Shovel “${name}”`, name)
    : [toLinks(`The federation link from “${upstream}”`, queue ?? exchange), " to ", queue === undefined ? exchangeLink(vhost, exchange) : linkTo(queue, "queues", vhost, queue)];
  return h("div", { class: "cause" }, subject, vhost ? ` in virtual host “${vhost}” ` : " ", `${condition(link)}. `, h("span", { class: "soft" }, link.reason ?? link.error ?? ""));
}

/**
 * @param {{ type: "queue" | "exchange", vhost: string, name: string }} [object] without one, all links of the selected virtual host
 * @returns {import("./route.js").View}
 */
export function linkProblems(object) {
  const node = h("div");
  async function update() {
    if (!may("monitoring")) return;
    // A shovel may be defined in another virtual host than its ends.
    const resources = object ? ["shovels", path("federation-links", object.vhost)] : [scoped("shovels"), scoped("federation-links")];
    const [shovels, federation] = await Promise.all(resources.map((resource) => get(`${resource}?columns=${COLUMNS}`)));
    const concerned = object ? [...shovels.filter((link) => isEnd(link, object)), ...federation.filter((link) => link[object.type] === object.name)] : [...shovels, ...federation];
    const found = concerned.filter(condition);
    const nMore = found.length - PROBLEMS_SHOWN;
    node.replaceChildren(...found.slice(0, PROBLEMS_SHOWN).map(problem), nMore > 0 ? h("div", { class: "cause" }, linkTo(`and ${number(nMore)} more links`, "links")) : "");
  }
  return { node, update };
}
