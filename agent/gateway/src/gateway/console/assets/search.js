// Searches a list that the browser has in full, and reports the matches that a page leaves out.

import { h } from "./dom.js";
import { plural } from "./format.js";

/**
 * Returns a function that tests whether each word of `search` occurs in one of an item's texts, ignoring case.
 * @param {string} search
 * @returns {(texts: string[]) => boolean}
 */
export function matcher(search) {
  const words = search.toLowerCase().split(/\s+/);
  return (texts) => {
    const text = texts.join(" ").toLowerCase();
    return words.every((word) => text.includes(word));
  };
}

/**
 * Says how many matches are not shown, if there are any.
 * @type {(matches: unknown[], shown: number, noun: string) => import("./dom.js").Child}
 */
export function omitted(matches, shown, noun) {
  const rest = matches.length - shown;
  const verb = rest === 1 ? "matches" : "match";
  return rest > 0 && h("p.omitted", {}, plural(rest, `more ${noun}`), ` ${verb}. Narrow the search to see others.`);
}
