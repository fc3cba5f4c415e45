// The consumers page: how far each consumer is behind, and whether it catches up.

import { get } from "./api.js";
import { Series, SeriesByKey } from "./chart.js";
import { h } from "./dom.js";
import { NONE, bytes, count, duration, plural } from "./format.js";
import { poll } from "./poll.js";
import { href } from "./screen.js";
import { topicMenu } from "./topics.js";
import { badge, card, empty, filters, loaded, pager, sparkline, table, trend } from "./widgets.js";

/** @param {Api.Consumer} consumer */
const keyOf = ({ shard, name }) => `${shard} ${name}`;

/** @type {import("./screen.js").Page} */
export function consumersPage({ topic, after }, signal) {
  const topics = topicMenu(signal);
  const lags = new SeriesByKey();
  const [total, oldest] = [new Series(), new Series()];
  const listing = poll(signal, 1500, async () => {
    const page = await get("consumers", { topic, after, limit: 100 }, signal);
    lags.retain(page.consumers.map(keyOf));
    for (const consumer of page.consumers) lags.get(keyOf(consumer)).add(consumer.lag);
    total.add(page.consumers.reduce((sum, it) => sum + (it.lag ?? 0), 0));
    oldest.add(Math.max(0, ...page.consumers.map((it) => it.age_s ?? 0)));
    return page;
  });

  /** @param {Api.Consumer} consumer */
  const unread = ({ shard, stream, position }) =>
    h("a", { href: href("records", { topic, shard, stream, offset: position }), title: "Show its next records" }, count(position));

  /** @param {Api.Consumer[]} consumers */
  const consumerTable = (consumers) =>
    table([
      ["Consumer", (it) => it.name, "name"],
      !!topic && ["Shard", (it) => it.shard],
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
    const names = new Set(listing.data?.consumers.map((it) => it.name));
    return [
      filters(topics()),
      names.size > 0 && h("div.pair", { class: listing.problem && "stale" },
        trend("Total lag", count(total.latest), "records, of the consumers below", total),
        trend("Oldest unread record", duration(oldest.latest), "of the slowest consumer", oldest)),
      card(topic ? `Consumers of ${topic}` : "Consumers of the main log", listing.data && plural(names.size, "consumer"),
        loaded(listing, (page) => [names.size ? consumerTable(page.consumers) : none, pager(page, page.consumers.at(-1)?.name)])),
    ];
  };
}
