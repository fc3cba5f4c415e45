// Collects samples, and draws them as small charts. The agent stores no history, so a chart begins when it is opened.

import { h } from "./dom.js";

/** A chart shows at most this much time. */
const WINDOW_MS = 120_000;
/** A longer time between two samples, as while the tab is hidden, interrupts the line. */
const GAP_MS = 8000;

export class Series {
  /** @type {{ time: number, value: number | null }[]} */
  points = [];
  /** @type {{ time: number, total: number }[]} */
  #totals = [];

  /** @param {number} scaleMin The least height of the chart's scale, so that noise does not look like a peak. */
  constructor(scaleMin = 0) {
    this.scaleMin = scaleMin;
  }

  get spanMs() {
    return (this.points.at(-1)?.time ?? 0) - (this.points[0]?.time ?? 0);
  }

  get latest() {
    return this.points.at(-1)?.value ?? null;
  }

  get peak() {
    return Math.max(0, ...this.points.map((point) => point.value ?? 0));
  }

  /** @param {number | null} value */
  add(value) {
    const time = performance.now();
    this.points = [...this.points.filter((point) => point.time >= time - WINDOW_MS), { time, value }];
  }

  /**
   * Adds the rate at which a counter has grown in the last `intervals`, which evens out batches.
   * @param {number | null} total
   */
  addTotal(total, intervals = 3) {
    const time = performance.now();
    const earlier = this.#totals.filter((it) => total !== null && it.total <= total && time - it.time < GAP_MS).slice(-intervals);
    this.#totals = total === null ? [] : [...earlier, { time, total }];
    if (total !== null && earlier.length) this.add(((total - earlier[0].total) * 1000) / (time - earlier[0].time));
    else if (this.points.length) this.add(null);
  }
}

/** One series for each row of a table. */
export class SeriesByKey {
  /** @type {Map<string, Series>} */
  #all = new Map();

  /** @param {string} key */
  get(key) {
    const series = this.#all.get(key) ?? new Series(10);
    this.#all.set(key, series);
    return series;
  }

  /** @param {string[]} keys */
  retain(keys) {
    this.#all = new Map(keys.map((key) => [key, this.get(key)]));
  }
}

/**
 * Draws series on one scale that starts at zero. The first is filled.
 * @param {Series[]} all
 */
export function chart(...all) {
  const end = all[0].points.at(-1)?.time ?? 0;
  const span = Math.max(3000, all[0].spanMs);
  const top = Math.max(...all.map((series) => series.peak), all[0].scaleMin) * 1.15 || 1;
  const paths = all.map(({ points }, index) => {
    /** @type {string[][]} */
    const runs = [[]];
    points.forEach(({ time, value }, i) => {
      if (value === null || time - points[i - 1]?.time > GAP_MS) runs.push([]);
      if (value === null) return;
      runs.at(-1)?.push(`${(100 - ((end - time) / span) * 100).toFixed(1)},${(100 - (value / top) * 100).toFixed(1)}`);
    });
    const drawn = runs.filter((run) => run.length > 1);
    const lines = drawn.map((run) => `M${run.join(" ")}`);
    const areas = drawn.map((run, i) => `${lines[i]}V100H${parseFloat(run[0])}Z`);
    return [
      index === 0 && h("path.area", { d: areas.join("") }),
      h("path.line", { class: index > 0 && "second", d: lines.join("") }),
    ];
  });
  const props = { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" };
  return h("svg.chart", props, h("path.axis", { d: "M0,100H100" }), paths);
}
