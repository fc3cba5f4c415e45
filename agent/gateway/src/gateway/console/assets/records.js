// The records page: the newest records as they are appended, or the records from an offset on.

import { get } from "./api.js";
import { Series } from "./chart.js";
import { isDetailOpen, preview, showDetail } from "./detail.js";
import { h } from "./dom.js";
import { Feed } from "./feed.js";
import { clock, count, plural, rate, shorten } from "./format.js";
import { poll } from "./poll.js";
import { href, redraw } from "./screen.js";
import { topicMenu } from "./topics.js";
import { badge, card, empty, failure, field, filters, loaded, loading, notice, prose, sparkline } from "./widgets.js";

/** @import { Child, View } from "./dom.js" */
/** @import { Page, Params } from "./screen.js" */

/**
 * While the list moves, only its top is drawn, because scrolling pauses it. A paused list gets this many more rows with
 * each refresh, so that the tab stays responsive.
 */
const LIVE_ROWS = 100;
const REFRESH_MS = 200;

/** @type {Page} */
export function recordsPage(params, signal) {
  const { topic, shard, stream, key, type, offset, cursor } = params;
  const filter = { topic, shard, stream, key, type };
  const topics = topicMenu(signal);
  const list = offset ? stored(filter, offset, cursor, signal) : live(filter, signal);
  return () => [
    filters(
      topics(),
      topic && field("shard", "Shard", "all"),
      field("stream", "Stream", "all"),
      field("key", "Key", "any"),
      field("type", "Type", "any"),
      field("offset", "From", "start, 1200, @-1h")),
    list(),
  ];
}

/** @type {(filter: Params, offset: string, cursor: string | undefined, signal: AbortSignal) => () => Child} */
function stored(filter, offset, cursor, signal) {
  const start = cursor ? { cursor } : { offset };
  const page = poll(signal, 10_000, () => get("records", { ...filter, ...start, values: "text", read: "committed" }, signal));
  return () =>
    card("Oldest first", h("a.button", { href: href("records", filter) }, "Follow live"),
      loaded(page, ({ records, cursor: next, at_end }) => [
        records.length
          ? recordTable(records.map((record) => row(record, `${record.shard} ${record.offset}`)))
          : empty("No matching records", at_end ? "The log ends here." : "The search continues on the next page."),
        !at_end && h("footer", {}, h("a.button", { href: href("records", { ...filter, offset, cursor: next }) }, "Next page")),
      ]));
}

/** Returns whether the user is reading the list, which must then stand still. */
function isReading() {
  const list = document.querySelector(".records");
  const selection = getSelection();
  if (!list) return false;
  const hasSelection = selection?.isCollapsed === false && list.contains(selection.anchorNode);
  return isDetailOpen() || hasSelection || list.matches(":focus-within, :active") || list.getBoundingClientRect().top < 0;
}

/** @type {(filter: Params, signal: AbortSignal) => () => Child} */
function live(filter, signal) {
  const feed = new Feed();
  /** Keeps the rows apart from those of the previous filter. */
  const started = performance.now();
  const arrivals = new Series();
  /** @type {WeakMap<object, View>} */
  const rows = new WeakMap();
  let shown = { entries: feed.entries, received: 0 };
  let rowsMax = LIVE_ROWS;
  let isPaused = false;
  let isHeld = false;

  feed.run(filter, signal);
  const timers = [
    setInterval(() => arrivals.addTotal(feed.isConnected ? feed.received : null), 1000),
    setInterval(refresh, REFRESH_MS),
  ];
  signal.addEventListener("abort", () => timers.forEach(clearInterval));

  function refresh() {
    isHeld = isPaused || isReading();
    rowsMax = isHeld ? rowsMax + LIVE_ROWS : LIVE_ROWS;
    if (!isHeld) shown = { entries: feed.entries.toReversed(), received: feed.received };
    redraw();
  }

  /** @param {{ target: HTMLElement }} event */
  function toggle({ target }) {
    isPaused = !isHeld;
    if (!isPaused) {
      target.focus();
      getSelection()?.removeAllRanges();
      scrollTo(0, 0);
    }
    refresh();
  }

  function body() {
    const { problem, isConnected } = feed;
    if (problem && (!shown.entries.length || problem.status === 403)) return failure(problem);
    if (!shown.entries.length && !isConnected) return loading();
    if (!shown.entries.length) {
      return Object.values(filter).some(Boolean)
        ? empty("No matching records yet", "Filters match whole names. New records appear here as they are appended.")
        : empty("No records yet", "Append one with `quorate append hello`, and it appears here.");
    }
    const views = shown.entries.slice(0, rowsMax).map((entry) => {
      const view = rows.get(entry) ?? row(JSON.parse(entry.json), `${started} ${entry.number}`);
      rows.set(entry, view);
      return view;
    });
    return [problem && notice("warning", h("b", {}, "Reconnecting: "), prose(problem.message)), recordTable(views)];
  }

  return () => {
    const state = feed.isConnected ? (isHeld ? "paused" : "live") : feed.problem ? "disconnected" : "connecting";
    const waiting = feed.received - shown.received;
    const note = isHeld && waiting ? `${count(waiting)} new` : plural(shown.entries.length, "record");
    const pause = h("button", { onclick: toggle, "aria-keyshortcuts": "p" }, isHeld ? "Resume" : "Pause");
    return h("div.feed", {},
      card([badge(state), h("small", {}, note)], [sparkline(arrivals, rate(arrivals.latest)), pause], body()));
  };
}

/** @type {(record: Api.LogRecord, key: string) => View} */
function row(record, key) {
  const position = record.shard ? `${record.shard}:${record.offset}` : record.offset;
  /** @param {{ currentTarget: Element }} event */
  const onclick = ({ currentTarget }) => {
    if (getSelection()?.isCollapsed === false && currentTarget.contains(getSelection()?.anchorNode ?? null)) return;
    currentTarget.querySelector("button")?.focus();
    showRecord(record);
  };
  return h("tr", { key, onclick },
    h("td.mono", {}, h("button.link", { tabindex: -1 }, position)),
    h("td.mono", { title: record.time }, clock(record.time)),
    h("td", {}, record.stream),
    h("td.mono", {}, shorten(record.key, 80)),
    h("td", {}, record.type && h("span.chip", {}, record.type)),
    h("td.mono", {}, preview(record)));
}

/**
 * The table is one stop for the Tab key. The arrow keys move through its rows.
 * @param {View[]} rows
 */
function recordTable(rows) {
  /** @param {KeyboardEvent & { currentTarget: Element }} event */
  const onkeydown = (event) => {
    const buttons = [...event.currentTarget.querySelectorAll("button")];
    const at = buttons.findIndex((button) => button === event.target);
    const to = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: buttons.length - 1 }[event.key];
    if (to === undefined) return;
    event.preventDefault();
    buttons[to]?.focus();
  };
  const head = ["Offset", "Time (UTC)", "Stream", "Key", "Type", "Value"].map((label) => h("th", { scope: "col" }, label));
  return h("table.records", { tabindex: 0, "aria-label": "Records; the arrow keys select one", onkeydown },
    h("thead", {}, h("tr", {}, head)),
    h("tbody", {}, rows));
}

/** @param {Api.LogRecord} record */
function showRecord(record) {
  showDetail(`Record ${record.offset}`, [
    ["Shard", record.shard || null],
    ["Time", record.time],
    ["Stream", record.stream],
    ["Sequence number", record.seq],
    ["Key", record.key],
    ["Type", record.type],
    ["Correlation id", record.correlation_id],
    ["Causation id", record.causation_id],
    ["Term", record.term],
  ], record, record.headers_all ?? Object.entries(record.headers));
}
