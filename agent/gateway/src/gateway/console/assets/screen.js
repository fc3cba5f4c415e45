// Redraws the application when its state changes, and keeps the page and its filters in the URL fragment.

import { render } from "./dom.js";

/** @import { Child } from "./dom.js" */
/** @typedef {Record<string, string | number | null | undefined>} Params */
/**
 * A page starts loading its data, which it stops when `signal` aborts, and returns the function that describes it.
 * @typedef {(params: Record<string, string | undefined>, signal: AbortSignal) => () => Child} Page
 */

/** @type {() => Child} */
let root = () => null;
let isScheduled = false;

/** @param {() => Child} view */
export function show(view = root) {
  root = view;
  render(/** @type {Element} */ (document.getElementById("app")), root());
}

/** Schedules one redraw for the next frame. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    show();
  });
}

/**
 * Returns a query string with its `?`, without the parameters that are empty.
 * @param {Params} params
 */
export function query(params) {
  const given = Object.entries(params).filter(([, value]) => value != null && value !== "");
  return given.length ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
}

/** @type {(page: string, params?: Params) => string} */
export const href = (page, params = {}) => `#${page}${query(params)}`;

/** Returns the page and the parameters in the fragment, such as `#records?stream=orders`. */
export function route() {
  const [page, ...rest] = location.hash.slice(1).split("?");
  return { page, params: Object.fromEntries(new URLSearchParams(rest.join("?"))) };
}

/**
 * Changes filters of the current page, and returns to the start of its list. This adds no entry to the history.
 * @param {Params} changes
 */
export function setFilters(changes) {
  const { page, params } = route();
  const target = href(page, { ...params, after: null, cursor: null, ...changes });
  if (target === location.hash) return;
  history.replaceState(null, "", target);
  dispatchEvent(new HashChangeEvent("hashchange"));
}
