// Formats text, numbers and times for display.

/** Stands for a value that is unknown or does not apply. */
export const NONE = "–";

const CONTROL = /[\p{Cc}\xad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/gu;
/** @type {Record<string, string>} */
const ESCAPES = { "\t": "\\t", "\n": "\\n", "\r": "\\r" };

/**
 * Escapes control and format characters as the command line does, so that they cannot disguise other text.
 * @param {string} text
 */
export const printable = (text) => text.replace(CONTROL, (c) => ESCAPES[c] ?? `\\u{${c.codePointAt(0)?.toString(16)}}`);

const UTF8 = new TextEncoder();

/**
 * Compares names by their bytes, as the API sorts them.
 * @type {(a: string, b: string) => number}
 */
export const compare = (a, b) => indexedDB.cmp(UTF8.encode(a), UTF8.encode(b));

/** @type {(text: string, length: number) => string} */
export const shorten = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

/**
 * Returns each tag as `KEY=VALUE`.
 * @param {Api.Tags} tags
 */
export const pairs = (tags) => Object.entries(tags).map((tag) => tag.join("="));

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** @param {number | null | undefined} n */
export const count = (n) => (n == null ? NONE : WHOLE.format(n));

/** @type {(n: number, noun: string) => string} */
export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;

/** @param {number} n */
const rounded = (n) => (n < 10 ? String(Number(n.toFixed(1))) : count(n));

/** @param {number | null} n */
export const rate = (n) => (n === null ? NONE : `${rounded(n)}/s`);

/** @param {number | null} ms */
export function millis(ms) {
  if (ms === null) return NONE;
  return ms >= 1000 ? `${rounded(ms / 1000)} s` : `${ms < 1 ? ms.toFixed(2) : rounded(ms)} ms`;
}

/** @param {number | null} n */
export function bytes(n) {
  if (n === null) return NONE;
  const power = Math.min(4, Math.floor(Math.log2(n || 1) / 10));
  return `${rounded(n / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number | null | undefined} seconds */
export function duration(seconds) {
  if (seconds == null) return NONE;
  if (seconds < 120) return `${Math.floor(seconds)} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86_400)} d`;
}

/** @param {string | number | null} time */
export function ago(time) {
  if (time === null) return NONE;
  const seconds = (Date.now() - new Date(time).getTime()) / 1000;
  return seconds < 3 ? "just now" : `${duration(seconds)} ago`;
}

/**
 * Shortens a time in UTC: to the time of day if it is today, and else to the date.
 * @param {string} time
 */
export const clock = (time) =>
  time.startsWith(new Date().toISOString().slice(0, 10)) ? time.slice(11, 23) : time.slice(0, 10);

/**
 * Indents `text` if it is a JSON object or array. It copies the tokens, because parsing would round large numbers.
 * @param {string} text
 */
export function indentJson(text) {
  try {
    if (typeof JSON.parse(text) !== "object") return text;
  } catch {
    return text;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, 20))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") depth += 1;
    if (token === "}" || token === "]") depth -= 1;
    if (["{", "[", ","].includes(token)) return token + newline();
    if (["}", "]"].includes(token)) return newline() + token;
    return token === ":" ? ": " : token.trim();
  });
}
