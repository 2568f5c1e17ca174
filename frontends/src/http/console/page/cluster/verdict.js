// Shows the verdict that a node has computed, or the reason why there is none.

import { plural } from "../dom.js";
import { gauges } from "./resources.js";

/** @import { Nodes } from "../nodes.js" */
/** @typedef {{tone: "good" | "warn" | "error" | "muted", title: string, text: string}} Verdict */

/**
 * @param {Nodes} nodes
 * @returns {Verdict}
 */
export function verdict(nodes) {
  if (!nodes.judgement) return withoutAnswer(nodes);
  const { cluster, tone, title, advice } = nodes.judgement;
  const count = title.startsWith("Serving") ? cluster.failures_tolerated : null;
  const failures = count ? plural(count, "failure") : "no failure";
  const tolerance = count === null ? "" : `The cluster tolerates ${failures}. `;
  const warning = tone === "good" && gauges(nodes).find((gauge) => gauge.advice)?.advice;
  return { tone: warning ? "warn" : tone, title, text: tolerance + (warning || advice) };
}

/**
 * @param {Nodes} nodes
 * @returns {Verdict}
 */
function withoutAnswer(nodes) {
  const codes = nodes.all().map((node) => node.problem?.code);
  if (codes.includes("forbidden")) {
    return { tone: "muted", title: "The cluster's state is hidden.", text: nodes.problem() };
  }
  if (nodes.verdictProblem) {
    return { tone: "error", title: "State unknown.", text: nodes.verdictProblem };
  }
  if (codes.includes(undefined)) return { tone: "muted", title: "Connecting…", text: "" };
  if (nodes.areAllDown()) {
    const text = "No node is running. Restart or resume a majority in the playground.";
    return { tone: "error", title: "Not serving.", text };
  }
  const isStarting = codes.includes("loading") || codes.includes("starting");
  return { tone: isStarting ? "warn" : "error", title: "State unknown.", text: nodes.problem() };
}
