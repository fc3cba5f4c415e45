// The services page: the instances of each service, and the results of their health checks.

import { get } from "./api.js";
import { h } from "./dom.js";
import { NONE, ago } from "./format.js";
import { poll } from "./poll.js";
import { badge, card, empty, field, filters, incomplete, loaded, menu, table, tagList } from "./widgets.js";

/** @type {import("./screen.js").Page} */
export function servicesPage({ search = "", state }, signal) {
  const services = poll(signal, 1000, () => get("services", { all: "true" }, signal));

  /** @param {Api.Service} it */
  const matches = (it) =>
    (!state || it.state === state) &&
    [it.name, it.agent, it.address, ...Object.entries(it.tags).map((tag) => tag.join("="))]
      .some((text) => text.toLowerCase().includes(search.toLowerCase()));

  /** @param {Api.Service[]} all */
  function cards(all) {
    if (!all.length) return empty("No services", "Add one to an agent with `quorate service add web :8080/health`.");
    const groups = [...Map.groupBy(all, (it) => it.name)].filter(([, instances]) => instances.some(matches));
    if (!groups.length) return empty("No matching services", "No instance matches these filters.");
    return groups.map(([name, instances]) =>
      h("div.service", { key: name }, card(name, health(instances), instanceTable(instances.filter(matches)))),
    );
  }

  return () => [
    filters(
      field("search", "Search", "name, agent, tag", true),
      menu("state", "State", "All states", ["healthy", "failing", "lost", "starting"])),
    loaded(services, ({ services: all, warnings }) => [incomplete(warnings), (all.length > 0 || !warnings) && cards(all)]),
  ];
}

/** @param {Api.Service[]} instances */
function health(instances) {
  const healthy = instances.filter((it) => it.state === "healthy").length;
  const state = healthy === instances.length ? "healthy" : healthy ? "degraded" : "failing";
  return badge(state, `${healthy} of ${instances.length} healthy`);
}

/** @param {Api.Service[]} instances */
const instanceTable = (instances) =>
  table([
    ["Address", (it) => it.address, "mono"],
    ["Agent", (it) => it.agent],
    ["State", (it) => badge(it.state)],
    ["Since", (it) => ago(it.since)],
    ["Reason", (it) => it.reason ?? NONE, "wide"],
    ["Tags", (it) => tagList(it.tags), "wide"],
  ], instances, (it) => `${it.agent} ${it.address} ${it.id}`);
