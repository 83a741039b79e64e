// Tables of bindings with Unbind, and the form that adds one.

import { ask, get, path } from "./api.js";
import { danger, form, h, pager, pairs, table, tag } from "./dom.js";
import { guide } from "./guided.js";
import { permitted } from "./permitted.js";
import { describe, exchangeLink, linkTo } from "./route.js";
import { BINDING_ARGUMENTS } from "./settings.js";

/**
 * @typedef {object} Binding
 * @property {string} vhost
 * @property {string} source
 * @property {string} destination
 * @property {"queue" | "exchange"} destination_type
 * @property {string} routing_key
 * @property {Record<string, any>} arguments
 * @property {string} properties_key
 */

const PAGE_SIZE = 50;

/**
 * @param {Pick<Binding, "vhost" | "source" | "destination" | "destination_type">} binding
 * @returns {string}
 */
const resourceOf = ({ vhost, source, destination, destination_type: type }) => path("bindings", vhost, "e", source, type[0], destination);

/**
 * @param {string} resource a list of bindings in the HTTP API
 * @param {"source" | "destination"} end the end that differs between the rows
 * @param {() => void} refresh
 * @returns {{ node: HTMLElement, update: () => Promise<{ items: Binding[], filtered_count: number }> }}
 */
export function bindingTable(resource, end, refresh) {
  const to = (binding) => (binding.destination_type === "queue"
    ? linkTo(binding.destination, "queues", binding.vhost, binding.destination)
    : [exchangeLink(binding.vhost, binding.destination), " ", tag("exchange")]);
  const list = table([
    end === "source" ? { title: "From", cell: (binding) => exchangeLink(binding.vhost, binding.source) } : { title: "To", cell: to },
    { title: "Routing key", cell: (binding) => h("span", { class: "mono" }, binding.routing_key) },
    { title: "Arguments", cell: (binding) => pairs(binding.arguments, "") },
    { title: "", cell: (binding) => (binding.mayUnbind ? unbindButton(binding, refresh) : "") },
  ], { cards: true, empty: "No bindings." });
  const pages = pager(PAGE_SIZE, refresh);
  async function update() {
    const page = await pages.fetch((query) => get(`${resource}?${query}`));
    list.show(await Promise.all(page.items.map(async (binding) => ({ ...binding, mayUnbind: await mayUnbind(binding) }))));
    return page;
  }
  return { node: h("div", { class: "box flush" }, list.node, pages.node), update };
}

/**
 * @param {Binding} binding
 * @returns {Promise<boolean>}
 */
async function mayUnbind({ vhost, source, destination, destination_type: type }) {
  return source !== "" && (await permitted(vhost, "exchange", source)).read && (await permitted(vhost, type, destination)).write;
}

/**
 * @param {Binding} binding
 * @param {() => void} refresh
 * @returns {HTMLElement}
 */
function unbindButton(binding, refresh) {
  const withArguments = Object.keys(binding.arguments).length ? ` and arguments ${JSON.stringify(binding.arguments)}` : "";
  const question = `Remove the binding from exchange “${binding.source}” to ${describe(binding.destination_type, binding.destination, binding.vhost)}`
    + `, with routing key “${binding.routing_key}”${withArguments}?`;
  return danger("Unbind", question, async () => {
    await ask("DELETE", `${resourceOf(binding)}/${path(binding.properties_key)}`);
    refresh();
    return "Binding removed.";
  });
}

/**
 * @param {Partial<Binding>} fixed the virtual host and one end
 * @param {() => void} refresh
 * @returns {HTMLFormElement} a form that asks for the other end
 */
export function bindingForm(fixed, refresh) {
  const otherEnd = fixed.source
    ? [{ name: "kind", label: "Destination type", options: ["queue", "exchange"] }, { name: "destination", label: "Name", required: true }]
    : [{ name: "source", label: "From exchange", required: true }];
  const fields = [...otherEnd, { name: "key", label: "Routing key" }, { name: "arguments", label: "Arguments (JSON)", json: '{"x-match": "all", "format": "pdf"}', wide: true }];
  const node = form(fields, "Bind", async ({ kind, key, arguments: args, ...ends }) => {
    await ask("POST", resourceOf({ destination_type: kind, ...ends, ...fixed }), { routing_key: key, arguments: args });
    refresh();
    return "Binding added.";
  });
  guide(node, "arguments", () => BINDING_ARGUMENTS);
  return node;
}
