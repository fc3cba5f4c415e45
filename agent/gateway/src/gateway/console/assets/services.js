// The services page: the instances of each service, and the results of their health checks.

import { get } from "./api.js";
import { h } from "./dom.js";
import { NONE, ago, plural, shorten } from "./format.js";
import { instanceKey, instanceReason, instanceState, instanceTexts } from "./instance.js";
import { poll, sleep } from "./poll.js";
import { route } from "./screen.js";
import { matcher, omitted } from "./search.js";
import { badge, card, empty, field, filters, incomplete, loaded, memberLink, menu, table, tagList } from "./widgets.js";

/** The page is redrawn every second, so it shows at most this many services. */
const SERVICES_MAX = 40;
/** The services that are shown share this many rows equally. */
const ROWS_MAX = 160;

/**
 * Polls all instances, including those that are not healthy.
 * @param {AbortSignal} signal
 */
export function pollServices(signal) {
  let size = 0;
  return poll(signal, 1000, async () => {
    // A long list is expensive for the agent, so it is requested less often.
    if (size > 200) await sleep(Math.min(2 * size, 10_000));
    const listing = await get("services", { all: "true" }, signal);
    size = listing.services.length;
    return listing;
  });
}

/** @type {import("./screen.js").Page} */
export function servicesPage(_params, signal) {
  const services = pollServices(signal);
  return () => [
    filters(
      field("search", "Search", "name, id, agent, tag, label", true),
      menu("state", "State", "All states", ["healthy", "warning", "failing", "lost", "starting"])),
    loaded(services, ({ services: all, warnings }) => [incomplete(warnings), (all.length > 0 || !warnings) && cards(all)]),
  ];
}

/** @param {Api.Service[]} all */
function cards(all) {
  if (!all.length) return empty("No services", "Add one to an agent with `quorate service add web :8080/health`.");
  const { search = "", state } = route().params;
  const matches = matcher(search);
  const found = all
    .filter((it) => !state || it.state === state || instanceState(it) === state)
    .filter((it) => matches(instanceTexts(it)));
  if (!found.length) return empty("No matching services", "No instance matches these filters.");
  const byName = Map.groupBy(all, (it) => it.name);
  const groups = [...Map.groupBy(found, (it) => it.name)];
  const shown = groups.slice(0, SERVICES_MAX);
  const rows = Math.floor(ROWS_MAX / shown.length);
  return [
    shown.map(([name, instances]) =>
      h("div.service", { key: name },
        card(name, health(byName.get(name) ?? []), instanceTable(instances.slice(0, rows)), omitted(instances, rows, "instance"))),
    ),
    omitted(groups, SERVICES_MAX, "service"),
  ];
}

/** @param {Api.Service[]} instances */
function health(instances) {
  const healthy = instances.filter((it) => it.state === "healthy").length;
  const state = healthy === instances.length ? "healthy" : healthy ? "degraded" : "failing";
  const warning = instances.filter((it) => instanceState(it) === "warning").length;
  return [warning > 0 && badge("warning", plural(warning, "warning")), badge(state, `${healthy} of ${instances.length} healthy`)];
}

/** @param {Api.Service[]} instances */
const instanceTable = (instances) =>
  table([
    ["Instance", (it) => [it.id && h("div", {}, h("b", {}, it.id)), it.address], "mono"],
    ["Agent", (it) => memberLink(it.agent)],
    ["State", (it) => badge(instanceState(it))],
    ["Since", (it) => ago(it.since)],
    ["Reason", (it) => shorten(instanceReason(it), 200) || NONE, "wide"],
    ["Tags and labels", (it) => tagList(it.tags, it.labels), "wide"],
  ], instances, instanceKey);
