// The panel that shows one record, key or lock in full.

import { h, render } from "./dom.js";
import { bytes, count, indentJson, shorten } from "./format.js";
import { fieldList, icon } from "./widgets.js";

/** @import { Child } from "./dom.js" */

/** A longer value takes the browser seconds to lay out. */
const SHOWN_MAX = 100_000;

const dialog = /** @type {HTMLDialogElement} */ (document.getElementById("detail"));
// Only a click on the backdrop has the dialog itself as its target.
dialog.addEventListener("click", (event) => event.target === dialog && dialog.close());

export const isDetailOpen = () => dialog.open;

export function closeDetail() {
  dialog.close();
  render(dialog, null);
}

/**
 * Returns the start of a value, for a cell of a table.
 * @param {Api.Value} item
 */
export const preview = ({ value }) => shorten(value, 200);

/**
 * Opens the panel. Fields without a value are left out.
 * @param {string} title
 * @param {[string, Child][]} fields
 * @param {Api.Value} item
 * @param {[string, string][]} headers
 */
export function showDetail(title, fields, { value: text }, headers = []) {
  const note = text.includes("\ufffd") ? "\ufffd stands for bytes that are not UTF-8" : bytes(new Blob([text]).size);
  const lines = indentJson(text.slice(0, SHOWN_MAX)).split("\n");
  /** @param {{ target: Element }} event */
  const copy = async ({ target }) =>
    render(target, await navigator.clipboard.writeText(text).then(() => "Copied", () => "Not copied"));
  const close = { "aria-label": "Close", autofocus: true, onclick: () => dialog.close() };
  closeDetail();
  render(dialog, h("div", {},
    h("header", {}, h("h2", { id: "detail-title" }, title), h("button.quiet", close, icon("M6 6l12 12M18 6 6 18"))),
    fieldList(fields.filter(([, it]) => it || it === 0)),
    headers.length > 0 && [h("h3", {}, "Headers"), fieldList(headers)],
    h("header", {},
      h("h3", {}, "Value ", h("small", {}, note)),
      navigator.clipboard && h("button", { onclick: copy }, "Copy")),
    h("pre", {}, { lines }),
    text.length > SHOWN_MAX && h("p", {}, `These are the first ${count(SHOWN_MAX)} characters. Copy takes all.`),
  ));
  dialog.showModal();
}
