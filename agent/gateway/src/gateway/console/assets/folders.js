// Lists keys like the files of a folder. Several keys that continue alike up to the next slash form one row.

import { get } from "./api.js";
import { compare } from "./format.js";

const ROWS = 50;
const KEY_BYTES_MAX = 1024;

/**
 * A key, or else a folder. The next row is found `after` it.
 * @typedef {{ name: string, key?: Api.Key, after: string }} Row
 */

/**
 * Reads one page of rows. It skips over a large folder instead of reading its keys.
 * @param {Record<string, string | undefined>} params
 * @param {AbortSignal} signal
 */
export async function readFolder({ store, prefix = "", after }, signal) {
  /** @type {Row[]} */
  const rows = [];
  const folderOf = (/** @type {Api.Key} */ { key }) => key.slice(0, key.indexOf("/", prefix.length) + 1);
  let more = true;
  for (let limit = ROWS + 1; more && rows.length < ROWS; limit = rows.at(-1)?.key ? ROWS + 1 : 3) {
    // A committed read also works without a quorum.
    const params = { store, prefix, after: rows.at(-1)?.after ?? after, limit, values: "text", read: "committed" };
    const page = await get("kv/list", params, signal);
    const groups = [...Map.groupBy(page.keys, (key) => folderOf(key) || key).values()];
    more = !!page.more;
    // The next page shows whether the last key is alone in its folder.
    if (more && groups.length > 1 && groups.at(-1)?.length === 1) groups.pop();
    for (const group of groups) {
      const [key, name] = [group[group.length - 1], folderOf(group[0])];
      if (name === rows.at(-1)?.name) rows.pop();
      const isFolder = name && (group.length > 1 || (more && groups.length === 1));
      rows.push(isFolder ? { name, after: endOf(name, key.key) } : { name: key.key, key, after: key.key });
    }
  }
  return { rows: rows.slice(0, ROWS), more: more || rows.length > ROWS };
}

/**
 * Returns a valid key that sorts after `known` and, if there is one, after all ordinary keys of `folder`.
 * @type {(folder: string, known: string) => string}
 */
function endOf(folder, known) {
  const end = `${folder}\u{10ffff}`;
  return new Blob([end]).size <= KEY_BYTES_MAX && compare(end, known) > 0 ? end : known;
}
