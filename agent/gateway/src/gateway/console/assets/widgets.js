// The parts that the pages are made of: cards, tables, badges, filters, and the states of loading and failure.

import { chart } from "./chart.js";
import { h } from "./dom.js";
import { NONE, ago, duration, pairs, shorten } from "./format.js";
import { href, route, setFilters } from "./screen.js";

/** @import { Problem } from "./api.js" */
/** @import { Series } from "./chart.js" */
/** @import { Child } from "./dom.js" */
/** @import { Resource } from "./poll.js" */

const GOOD = ["healthy", "alone", "alive", "ready", "active", "live", "passing"];
const WARN = ["degraded", "suspect", "warning", "forming", "leaving", "draining", "reconnecting", "stalled"];
const BAD = ["no-leader", "removed", "failed", "failing", "lost", "unavailable", "error", "critical", "unreachable"];

/**
 * Returns the class that colours a state of the cluster, a member, a shard, a service or a finding.
 * @param {string} state
 */
export const tone = (state) =>
  GOOD.includes(state) ? "good" : WARN.includes(state) ? "warn" : BAD.includes(state) ? "bad" : "plain";

/** @type {(state: string, label?: string) => Child} */
export const badge = (state, label = state.replace("-", " ")) => h("span.badge", { class: tone(state) }, label);

/** @type {(path: string) => Child} */
export const icon = (path) => h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: path }));

/** @type {(title: Child, aside: Child, ...body: Child[]) => Child} */
export const card = (title, aside, ...body) =>
  h("section.card", {}, h("header", {}, h("h2", {}, title), h("div.aside", {}, aside)), body);

/** @type {(label: string, value: Child, note: Child) => Child} */
export const stat = (label, value, note) =>
  h("div.card.stat", {}, h("h2", {}, label), h("strong", {}, value), h("p", {}, note));

/** @type {(label: string, value: Child, note: Child, ...series: Series[]) => Child} */
export const trend = (label, value, note, ...series) =>
  h("div.card.stat.trend", {},
    h("h2", {}, label, series[0].spanMs >= 3000 && h("small", {}, `last ${duration(Math.ceil(series[0].spanMs / 5000) * 5)}`)),
    h("strong", {}, value),
    h("p", {}, note),
    chart(...series));

/** @type {(series: Series, value: string) => Child} */
export const sparkline = (series, value) => h("span.spark", {}, chart(series), h("span", {}, value));

/** @param {[string, Child][]} fields */
export const fieldList = (fields) => h("dl", {}, fields.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));

/** @type {(name: string) => Child} */
export const memberLink = (name) => h("a", { href: href("member", { name }) }, name);

/** @type {(texts: string[]) => Child} */
export const chipList = (texts) => (texts.length ? h("span.chips", {}, texts.map((it) => h("span.chip", {}, it))) : NONE);

/** @type {(tags: Api.Tags, labels?: string[]) => Child} */
export const tagList = (tags, labels = []) =>
  chipList([...pairs(tags), ...labels].map((it) => shorten(it, 100)));

/**
 * Shows a message with the commands between backticks as code.
 * @param {string} text
 */
export const prose = (text) => text.split("`").map((part, i) => (i % 2 ? h("code", {}, part) : part));

/** @type {(title: string, text: string) => Child} */
export const empty = (title, text) => h("div.empty", {}, h("h3", {}, title), h("p", {}, prose(text)));

/** @type {(state: string, ...text: Child[]) => Child} */
export const notice = (state, ...text) => h("div.notice", { class: tone(state) }, text);

/** @param {Api.Warning[]} warnings */
export const incomplete = (warnings = []) =>
  warnings.map(({ message }) => notice("warning", h("b", {}, "Incomplete: "), prose(message)));

/** @param {Problem} problem */
export function failure({ status, title, message, hint }) {
  const heading = status === 403 ? "Not permitted for this token" : title;
  const text = [message, hint].map((it) => it && h("p", {}, prose(it)));
  return h("div.empty", { role: "alert", class: status !== 403 && "bad" }, h("h3", {}, heading), text);
}

export const loading = () => h("div.loading", { role: "status", "aria-label": "Loading" }, h("i"), h("i"), h("i"));

/**
 * Shows a resource through `view`, or why it is missing. After a failure, the last data stays and is marked as stale.
 * @template T
 * @param {Resource<T | undefined>} resource
 * @param {(data: T) => Child} view
 */
export function loaded({ data, problem, time }, view) {
  if (data === undefined) return problem ? failure(problem) : loading();
  return [
    problem && notice("warning", h("b", {}, "Out of date. "), `Last updated ${ago(time)}: `, prose(problem.message)),
    h("div.loaded", { class: problem && "stale" }, view(data)),
  ];
}

/**
 * A column has a heading, a function that returns its cell, and optionally a class.
 * @template T
 * @typedef {[string, (row: T) => Child, string?]} Column
 */

/**
 * @template T
 * @param {(Column<T> | false)[]} columns
 * @param {T[]} rows
 * @param {(row: T) => string | number} key
 */
export function table(columns, rows, key) {
  const shown = columns.filter((column) => column !== false);
  const head = shown.map(([label, , kind]) => h("th", { scope: "col", class: kind }, label));
  const cells = (/** @type {T} */ row) =>
    shown.map(([label, cell, kind]) => h("td", { class: kind, "data-label": label }, cell(row)));
  const body = rows.map((row) => h("tr", { key: key(row) }, cells(row)));
  return h("div.scroll", {}, h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)));
}

/**
 * Names the shards that are missing from a list, and links to its first and next page. `last` is its last name.
 * @type {(listing: Api.Listing, last: string | undefined) => Child}
 */
export function pager({ more, failed }, last) {
  const { page, params } = route();
  const link = (/** @type {string} */ label, /** @type {string | undefined} */ after) =>
    h("a.button", { href: href(page, { ...params, after }) }, label);
  return [
    !!failed?.length && notice("warning", `Shards that did not respond: ${failed.map((it) => it.shard).join(", ")}`),
    (more || params.after) && h("footer", {}, params.after && link("First page", undefined), more && link("Next page", last)),
  ];
}

/** @type {(...fields: Child[]) => Child} */
export const filters = (...fields) => h("div.filters", { role: "search" }, fields);

let typing = 0;

/**
 * An input for the parameter `name`. It applies on Enter, or with `isInstant` after a pause in typing.
 * @type {(name: string, label: string, placeholder: string, isInstant?: boolean) => Child}
 */
export function field(name, label, placeholder, isInstant = false) {
  const { page, params } = route();
  /**
   * An input also reports a change when it is removed, and by then the fragment names another page.
   * @param {{ target: HTMLInputElement }} event
   */
  const onchange = ({ target }) => route().page === page && setFilters({ [name]: target.value });
  /** @param {{ target: HTMLInputElement }} event */
  const oninput = (event) => {
    clearTimeout(typing);
    if (isInstant || !event.target.value) typing = setTimeout(onchange, 250, event);
  };
  const props = { type: "search", name, placeholder, spellcheck: "false", autocapitalize: "off", autocomplete: "off" };
  return h("label", {}, label, h("input", { ...props, value: params[name] ?? "", onchange, oninput }));
}

/**
 * A menu for the parameter `name`. Its first entry, `none`, removes the parameter.
 * @type {(name: string, label: string, none: string, choices: string[]) => Child}
 */
export function menu(name, label, none, choices) {
  const chosen = route().params[name] ?? "";
  const options = [...new Set(["", ...choices, chosen])].map((value) =>
    h("option", { key: value, value, selected: value === chosen }, value || none),
  );
  // A shard belongs to one topic.
  const onchange = (/** @type {{ target: HTMLSelectElement }} */ { target }) => setFilters({ [name]: target.value, shard: null });
  return h("label", {}, label, h("select", { name, onchange }, options));
}
