// Calls the HTTP API with the user's token: single requests, and streams of Server-Sent Events.

import { query } from "./screen.js";

/** @import { Params } from "./screen.js" */

const TOKEN = "quorate.token";
/** The agent sends an event at least every 15 s, so a stream that is silent for this long is broken. */
const SILENCE_MS = 35_000;

/** Dispatches `refused`, with the `Problem` as its detail, when the agent does not accept the token or needs one. */
export const session = new EventTarget();

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

/**
 * Stores the token for this tab, or removes it. Returns false for text that cannot be sent in a header.
 * @param {string | null} token
 */
export function setToken(token) {
  const isValid = token !== null && /^[!-~]+$/.test(token);
  if (isValid) sessionStorage.setItem(TOKEN, token);
  else sessionStorage.removeItem(TOKEN);
  return isValid;
}

/** A failed request. Its status is 0 if there was no response. */
export class Problem extends Error {
  /** @param {Api.Problem} body */
  constructor({ status, code, title, detail, hint }) {
    super(detail ?? title);
    this.status = status;
    this.code = code;
    this.title = title;
    this.hint = hint;
  }

  /** @param {unknown} error */
  static from(error) {
    if (error instanceof Problem) return error;
    const hint = "check that it is running, or open the console of another agent";
    return new Problem({ status: 0, code: "offline", title: "No connection", detail: "the agent does not respond", hint });
  }
}

/**
 * @param {string} path
 * @param {Params} params
 * @param {AbortSignal} signal
 * @param {Record<string, string>} headers
 */
async function request(path, params, signal, headers = {}) {
  const token = sessionStorage.getItem(TOKEN);
  if (token) headers.Authorization = `Bearer ${token}`;
  const response = await fetch(new URL(`../v1/${path}${query(params)}`, import.meta.url), { headers, signal });
  if (response.ok) return response;
  // A proxy's error is not the agent's JSON.
  const body = await response.json().catch(() => ({}));
  const problem = new Problem({ code: "error", title: `HTTP status ${response.status}`, ...body, status: response.status });
  if (problem.status === 401 && !signal.aborted) session.dispatchEvent(new CustomEvent("refused", { detail: problem }));
  throw problem;
}

/**
 * Reads a route. The agent gets `seconds` to answer, and the network a little more.
 * @template {keyof Api.Routes} Path
 * @param {Path} path
 * @param {Params} params
 * @param {AbortSignal} signal
 * @returns {Promise<Api.Routes[Path]>}
 */
export async function get(path, params, signal, seconds = 3) {
  const limited = AbortSignal.any([signal, AbortSignal.timeout((seconds + 4) * 1000)]);
  return (await request(path, { ...params, timeout: `${seconds}s` }, limited)).json();
}

/**
 * Yields the events of a stream, as many at a time as have arrived. It never returns: the end of a stream is an error.
 * `EventSource` is of no use here, because it cannot send a token.
 * @param {string} path
 * @param {Params} params
 * @param {string} lastId
 * @param {AbortSignal} signal
 */
export async function* events(path, params, lastId, signal) {
  const connection = new AbortController();
  const watch = () => setTimeout(() => connection.abort(), SILENCE_MS);
  let watchdog = watch();
  try {
    const either = AbortSignal.any([signal, connection.signal]);
    const response = await request(path, params, either, lastId ? { "Last-Event-ID": lastId } : {});
    const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const chunk = (await reader?.read())?.value;
      if (chunk === undefined) throw Problem.from(null);
      clearTimeout(watchdog);
      watchdog = watch();
      rest += chunk;
      if (!chunk.includes("\n")) continue;
      const blocks = rest.split("\n\n");
      rest = blocks.pop() ?? "";
      yield blocks.map(parseEvent);
    }
  } finally {
    clearTimeout(watchdog);
    connection.abort();
  }
}

/** @param {string} block */
function parseEvent(block) {
  const fields = { event: "", id: "", data: "" };
  for (const line of block.split("\n")) {
    const name = line.slice(0, line.indexOf(":"));
    if (name === "event" || name === "id" || name === "data") fields[name] += line.slice(name.length + 1).trimStart();
  }
  return fields;
}
