// Repeats a request while the tab is visible, and keeps its latest result.

import { Problem } from "./api.js";
import { redraw } from "./screen.js";

/**
 * After a failure, `data` is the last good result, which was loaded at `time`.
 * @template T
 * @typedef {{ data?: T, problem?: Problem, time: number }} Resource
 */

/** @param {number} ms */
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Waits until the tab is visible. */
export async function visible() {
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}

/**
 * Calls `load` until `signal` aborts, with a pause of `ms` between calls.
 * @template T
 * @param {AbortSignal} signal
 * @param {number} ms
 * @param {() => Promise<T>} load
 */
export function poll(signal, ms, load) {
  /** @type {Resource<T>} */
  const resource = { time: 0 };
  (async () => {
    while (!signal.aborted) {
      try {
        Object.assign(resource, { data: await load(), problem: undefined, time: Date.now() });
      } catch (error) {
        resource.problem = Problem.from(error);
        if (resource.problem.status === 403) resource.data = undefined;
      }
      redraw();
      // A request that was refused is likely to be refused again.
      await sleep([400, 403].includes(resource.problem?.status ?? 0) ? 10_000 : ms);
      await visible();
    }
  })();
  return resource;
}
