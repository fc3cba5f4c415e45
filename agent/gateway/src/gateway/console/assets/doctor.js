// The doctor's page: what is wrong, the evidence, and the next steps.

import { get } from "./api.js";
import { h } from "./dom.js";
import { ago } from "./format.js";
import { poll } from "./poll.js";
import { badge, card, icon, incomplete, loaded, prose, tone } from "./widgets.js";

/** @type {import("./screen.js").Page} */
export function doctorPage(_params, signal) {
  // The doctor probes the members that are down, which takes seconds.
  const report = poll(signal, 5000, () => get("doctor", {}, signal, 10));
  const healthy = h("div.card.empty.good", {},
    icon("M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18M8 12.5l3 3 5-6"),
    h("h3", {}, "No problems found"),
    h("p", {}, "The checks are repeated while this page is open."));
  return () =>
    loaded(report, ({ state, findings, warnings }) => [
      incomplete(warnings),
      findings.length ? findings.map(finding) : healthy,
      card("What the agent sees", `Checked ${ago(report.time)}`, h("div.body.lines", {}, state.map((line) => h("p", {}, line)))),
    ]);
}

/** @param {Api.Finding} finding */
const finding = ({ code, severity, title, evidence, next }) =>
  h("div.finding", { class: tone(severity) },
    card([badge(severity), title], h("code", {}, `quorate explain ${code}`),
      h("div.body", {},
        h("h3", {}, "Evidence"),
        evidence.split(/\n|; (?=shard )/).map((line) => h("p", {}, prose(line))),
        next.length > 0 && [h("h3", {}, "Next steps"), h("ul", {}, next.map((step) => h("li", {}, prose(step))))])));
