// The page of one member: its state and tags, its instances of services, and their checks.

import { Problem, get } from "./api.js";
import { h } from "./dom.js";
import { NONE, ago, pairs, shorten } from "./format.js";
import { instanceKey, instanceReason, instanceState, instanceTexts } from "./instance.js";
import { roleOf, stateOf } from "./picture.js";
import { poll } from "./poll.js";
import { href, route } from "./screen.js";
import { matcher, omitted } from "./search.js";
import { pollServices } from "./services.js";
import { badge, card, chipList, empty, field, fieldList, filters, incomplete, loaded, notice, table } from "./widgets.js";

/** @import { Child } from "./dom.js" */

/** The page is redrawn every second, so it shows at most this many instances. */
const INSTANCES_MAX = 40;

/** @type {import("./screen.js").Page} */
export function memberPage({ name = "" }, signal) {
  const members = poll(signal, 1000, () => find(name, signal));
  const services = pollServices(signal);
  const unknown = empty("No such member", `This agent knows no member with the name "${name}".`);
  return () => [
    // Both lists carry the same warnings, but the 404 for an unknown member has none.
    incomplete(services.data?.warnings),
    loaded(members, (found) => (found.length ? found.map(summary) : unknown)),
    !!members.data?.length && loaded(services, (listing) => instances(listing.services, name)),
  ];
}

/**
 * Returns the members with this name. A member that was replaced can have the name of its successor.
 * @type {(name: string, signal: AbortSignal) => Promise<Api.Member[]>}
 */
async function find(name, signal) {
  try {
    return name ? (await get("members", { name }, signal)).members : [];
  } catch (error) {
    if (Problem.from(error).status === 404) return [];
    throw error;
  }
}

/** @param {Api.Member} member */
function summary(member) {
  const isGone = ["failed", "left", "unseen"].includes(member.state);
  return h("div.member", { key: member.id },
    card(member.name, badge(stateOf(member)),
      isGone && notice(member.state, "This agent is not in contact with the member, and shows what it last knew."),
      fieldList([
        ["Role", [roleOf(member), member.light && " (stores no log and never votes)"]],
        ["Address", member.addr],
        ["Version", member.version || NONE],
        ["Tags", chipList(pairs(member.tags))],
      ])));
}

/** @type {(all: Api.Service[], agent: string) => Child} */
function instances(all, agent) {
  const own = all.filter((it) => it.agent === agent);
  if (!own.length) return empty("No instances", "This agent knows no service of the member.");
  const matches = matcher(route().params.search ?? "");
  const found = own.filter((it) => matches(instanceTexts(it)));
  return [
    filters(field("search", "Search instances", "name, id, address, tag, label", true)),
    found.length ? found.slice(0, INSTANCES_MAX).map(instanceCard) : empty("No matching instances", "Try another search."),
    omitted(found, INSTANCES_MAX, "instance"),
  ];
}

/** @param {Api.Service} instance */
function instanceCard(instance) {
  const { name, id, address, since, tags, labels = [], meta = {}, checks = [] } = instance;
  /** @type {(texts: string[]) => Child} */
  const chips = (texts) => texts.length > 0 && chipList(texts);
  /** @type {[string, Child][]} */
  const fields = [
    ["Id", id],
    ["Address", address],
    ["Since", since && ago(since)],
    ["Reason", shorten(instanceReason(instance), 200)],
    ["Tags", chips(pairs(tags))],
    ["Labels", chips(labels)],
    ["Metadata", chips(pairs(meta))],
  ];
  return h("div.member", { key: instanceKey(instance) },
    card(h("a", { href: href("services", { search: name }) }, name), badge(instanceState(instance)),
      fieldList(fields.filter(([, value]) => value)),
      checks.length > 0 && checkTable(checks, instance.state === "lost")));
}

/** @type {(checks: Api.Check[], isLost: boolean) => Child} */
const checkTable = (checks, isLost) =>
  table([
    ["Check", (it) => it.id, "name"],
    ["Name", (it) => it.name || NONE],
    ["Kind", (it) => it.kind],
    [isLost ? "Last state" : "State", (it) => (isLost ? it.state : badge(it.state))],
    ["Notes", (it) => it.notes || NONE, "wide"],
    ["Output", (it) => (it.output ? h("pre", {}, { lines: it.output.trimEnd().split("\n") }) : NONE), "wide"],
  ], checks, (it) => it.id);
