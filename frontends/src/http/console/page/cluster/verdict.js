// The verdict on a cluster: whether it serves, the failures that it tolerates, and the next step.

import { plural } from "../dom.js";
import { sentence } from "../errors.js";
import { gauges } from "./resources.js";

/** @import { Member, Nodes, State } from "../nodes.js" */
/** @typedef {{tone: "good" | "warn" | "error" | "muted", title: string, text: string}} Verdict */

const list = new Intl.ListFormat("en");

/**
 * @param {Nodes} nodes
 * @returns {Verdict}
 */
export function verdict(nodes) {
  const view = nodes.bestView();
  if (!view) return withoutAnswer(nodes);
  const members = nodes.all().flatMap((node) => nodes.member(node) ?? []);
  const leader = members.find((member) => member.id === view.cluster.leader);
  if (view.cluster.quorum === false) return withoutQuorum(view, members);
  // A leader that has just stepped down may still be named as the leader.
  if (!leader || leader.not_ready?.code === "no_leader") {
    const own = leader ?? members.find((member) => member.id === view.cluster.reported_by);
    const text = sentence(own?.not_ready?.message ?? "wait for the election of a leader");
    const isStuck = nodes.alarmCodes().includes("no_leader");
    return { tone: isStuck ? "error" : "warn", title: "Not serving.", text };
  }
  if (leader.not_ready || leader.health === "unreachable") {
    const reason = leader.not_ready?.message ?? "it is unreachable; wait for an election";
    const text = `The leader, node ${leader.id}, is not ready: ${reason}.`;
    return { tone: "error", title: "Not serving.", text };
  }
  return serving(nodes, view);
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
  if (codes.includes(undefined)) return { tone: "muted", title: "Connecting…", text: "" };
  if (codes.every((code) => code === "stopped" || code === "paused")) {
    const text = "No node is running. Restart or resume a majority in the playground.";
    return { tone: "error", title: "Not serving.", text };
  }
  const isStarting = codes.includes("loading") || codes.includes("starting");
  return { tone: isStarting ? "warn" : "error", title: "State unknown.", text: nodes.problem() };
}

/**
 * @param {State} view
 * @param {Member[]} members
 * @returns {Verdict}
 */
function withoutQuorum({ cluster }, members) {
  const voters = cluster.members.filter((member) => member.voter);
  const down = voters.filter((member) => member.health === "unreachable").map(({ id }) => id);
  const missing = Math.floor(voters.length / 2) + 1 - (voters.length - down.length);
  if (down.length > 0 && missing > 0) {
    const which = down.length === 1 ? "it" : `${missing} of them`;
    const text =
      `There is no quorum: node ${cluster.reported_by} cannot reach ${list.format(down)}. ` +
      `Start or reconnect ${which}; if the data is lost, see raftkv recover --help.`;
    // A node cannot tell a partition from a stopped majority.
    const partition =
      2 * down.length > voters.length
        ? ` If node ${cluster.reported_by} is only cut off, the others may still be serving.`
        : "";
    return { tone: "error", title: "Not serving.", text: text + partition };
  }
  const unready = members.flatMap(({ id, not_ready }) => (not_ready ? { id, ...not_ready } : []));
  const cause = unready.find(({ code }) => !/^(no_|leader_)/.test(code)) ?? unready[0];
  return {
    tone: "error",
    title: cluster.leader && cause?.code === "disk_full" ? "Not serving writes." : "Not serving.",
    text: cause ? `Node ${cause.id}: ${cause.message}.` : "There is no quorum. Check the voters.",
  };
}

/**
 * @param {Nodes} nodes
 * @param {State} view
 * @returns {Verdict}
 */
function serving(nodes, { cluster }) {
  const count = cluster.failures_tolerated;
  const failures = count ? plural(count, "failure") : "no failure";
  const tolerance = count === null ? "" : `The cluster tolerates ${failures}. `;
  if (nodes.alarmCodes().includes("out_of_memory")) {
    const text = `${tolerance}The data exceeds maxmemory; delete keys, or raise the limit.`;
    return { tone: "error", title: "Serving only reads and deletes.", text };
  }
  const voters = cluster.members.filter((member) => member.voter).length;
  const isReduced = count !== null && count < Math.floor((voters - 1) / 2);
  const step =
    nodes.troubles()[0] ||
    (isReduced && "A voter is behind or not fully connected; if this lasts, check the network.") ||
    gauges(nodes).find((gauge) => gauge.advice)?.advice;
  if (step) return { tone: "warn", title: "Serving.", text: tolerance + step };
  const grow = `To tolerate one, add ${plural(3 - voters, "voter")} with raftkv serve --join.`;
  const text = tolerance + (voters < 3 ? grow : "No action is needed.");
  return { tone: "good", title: "Serving.", text };
}
