// The Raft view: the tails of the nodes' logs, side by side.

import { encode, escape, formatSize, withHexEscapes } from "./bytes.js";
import { card, html, patch } from "./dom.js";
import { condition } from "./nodes.js";

/** @import { Node, Nodes, State } from "./nodes.js" */

const TERM_COLOURS = 6;
const LEGEND =
  "Newest entry first, coloured by term. A dashed entry is not committed on that node yet; " +
  "a struck one conflicts with the leader's log.";

/**
 * @param {number} term
 * @returns {string} the class with the term's colour
 */
export function termClass(term) {
  return `term-${term % TERM_COLOURS}`;
}

/**
 * @param {Nodes} nodes
 * @param {number} count how many entries of each node to show
 * @returns {HTMLElement}
 */
export function logsCard(nodes, count) {
  const logs = html("div", {
    class: "scroll",
    tabindex: 0,
    role: "group",
    "aria-label": "Entries",
  });
  const frozen = html("input", { type: "checkbox" });
  nodes.addEventListener("change", () => {
    if (frozen.checked) return;
    const hasState = nodes.all().some((node) => node.state);
    patch(
      logs,
      hasState ? logTable(nodes, count) : html("p", { class: "notice" }, nodes.problem()),
    );
  });
  const freeze = html("label", { class: "inline" }, frozen, "Freeze");
  const legend = html("p", { class: "muted grow" }, LEGEND);
  return card("Raft logs", html("div", { class: "row" }, legend, freeze), logs);
}

/**
 * @param {State} state
 * @returns {Array<[string, number]>}
 */
function marks(state) {
  return [
    ["commit", state.cluster.commit_index],
    ["applied", state.applied_index],
    ["snapshot", state.snapshot_index],
  ];
}

/**
 * @param {Nodes} nodes
 * @param {number} count
 * @returns {HTMLTableElement}
 */
function logTable(nodes, count) {
  const all = nodes.all();
  const view = nodes.bestView();
  const leader = view?.role === "leader" ? view : undefined;
  // The rows cover every node's tail and marks, however far apart those are.
  const wanted = all.flatMap(({ state }) => {
    if (!state) return [];
    return [...state.log.slice(-count).map((it) => it.index), ...marks(state).map((it) => it[1])];
  });
  const indexes = [...new Set(wanted)].filter(Boolean).sort((one, other) => other - one);
  const gap = () => html("td", { colspan: all.length + 1 }, "⋮");
  const rows = indexes.flatMap((index, position) => [
    indexes[position - 1] > index + 1 && html("tr", { class: "gap" }, gap()),
    html(
      "tr",
      {},
      html("th", { scope: "row" }, index),
      ...all.map(({ state, problem }) =>
        html("td", { class: Boolean(problem) && "outdated" }, state && cell(state, index, leader)),
      ),
    ),
  ]);
  const head = html("tr", {}, html("th", { scope: "col" }, "Index"), ...all.map(heading));
  return html("table", { class: "logs" }, html("thead", {}, head), html("tbody", {}, ...rows));
}

/**
 * @param {Node} node
 * @returns {HTMLElement}
 */
function heading(node) {
  const { id, state, problem } = node;
  const role = html("span", { class: `badge ${condition(node)}` }, condition(node));
  const vote = state?.vote ? `, voted for ${state.vote}` : "";
  const term = state && `${problem ? "last seen in " : ""}term ${state.cluster.term}${vote}`;
  return html("th", { scope: "col" }, `${id} `, role, " ", html("small", {}, term));
}

/**
 * @param {State} state
 * @param {number} index
 * @param {State | undefined} leader
 * @returns {HTMLElement | null}
 */
function cell(state, index, leader) {
  if (index > state.last_index) return null;
  const badges = marks(state)
    .filter(([, at]) => at === index)
    .map(([name]) => html("span", { class: "mark" }, name));
  const entry = state.log.find((entry) => entry.index === index);
  if (!entry) {
    const text = index <= state.snapshot_index ? "in snapshot" : "older entry";
    return html("div", { class: "entry muted" }, html("span", { class: "grow" }, text), ...badges);
  }
  const theirs = leader?.log.find((entry) => entry.index === index);
  const isUncommitted = index > state.cluster.commit_index;
  // The leader's own term is newer than any entry that it lacks, unless its answer is older.
  const conflicts = leader && (theirs ? theirs.term !== entry.term : index > leader.last_index);
  const isStale = isUncommitted && conflicts && entry.term < leader.cluster.term;
  const kind = isStale ? "uncommitted stale" : isUncommitted ? "uncommitted" : "";
  const key = entry.key === undefined ? "" : ` ${withHexEscapes(escape(encode(entry.key)))}`;
  const text = `${entry.command}${key}${entry.more ? " +more" : ""}`;
  const title = [`term ${entry.term}`, formatSize(entry.bytes), kind].filter(Boolean).join(", ");
  return html(
    "div",
    { class: `entry ${termClass(entry.term)} ${kind}`, title },
    html("b", {}, `T${entry.term}`),
    html("span", { class: "grow" }, text),
    ...badges,
  );
}
