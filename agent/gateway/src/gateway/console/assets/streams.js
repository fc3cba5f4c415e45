// The streams page: the size, rate and retention of each stream.

import { get } from "./api.js";
import { Series, SeriesByKey } from "./chart.js";
import { h } from "./dom.js";
import { NONE, ago, bytes, count, duration, plural, rate } from "./format.js";
import { poll } from "./poll.js";
import { href } from "./screen.js";
import { topicMenu } from "./topics.js";
import { card, empty, field, filters, loaded, pager, sparkline, table, trend } from "./widgets.js";

/** The largest page of the API. */
const COUNTED_MAX = 10_000;

/** @type {import("./screen.js").Page} */
export function streamsPage({ topic, prefix, after }, signal) {
  const topics = topicMenu(signal);
  const rates = new SeriesByKey();
  const [records, written] = [new Series(), new Series()];
  const listing = poll(signal, 1500, async () => {
    const page = await get("streams", { topic, prefix, after, limit: 100 }, signal);
    const streams = [...Map.groupBy(page.streams, (stream) => stream.name).values()].map((parts) => parts.reduce(merge));
    // The totals cover all pages.
    const all = page.more || after ? await get("streams", { topic, prefix, limit: COUNTED_MAX }, signal, 10) : page;
    rates.retain(streams.map((stream) => stream.name));
    // A shard that returns would look like a burst of records.
    const total = (/** @type {number} */ n) => (page.failed?.length || all.failed?.length ? null : n);
    for (const { name, last } of streams) rates.get(name).addTotal(total(last));
    records.addTotal(total(all.streams.reduce((sum, it) => sum + it.last, 0)));
    written.addTotal(total(all.streams.reduce((sum, it) => sum + it.bytes, 0)));
    const counted = plural(new Set(all.streams.map((it) => it.name)).size, "stream");
    return { ...page, streams, counted: all.more ? `the first ${counted}` : counted };
  });

  /** @param {Api.Stream[]} streams */
  const streamTable = (streams) =>
    table([
      ["Stream", (it) => h("a", { href: href("records", { topic, stream: it.name }) }, it.name), "name"],
      ["Rate", (it) => sparkline(rates.get(it.name), rate(rates.get(it.name).latest)), "number"],
      ["Records", (it) => count(it.records), "number"],
      ["Written", (it) => bytes(it.bytes), "number"],
      ["Last record", (it) => ago(it.last_time), "number"],
      ["Retention", retention],
    ], streams, (it) => it.name);

  const none = prefix
    ? empty("No matching streams", "No stream's name begins with this prefix.")
    : empty("No streams yet", "A stream begins with its first record: `quorate append hello --stream greetings`");
  return () => [
    filters(topics(), field("prefix", "Prefix", "all streams", true)),
    !!listing.data?.streams.length && h("div.pair", { class: listing.problem && "stale" },
      trend("Records", rate(records.latest), `in ${listing.data.counted}`, records),
      trend("Throughput", throughput(written.latest), `peak ${throughput(written.peak)}`, written)),
    card(topic ? `Streams of ${topic}` : "Streams of the main log", listing.data?.counted,
      loaded(listing, (page) => [page.streams.length ? streamTable(page.streams) : none, pager(page, page.streams.at(-1)?.name)])),
  ];
}

/** @param {number | null} n */
const throughput = (n) => (n === null ? NONE : `${bytes(Math.round(n))}/s`);

/**
 * Adds up the parts of a stream in two shards.
 * @type {(a: Api.Stream, b: Api.Stream) => Api.Stream}
 */
const merge = (a, b) => ({
  ...a,
  last: a.last + b.last,
  records: a.records === null || b.records === null ? null : a.records + b.records,
  bytes: a.bytes + b.bytes,
  last_time: (a.last_time ?? "") > (b.last_time ?? "") ? a.last_time : b.last_time,
});

/** @param {Api.Stream} stream */
function retention({ keep }) {
  const limits = [keep.age_s !== null && duration(keep.age_s), keep.records !== null && plural(keep.records, "record")];
  return limits.filter(Boolean).join(", ") || h("small", {}, "as the log");
}
