// The consumers page: how far each consumer is behind, and whether it catches up.

import { get } from "./api.js";
import { Series, SeriesByKey } from "./chart.js";
import { h } from "./dom.js";
import { NONE, bytes, compare, count, duration, plural } from "./format.js";
import { poll } from "./poll.js";
import { href } from "./screen.js";
import { topicMenu } from "./topics.js";
import { badge, card, empty, filters, loaded, pager, sparkline, table, trend } from "./widgets.js";

/** @typedef {Api.Consumer & { topic?: string }} Row */

/** @param {Row} consumer */
const keyOf = ({ shard, name }) => `${shard} ${name}`;

/**
 * Reads a page of the consumers of `topic`, or else of the main log and all topics.
 * @type {(topic: string | undefined, after: string | undefined, signal: AbortSignal) => Promise<Api.Listing & { consumers: Row[] }>}
 */
async function readPage(topic, after, signal) {
  const read = async (/** @type {string | undefined} */ topic) => {
    const page = await get("consumers", { topic, after, limit: 100 }, signal);
    return { ...page, consumers: page.consumers.map((it) => ({ ...it, topic })) };
  };
  if (topic) return read(topic);
  const { topics = [] } = await get("topics", {}, signal);
  /** @type {(Api.Listing & { consumers: Row[] })[]} */
  const pages = await Promise.all([
    read(undefined),
    ...topics.map(({ name, shards }) => read(name).catch(() => ({ consumers: [], failed: shards.map((shard) => ({ shard })) }))),
  ]);
  // The page ends with the first list that has more.
  const [last] = pages.flatMap((it) => (it.more ? it.consumers.at(-1)?.name ?? [] : [])).sort(compare);
  const consumers = pages.flatMap((it) => it.consumers).filter((it) => !last || compare(it.name, last) <= 0);
  return { consumers: consumers.sort((a, b) => compare(a.name, b.name)), more: !!last, failed: pages.flatMap((it) => it.failed ?? []) };
}

/** @type {import("./screen.js").Page} */
export function consumersPage({ topic, after }, signal) {
  const topics = topicMenu(signal, "All logs");
  const lags = new SeriesByKey();
  const [total, oldest] = [new Series(), new Series()];
  const listing = poll(signal, 1500, async () => {
    const page = await readPage(topic, after, signal);
    lags.retain(page.consumers.map(keyOf));
    for (const consumer of page.consumers) lags.get(keyOf(consumer)).add(consumer.lag);
    total.add(page.consumers.reduce((sum, it) => sum + (it.lag ?? 0), 0));
    oldest.add(Math.max(0, ...page.consumers.map((it) => it.age_s ?? 0)));
    return page;
  });

  /** @param {Row} consumer */
  const unread = ({ topic, shard, stream, position }) =>
    h("a", { href: href("records", { topic, shard, stream, offset: position }), title: "Show its next records" }, count(position));

  /** @param {Row[]} consumers */
  const consumerTable = (consumers) =>
    table([
      ["Consumer", (it) => it.name, "name"],
      ["Log", (it) => (it.topic ? `${it.topic}, shard ${it.shard}` : h("small", {}, "main log"))],
      ["State", (it) => badge(it.owner === null ? "stopped" : "active")],
      ["Stream", (it) => it.stream ?? h("small", {}, "all")],
      ["Lag", (it) => sparkline(lags.get(keyOf(it)), count(it.lag)), "number"],
      ["Oldest unread", (it) => duration(it.age_s), "number"],
      ["Offset", unread, "number"],
      ["Owner", (it) => it.owner ?? NONE],
      ["Holds back", (it) => (it.holds_back ? bytes(it.holds_bytes) : NONE), "number"],
    ], consumers, keyOf);

  const none = empty("No consumers", "A consumer keeps its offset in the log: `quorate consume NAME -o start`");
  return () => {
    const names = new Set(listing.data?.consumers.map((it) => `${it.topic} ${it.name}`));
    return [
      filters(topics()),
      names.size > 0 && h("div.pair", { class: listing.problem && "stale" },
        trend("Total lag", count(total.latest), "records, of the consumers below", total),
        trend("Oldest unread record", duration(oldest.latest), "of the slowest consumer", oldest)),
      card(topic ? `Consumers of ${topic}` : "Consumers of all logs",
        listing.data && `${plural(names.size, "consumer")}${listing.data.more || after ? " on this page" : ""}`,
        loaded(listing, (page) => [names.size ? consumerTable(page.consumers) : none, pager(page, page.consumers.at(-1)?.name)])),
    ];
  };
}
