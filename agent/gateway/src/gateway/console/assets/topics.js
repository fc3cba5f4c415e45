// The topics page: all topics, and the leaders, replicas and moves of one topic's shards.

import { get } from "./api.js";
import { SeriesByKey } from "./chart.js";
import { h } from "./dom.js";
import { NONE, ago, bytes, count, duration, plural, rate } from "./format.js";
import { poll } from "./poll.js";
import { href } from "./screen.js";
import { badge, card, empty, loaded, menu, sparkline, table } from "./widgets.js";

/** A move that has made no progress for this long is marked as stalled. */
const STALLED_SECONDS = 10;

/** @type {import("./widgets.js").Column<Api.Shard>[]} */
const DENSE_COLUMNS = [["Records", (it) => count(it.next === null ? null : it.next - (it.first ?? 0)), "number"]];

/** @type {import("./widgets.js").Column<Api.Shard>[]} */
const COMPACTED_COLUMNS = [
  ["Compacted", ({ compaction }) => (compaction?.last_round ? ago(compaction.last_round) : NONE)],
  ["Live size", ({ compaction }) => (compaction?.last_round ? bytes(compaction.live_bytes) : NONE), "number"],
];

/** @type {import("./poll.js").Resource<Api.TopicRow[]> | undefined} */
let known;

/**
 * Polls the list of topics. It starts with the previous list, so that a change of filters does not empty the menu.
 * @param {AbortSignal} signal
 * @param {number} ms
 */
function pollTopics(signal, ms) {
  const topics = poll(signal, ms, async () => (await get("topics", {}, signal)).topics ?? []);
  known = Object.assign(topics, { data: known?.data, time: known?.time ?? 0 });
  return topics;
}

/**
 * Returns the view of a menu that chooses a topic, or else `none`.
 * @param {AbortSignal} signal
 */
export function topicMenu(signal, none = "Main log") {
  const topics = pollTopics(signal, 10_000);
  return () => menu("topic", "Topic", none, topics.data?.map((topic) => topic.name) ?? []);
}

/** @type {import("./screen.js").Page} */
export function topicsPage(params, signal) {
  const topics = pollTopics(signal, 1500);
  const rates = new SeriesByKey();
  const chosen = () => params.name ?? topics.data?.[0]?.name;
  const detail = poll(signal, 1000, async () => {
    const name = chosen();
    if (!name) return undefined;
    const [{ shards = [] }, { members }] = await Promise.all([get("topics", { name }, signal), get("members", {}, signal)]);
    for (const shard of shards) rates.get(shard.log_id).addTotal(shard.next);
    return { shards, alive: members.filter((it) => it.state === "alive").map((it) => it.name) };
  });

  /** @param {Api.TopicRow[]} rows */
  const topicTable = (rows) =>
    table([
      ["Topic", ({ name }) => h("a", { href: href("topics", { name }), "aria-current": name === chosen() && "true" }, name), "name"],
      ["State", (it) => badge(it.state)],
      ["Shards", (it) => it.shards.length, "number"],
      ["Replicas", (it) => it.replicas, "number"],
      ["Working", (it) => count(it.working), "number"],
      ["Size", size, "number"],
      ["Moving", (it) => (it.moving ? plural(it.moving, "shard") : NONE), "number"],
    ], rows, (it) => it.name);

  /** @param {{ shards: Api.Shard[], alive: string[] }} topic */
  const shardTable = ({ shards, alive }) =>
    table([
      ["Shard", ({ shard }) => h("a", { href: href("records", { topic: chosen(), shard }) }, `Shard ${shard}`), "name"],
      ["State", (it) => badge(it.state)],
      ["Leader", (it) => it.leader ?? NONE],
      ["Replicas", (it) => [replicas(it, alive), it.moving && move(it.moving)], "wide"],
      ["Tolerates", (it) => (it.leader ? it.tolerates : NONE), "number"],
      ["Rate", (it) => sparkline(rates.get(it.log_id), rate(rates.get(it.log_id).latest)), "number"],
      ...(shards.some((it) => it.compaction) ? COMPACTED_COLUMNS : DENSE_COLUMNS),
      ["Size", (it) => (it.bytes === null ? "unknown" : bytes(it.bytes)), "number"],
    ], shards, (it) => it.shard);

  const none = empty("No topics", "A topic spreads records over several logs: `quorate topic create NAME --shards 4`");
  return () => {
    const topic = chosen();
    const links = ["Records", "Streams", "Consumers"].map((it) => h("a", { href: href(it.toLowerCase(), { topic }) }, it));
    return [
      topic && card(`Shards of ${topic}`, links, loaded(detail, shardTable)),
      card("All topics", topics.data && plural(topics.data.length, "topic"),
        loaded(topics, (rows) => (rows.length ? topicTable(rows) : none))),
    ];
  };
}

/** @param {Api.TopicRow} topic */
function size({ shards, bytes: counted, uncounted_shards: { length: uncounted } = [] }) {
  if (uncounted === 0) return bytes(counted);
  return uncounted === shards.length ? "unknown" : `at least ${bytes(counted)}`;
}

/** @type {(shard: Api.Shard, alive: string[]) => import("./dom.js").Child} */
function replicas({ leader, voters, learners, target, removed = [] }, alive) {
  // Without a leader's report, the catalog still knows where the replicas are.
  const chips = (voters.length ? [...voters, ...learners] : target).map((name) => {
    const fault = removed.includes(name) ? "removed" : !alive.includes(name) && "down";
    const note = fault || (learners.includes(name) && "learner");
    return h("span.chip", { class: fault ? "bad" : name === leader && "accent" }, name, note && ` (${note})`);
  });
  return h("span.chips", {}, chips);
}

/** @param {Api.Move} moving */
function move({ from, to, percent, stalled_secs }) {
  const ends = [from.length > 0 && `from ${from.join(", ")}`, to.length > 0 && `to ${to.join(", ")}`];
  return h("span.chips.move", {},
    `Moving ${ends.filter(Boolean).join(" ") || "is almost finished"}`,
    to.length > 0 && [h("progress", { max: 100, value: percent, "aria-label": "Copied" }), `${percent}%`],
    stalled_secs >= STALLED_SECONDS && badge("stalled", `stalled for ${duration(stalled_secs)}`));
}
