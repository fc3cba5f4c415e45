// The page of keys and locks of one store.

import { get } from "./api.js";
import { preview, showDetail } from "./detail.js";
import { h } from "./dom.js";
import { readFolder } from "./folders.js";
import { duration, plural, shorten } from "./format.js";
import { poll } from "./poll.js";
import { href } from "./screen.js";
import { card, empty, field, filters, icon, loaded, menu, pager, prose, table } from "./widgets.js";

/** The stream of each store is named by this prefix and the store's name. */
const STORE_STREAM = "$kv/";
const LOCKS_SHOWN = 20;

/** @type {import("./screen.js").Page} */
export function keysPage({ store, prefix = "", after }, signal) {
  const keys = poll(signal, 1500, () => readFolder({ store, prefix, after }, signal));
  const locks = poll(signal, 1500, () => get("locks", { store, prefix, limit: LOCKS_SHOWN, values: "text" }, signal));
  const stores = poll(signal, 10_000, async () => {
    const { streams } = await get("streams", { prefix: STORE_STREAM, limit: 1000 }, signal);
    return (knownStores = streams.map((it) => it.name.slice(STORE_STREAM.length)));
  });
  const noKeys = prefix
    ? empty("No matching keys", "No key begins with this prefix.")
    : empty("No keys in this store", "Write one with `quorate kv put colour blue`.");
  const link = (/** @type {string} */ prefix, /** @type {import("./dom.js").Child} */ label) =>
    h("a.folder", { href: href("keys", { store, prefix }) }, label);
  const folders = prefix.match(/[^/]*\//g) ?? [];
  const path = folders.map((name, i) => link(folders.slice(0, i + 1).join(""), shorten(name, 40)));
  const relative = (/** @type {string} */ name) => name.slice(folders.join("").length) || name;

  /** @param {import("./folders.js").Row[]} rows */
  const keyTable = (rows) =>
    table([
      ["Key", ({ name, key }) => key
        ? opener(relative(name), () => showDetail("Key", [["Key", name], ["Revision", key.revision]], key))
        : link(name, [icon("M3 5h6l2 3h10v11H3z"), shorten(relative(name), 120)]), "name"],
      ["Value", ({ key }) => key && preview(key), "mono value wide"],
      ["Revision", ({ key }) => key?.revision, "number"],
      ["Time to live", ({ key }) => key && duration(key.ttl_s), "number"],
    ], rows, (it) => it.name);

  return () => {
    // A team's token may not list the stores.
    const names = stores.data ?? knownStores;
    return [
      filters(field("prefix", "Prefix", "all keys and locks", true),
        names.length ? menu("store", "Store", "default", names.filter((it) => it !== "default")) : field("store", "Store", "default")),
      card("Locks", locks.data && describeLocks(locks.data, prefix), loaded(locks, (page) => page.locks.length > 0 && lockTable(page.locks))),
      card(path.length ? [link("", "Keys"), path] : "Keys", keys.data && describeRows(keys.data.rows, keys.data.more || !!after),
        loaded(keys, (page) => [page.rows.length ? keyTable(page.rows) : noKeys, pager(page, page.rows.at(-1)?.after)])),
    ];
  };
}

/**
 * The previous list of stores, so that a change of filters does not empty the menu.
 * @type {string[]}
 */
let knownStores = [];

/** @type {(page: Api.Routes["locks"], prefix: string) => import("./dom.js").Child} */
function describeLocks({ locks, more }, prefix) {
  if (!locks.length && prefix) return "none with this prefix";
  if (!locks.length) return h("span", {}, prose("None is held. `quorate lock NAME -- COMMAND` holds one."));
  return more ? `the first ${LOCKS_SHOWN}; a prefix finds others` : plural(locks.length, "lock");
}

/** @type {(rows: import("./folders.js").Row[], isPartial: boolean) => string} */
function describeRows(rows, isPartial) {
  const keys = rows.filter((it) => it.key).length;
  const parts = [keys < rows.length && plural(rows.length - keys, "folder"), keys > 0 && plural(keys, "key")];
  return parts.filter(Boolean).join(" and ") + (isPartial ? " on this page" : "");
}

/** @type {(name: string, onclick: () => void) => import("./dom.js").Child} */
const opener = (name, onclick) => h("button.link", { onclick }, shorten(name, 120));

/** @param {Api.Lock} lock */
const showLock = (lock) =>
  showDetail("Lock", [["Name", lock.name], ["Holder", lock.holder], ["Fencing token", lock.token]], lock);

/** @param {Api.Lock[]} locks */
const lockTable = (locks) =>
  table([
    ["Lock", (it) => opener(it.name, () => showLock(it)), "name"],
    ["Holder", (it) => it.holder],
    ["Value", preview, "mono value wide"],
    ["Fencing token", (it) => it.token, "number"],
    ["Waiters", (it) => it.waiters, "number"],
  ], locks, (it) => it.name);
