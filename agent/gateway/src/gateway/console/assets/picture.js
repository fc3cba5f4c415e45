// Draws the cluster: the leader, and a line to each member that it replicates the main log to.

import { h } from "./dom.js";
import { count } from "./format.js";
import { redraw } from "./screen.js";
import { tone } from "./widgets.js";

const WIDTH = 172;
const HEIGHT = 58;
const ROW = 76;
/** The space between two columns. */
const GAP = 104;
/** The picture shows this many members on each side. The table has the others. */
const SIDE_MAX = 7;
const CROWN = "M-7 5h14l1.5-9-5 3.5L0-6l-3.5 5.5-5-3.5z";
const MACHINE = "M-7-7h14v5.5H-7zM-7 1.5h14V7H-7zM-4-4.2h.5M-4 4.2h.5";

const COMPACT = new Intl.NumberFormat("en", { notation: "compact" });
const narrow = matchMedia("(max-width: 640px)");
narrow.onchange = redraw;

/** @type {(member: Api.Member) => string} */
export const stateOf = ({ state, draining }) => (draining && state === "alive" ? "draining" : state);

/** @type {(member: Api.Member) => string} */
export const roleOf = ({ raft, light }) => (light ? "light" : raft === "none" ? "no log" : raft);

/** @param {Api.Member} member */
function rank(member) {
  if (member.raft === "leader" || member.raft === "voter") return 0;
  if (member.state === "left") return 4;
  if (stateOf(member) !== "alive") return 1;
  return member.raft === "learner" ? 2 : 3;
}

/**
 * Orders a list that is too long to show: voters, members that need attention, learners, and then the others.
 * @type {(a: Api.Member, b: Api.Member) => number}
 */
export const byRelevance = (a, b) => rank(a) - rank(b);

/**
 * Shortens a name in the middle, because the names of a cluster often differ only at the end.
 * @param {string} name
 */
const abbreviate = (name) => (name.length > 14 ? `${name.slice(0, 6)}…${name.slice(-6)}` : name);

/** @type {(member: Api.Member | undefined, x: number, y: number) => import("./dom.js").View} */
function node(member, x, y) {
  const state = member ? stateOf(member) : "no-leader";
  const role = member ? roleOf(member) : "";
  const place = { key: member?.id ?? "", transform: `translate(${x} ${y - HEIGHT / 2})` };
  return h("g.node", { ...place, class: `${tone(state)} ${member?.raft ?? "missing"}` },
    member && h("title", {}, `${member.name} at ${member.addr}`),
    h("rect", { width: WIDTH, height: HEIGHT, rx: 12 }),
    h("g", { transform: "translate(29 29)" },
      h("circle.disc", { r: 17 }),
      !member || role === "leader" ? h("path.crown", { d: CROWN }) : h("path.machine", { d: MACHINE }),
      member && h("circle.dot", { cx: 12, cy: 12, r: 5.5 })),
    h("text.name", { x: 56, y: 26 }, abbreviate(member?.name ?? "No leader")),
    h("text.role", { x: 56, y: 43 }, member ? [`${role} · `, h("tspan", {}, state)] : "appends fail"));
}

/**
 * Draws the path from the leader to `member`, with a label whose centre is at `x` and `y`.
 * @type {(member: Api.Member, path: string, x: number, y: number) => import("./dom.js").Child}
 */
function edge(member, path, x, y) {
  const { id, raft, state, lag } = member;
  if (raft === "none") return null;
  const label = lag ? `lag ${COMPACT.format(lag)}` : lag === 0 && state === "alive" ? "in sync" : "";
  const width = label.length * 6 + 14;
  return h("g.edge", { key: `to ${id}`, class: `${raft} ${tone(state)}` },
    h("path", { d: path }),
    label && [h("rect", { x: x - width / 2, y: y - 10, width, height: 20, rx: 10 }), h("text", { x, y: y + 4 }, label)]);
}

/** @param {Api.Member[]} members */
export function picture(members) {
  const leader = members.find((member) => member.raft === "leader");
  const voters = members.filter((member) => member.raft === "voter");
  const rest = members.filter((member) => member !== leader && member.raft !== "voter" && member.state !== "left");
  if (rest.length > SIDE_MAX) rest.sort(byRelevance);
  const others = rest.slice(0, SIDE_MAX);
  const { width, height, parts } = narrow.matches ? column(leader, [...voters, ...others]) : fan(leader, voters, others);
  const label = `Leader: ${leader?.name ?? "none"}. The table of members has the details.`;
  const props = { viewBox: `-4 -4 ${width + 8} ${height + 8}`, width: width + 8, role: "img", "aria-label": label };
  return h("div.picture", { class: !leader && "leaderless" },
    h("svg", props, parts),
    rest.length > others.length && h("p", {}, `and ${count(rest.length - others.length)} more`));
}

/**
 * Puts the voters to the right of the leader, and the other members to its left.
 * @param {Api.Member | undefined} leader
 * @param {Api.Member[]} voters
 * @param {Api.Member[]} others
 */
function fan(leader, voters, others) {
  const gaps = Math.max(1, voters.length, others.length) - 1;
  const step = gaps > 1 ? ROW : 1.8 * ROW;
  const height = gaps * step + HEIGHT;
  const left = others.length ? WIDTH + GAP : 0;
  const middle = height / 2;
  /** @type {(side: Api.Member[], from: number, direction: number) => import("./dom.js").Child} */
  const branch = (side, from, direction) =>
    side.map((member, i) => {
      const y = middle + (i - (side.length - 1) / 2) * step;
      const [bend, to] = [from + direction * 22, from + direction * GAP];
      const path = `M${from} ${middle}C${bend} ${middle} ${bend - direction * 10} ${y} ${bend + direction * 18} ${y}H${to}`;
      return [edge(member, path, to - direction * 38, y), node(member, direction > 0 ? to : to - WIDTH, y)];
    });
  const parts = [branch(others, left, -1), branch(voters, left + WIDTH, 1), node(leader, left, middle)];
  return { width: left + WIDTH + (voters.length ? GAP + WIDTH : 0), height, parts };
}

/**
 * Puts all members below the leader, for a narrow screen.
 * @param {Api.Member | undefined} leader
 * @param {Api.Member[]} followers
 */
function column(leader, followers) {
  const indent = followers.length ? GAP + 20 : 0;
  const branches = followers.map((member, i) => {
    const y = HEIGHT / 2 + (i + 1) * ROW;
    return [edge(member, `M29 ${y}H${indent}`, 80, y), node(member, indent, y)];
  });
  const trunk = h("g.edge", {}, h("path", { d: `M29 ${HEIGHT / 2}v${followers.length * ROW}` }));
  return { width: indent + WIDTH, height: followers.length * ROW + HEIGHT, parts: [trunk, branches, node(leader, 0, HEIGHT / 2)] };
}
