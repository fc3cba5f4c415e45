// Polls the agent's status, which every page shows, and keeps the history for the charts of the cluster page.

import { get } from "./api.js";
import { Series } from "./chart.js";
import { poll } from "./poll.js";

/** @import { Resource } from "./poll.js" */

/** @type {Resource<Api.Status>} */
export let status = { time: 0 };

export const appendRate = new Series();
export const latency = {
  total: { p50: new Series(), p99: new Series() },
  fsync: { p50: new Series(), p99: new Series() },
};

/** @param {AbortSignal} signal */
export function watchStatus(signal) {
  let counted = "";
  status = poll(signal, 1000, async () => {
    const data = await get("status", {}, signal);
    // Shards report every two seconds, and count only while they have a leader.
    const { shards } = data;
    const basis = `${shards?.total} ${shards?.unavailable}`;
    if (basis !== counted) appendRate.addTotal(null);
    counted = basis;
    appendRate.addTotal(data.log.next + (shards?.appended ?? 0), shards ? 6 : 3);
    for (const stage of /** @type {const} */ (["total", "fsync"])) {
      const { count, p50_us, p99_us } = data.append[stage];
      latency[stage].p50.add(count ? p50_us / 1000 : null);
      latency[stage].p99.add(count ? p99_us / 1000 : null);
    }
    return data;
  });
}
