// The cluster page: health, the picture, rates and latencies, and the members.

import { get } from "./api.js";
import { SeriesByKey } from "./chart.js";
import { h } from "./dom.js";
import { NONE, bytes, count, millis, pairs, plural, rate } from "./format.js";
import { byRelevance, picture, roleOf, stateOf } from "./picture.js";
import { poll, sleep } from "./poll.js";
import { route } from "./screen.js";
import { matcher, omitted } from "./search.js";
import { appendRate, latency, status } from "./status.js";
import {
  badge, card, empty, field, filters, incomplete, loaded, memberLink, menu, notice, prose, sparkline, stat, table,
  tagList, trend,
} from "./widgets.js";

/** The doctor's page has the other problems. */
const PROBLEMS_MAX = 4;
/** The page is redrawn every second, so the table shows at most this many members. */
const MEMBERS_MAX = 100;

/** @type {import("./screen.js").Page} */
export function clusterPage(_params, signal) {
  const lags = new SeriesByKey();
  let size = 0;
  /** @type {Api.Warning[] | undefined} */
  let warnings;
  const members = poll(signal, 500, async () => {
    // A long list is expensive for the agent and the leader, so it is requested less often.
    if (size > 64) await sleep(3 * size);
    const listing = await get("members", {}, signal);
    const all = listing.members;
    warnings = listing.warnings;
    size = all.length;
    lags.retain(all.map((member) => member.id));
    for (const member of all) lags.get(member.id).add(member.lag);
    return all;
  });
  return () =>
    loaded(status, (data) => {
      // The notice above the page covers the members too.
      const list = status.problem ? { ...members, problem: undefined } : members;
      const quorum = `A quorum is ${Math.floor(data.voters.length / 2) + 1} of ${plural(data.voters.length, "voter")}`;
      return [
        problems(data),
        incomplete(warnings),
        summary(data),
        h("div.overview", {},
          card("Main log", data.voters.length > 0 && quorum, loaded(list, picture)),
          h("div.trends", {},
            trend("Append rate", rate(appendRate.latest), `peak ${rate(appendRate.peak)}`, appendRate),
            latencyTrend("Append latency", latency.total, "no recent appends on this agent"),
            latencyTrend("Disk sync", latency.fsync, "no recent writes"))),
        card("Members", members.data && plural(members.data.length, "member"),
          filters(
            field("search", "Search", "name, address, tag", true),
            menu("state", "State", "All states", ["alive", "draining", "suspect", "failed", "leaving", "left", "unseen"])),
          loaded(list, (all) => matchingMembers(all, lags))),
      ];
    });
}

/** @param {Api.Status} status */
function problems({ problems, problem_codes, notices = [], state }) {
  const all = [...problems.map((text, i) => ({ text, code: problem_codes[i] })), ...notices];
  const items = all.slice(0, PROBLEMS_MAX).map(({ text, code }) =>
    h("li", {}, code && h("span.chip", {}, code), h("span", {}, prose(text))),
  );
  if (all.length > items.length) items.push(h("li", {}, `and ${all.length - items.length} more`));
  return items.length > 0 && notice(problems.length ? state : "degraded", h("ul", {}, items), h("a.button", { href: "#doctor" }, "Diagnose"));
}

/** @param {Api.Status} status */
function summary({ leader, term, tolerates, voters, log, space, shards, keys, warnings }) {
  const tolerance = h("span", { class: !tolerates && voters.length > 2 && "warn" }, plural(tolerates, "failure"));
  return h("div.stats", {},
    stat("Leader", leader ?? h("span.bad", {}, "None"), `term ${count(term)}`),
    stat("Tolerates", leader ? tolerance : NONE, plural(voters.length, "voter")),
    stat("Records", count(log.next - log.first), `next offset ${count(log.next)}`),
    stat("Log size", bytes(log.bytes), `${bytes(space.free)} free`),
    shards
      ? stat("Shards", count(shards.total), `${count(shards.degraded + shards.unavailable)} impaired, ${shards.moving} moving`)
      : stat("Shards", NONE, warnings ? "not checked" : "no topics"),
    stat("Keys", count(keys?.count), keys ? `${plural(keys.locks, "lock")} held` : "none reported"));
}

/** @type {(label: string, series: typeof latency.total, idle: string) => import("./dom.js").Child} */
function latencyTrend(label, { p50, p99 }, idle) {
  if (p99.latest === null) return trend(label, NONE, idle, p99, p50);
  return trend(label, [millis(p99.latest), h("small", {}, " p99")], h("span.legend", {}, `p50 ${millis(p50.latest)}`), p99, p50);
}

/** @type {(members: Api.Member[], lags: SeriesByKey) => import("./dom.js").Child} */
function matchingMembers(all, lags) {
  const { search = "", state } = route().params;
  const matches = matcher(search);
  const found = all
    .filter((it) => !state || it.state === state || stateOf(it) === state)
    .filter((it) => matches([it.name, it.addr, ...pairs(it.tags)]));
  if (!found.length) return empty("No matching members", "No member matches these filters.");
  if (found.length > MEMBERS_MAX) found.sort(byRelevance);
  return [memberTable(found.slice(0, MEMBERS_MAX), lags), omitted(found, MEMBERS_MAX, "member")];
}

/** @type {(members: Api.Member[], lags: SeriesByKey) => import("./dom.js").Child} */
const memberTable = (members, lags) =>
  table([
    ["Name", (it) => [h("b", {}, memberLink(it.name)), it.name === status.data?.name && h("small", {}, " this agent")]],
    ["State", (it) => badge(stateOf(it))],
    ["Role", roleOf],
    ["Address", (it) => it.addr, "mono"],
    ["Lag in entries", (it) => (it.lag === null ? NONE : sparkline(lags.get(it.id), count(it.lag))), "number"],
    ["Round trip", (it) => millis(it.rtt_ms), "number"],
    ["Version", (it) => it.version || NONE],
    ["Tags", (it) => tagList(it.tags), "wide"],
  ], members, (it) => it.id);
