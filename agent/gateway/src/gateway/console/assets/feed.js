// Follows the log while the tab is visible, and keeps the newest records.

import { Problem, events } from "./api.js";
import { sleep, visible } from "./poll.js";

const RECORDS_MAX = 1000;
/** A record can have megabytes, so their total size is limited too. */
const CHARACTERS_MAX = 32 << 20;
/** After a longer interruption the feed starts again near the end, because it would discard most of what it missed. */
const RESUME_MAX_MS = 60_000;

export class Feed {
  /**
   * The records, oldest first. They stay JSON until they are shown, which most records of a busy log never are.
   * @type {{ number: number, json: string }[]}
   */
  entries = [];
  /** The number of records so far. */
  received = 0;
  isConnected = false;
  /** @type {Problem | undefined} */
  problem;
  #characters = 0;
  #cursor = "";

  /**
   * Follows the records that match `filter` until `signal` aborts, and resumes after every interruption.
   * @param {import("./screen.js").Params} filter
   * @param {AbortSignal} signal
   */
  async run(filter, signal) {
    let heardAt = 0;
    while (!signal.aborted) {
      const hidden = new AbortController();
      const either = AbortSignal.any([signal, hidden.signal]);
      document.addEventListener("visibilitychange", () => document.hidden && hidden.abort(), { signal: either });
      if (document.hidden) hidden.abort();
      if (Date.now() - heardAt > RESUME_MAX_MS) this.#cursor = "";
      try {
        const params = { ...filter, offset: -100, values: "text", read: "committed" };
        for await (const batch of events("records/follow", params, this.#cursor, either)) {
          this.#accept(batch);
          heardAt = Date.now();
        }
      } catch (error) {
        this.problem = either.aborted ? undefined : Problem.from(error);
      }
      this.isConnected = false;
      hidden.abort();
      // The cursor's record was trimmed, or the cluster was restored.
      if (this.problem?.status === 410) this.#cursor = "";
      if (this.problem) await sleep([400, 403, 404].includes(this.problem.status) ? 10_000 : 1000);
      await visible();
    }
  }

  /** @param {{ event: string, id: string, data: string }[]} batch */
  #accept(batch) {
    for (const { event, id, data } of batch) {
      if (event === "problem") throw new Problem(JSON.parse(data));
      if (!id) continue;
      if (!this.#cursor) [this.entries, this.#characters] = [[], 0];
      [this.#cursor, this.isConnected, this.problem] = [id, true, undefined];
      if (event) continue;
      this.entries.push({ number: this.received++, json: data });
      this.#characters += data.length;
      while (this.entries.length > RECORDS_MAX || this.#characters > CHARACTERS_MAX) {
        this.#characters -= this.entries.shift()?.json.length ?? 0;
      }
    }
  }
}
