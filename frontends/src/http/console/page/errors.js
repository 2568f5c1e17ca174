// Turns the errors of the nodes into sentences that name the next step.

import { explainRedirect } from "./shards.js";

export const CHECK = "If this was a write, it may have been applied; check before you repeat it.";
const BUSY = "The cluster is too busy, so nothing was done. Try again in a moment.";

/** @type {Record<string, string>} By the error codes of the HTTP API. */
const SENTENCES = {
  no_leader:
    "The cluster has no leader, so nothing was done. Try again in a moment; if this lasts, the " +
    "Cluster view names the next step.",
  loading: "The node is still loading its data. Wait, or open the console of another node.",
  stopping: "The node is shutting down. Open the console of another node.",
  stalled: "The node did not answer in time. Check its CPU and swap.",
  busy: BUSY,
  overloaded: BUSY,
  no_space: "The disk is full, so nothing was written. Free space; writes then resume.",
  out_of_memory: "The data has reached its memory limit. Delete keys, or raise maxmemory.",
  unknown_outcome: `No reply arrived, so the outcome is unknown. ${CHECK}`,
  wrong_type: "The key has another type now. Reload it.",
};

/** @type {Array<[RegExp, string]>} The error replies that describe the cluster, not the command. */
const CLUSTER_REPLIES = [
  [/^CLUSTERDOWN The node is shutting/, "stopping"],
  [/^(CLUSTERDOWN|MOVED) /, "no_leader"],
  [/^LOADING /, "loading"],
  [/^TRYAGAIN /, "busy"],
  [/^MISCONF No space/, "no_space"],
  [/^(EXECABORT .*)?OOM command not allowed.*'maxmemory'/, "out_of_memory"],
  [/^TIMEOUT /, "unknown_outcome"],
];

/** @type {Array<[RegExp, string]>} */
const NETWORK_ERRORS = [
  [/connection refused/i, "it refuses connections; check the network, and that it runs"],
  [/dns error|failed to lookup/i, "its name does not resolve; check its address"],
  [/certificate|fatal alert/i, "the TLS handshake failed; check both nodes' certificates"],
  [/timed out|timeout|deadline/i, "it does not answer; check its load and the network"],
  [
    /\bh2\b|http2|transport error|connect(ion)? (error|closed|reset)|broken pipe|was canceled/i,
    "the connection was lost; check that it runs, and the network",
  ],
];

export class ApiError extends Error {
  /**
   * @param {string} code
   * @param {string} message used unless the code has a sentence of its own
   */
  constructor(code, message = "") {
    const remedy = code === "forbidden" ? " Log in as another user, or ask for access." : "";
    super(SENTENCES[code] ?? sentence(message) + remedy);
    this.code = code;
  }
}

/**
 * @param {unknown} error
 * @param {string} code
 * @returns {boolean}
 */
export function hasCode(error, code) {
  return error instanceof ApiError && error.code === code;
}

/**
 * @param {string} text
 * @returns {string}
 */
export function sentence(text) {
  return text.charAt(0).toUpperCase() + text.slice(1) + (/[.?…]$/.test(text) ? "" : ".");
}

/**
 * @param {string} reply an error reply
 * @returns {ApiError | undefined} undefined if the command itself is at fault
 */
export function clusterError(reply) {
  const redirect = explainRedirect(reply);
  if (redirect) return new ApiError("wrong_shard", redirect);
  const found = CLUSTER_REPLIES.find(([pattern]) => pattern.test(reply));
  return found && new ApiError(found[1]);
}

/**
 * @param {string} reply an error reply
 * @returns {ApiError}
 */
export function replyError(reply) {
  const code = { NOPERM: "forbidden", WRONGTYPE: "wrong_type" }[reply.split(" ")[0]] ?? "reply";
  const message = reply.replace(/^(ERR|NOPERM|BUSY|OOM) | script: \w+, on @user_script.*/g, "");
  return clusterError(reply) ?? new ApiError(code, message);
}

/**
 * @param {string} error why a node could not reach a peer, as it has logged it
 * @returns {string}
 */
export function explainPeerError(error) {
  return NETWORK_ERRORS.find(([pattern]) => pattern.test(error))?.[1] ?? error;
}
