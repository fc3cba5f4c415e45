// The page of keys and locks of one store.

import { get } from "./api.js";
import { preview, showDetail } from "./detail.js";
import { h } from "./dom.js";
import { duration, plural, shorten } from "./format.js";
import { poll } from "./poll.js";
import { card, empty, field, filters, loaded, pager, table } from "./widgets.js";

/** @type {import("./screen.js").Page} */
export function keysPage({ store, prefix, after }, signal) {
  // A committed read also works without a quorum.
  const listed = { store, prefix, after, limit: 50, values: "text", read: "committed" };
  const keys = poll(signal, 1500, () => get("kv/list", listed, signal));
  const locks = poll(signal, 1500, () => get("locks", { store, prefix, limit: 100, values: "text" }, signal));
  const noKeys = prefix
    ? empty("No matching keys", "No key begins with this prefix.")
    : empty("No keys in this store", "Write one with `quorate kv put colour blue`.");
  const noLocks = empty("No locks are held", "Hold one while a command runs: `quorate lock NAME -- COMMAND`");
  return () => [
    filters(field("prefix", "Prefix", "all keys and locks", true), field("store", "Store", "default")),
    card("Keys", keys.data && `${plural(keys.data.keys.length, "key")}${keys.data.more ? " on this page" : ""}`,
      loaded(keys, (page) => [page.keys.length ? keyTable(page.keys) : noKeys, pager(page, page.keys.at(-1)?.key)])),
    card("Locks", locks.data && (locks.data.more ? "the first 100; a prefix finds others" : plural(locks.data.locks.length, "lock")),
      loaded(locks, (page) => (page.locks.length ? lockTable(page.locks) : noLocks))),
  ];
}

/** @type {(name: string, onclick: () => void) => import("./dom.js").Child} */
const opener = (name, onclick) => h("button.link", { onclick }, shorten(name, 120));

/** @param {Api.Key[]} keys */
const keyTable = (keys) =>
  table([
    ["Key", (it) => opener(it.key, () => showDetail("Key", [["Key", it.key], ["Revision", it.revision]], it)), "name"],
    ["Value", preview, "mono value wide"],
    ["Revision", (it) => it.revision, "number"],
    ["Time to live", (it) => duration(it.ttl_s), "number"],
  ], keys, (it) => it.key);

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
