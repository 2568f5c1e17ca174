// Polls every member for its own view of the cluster, and keeps the answers and their verdict.

import { callJson, callVerdict } from "./api.js";
import { describe } from "./dom.js";
import { ApiError } from "./errors.js";

/**
 * These mirror `NodeState` in frontends/src/services/console.rs.
 * @typedef {{code: string, message: string}} Problem
 * @typedef {{id: string, role: string, voter: boolean, health: string, lag: number | null,
 *   ready: boolean | null, not_ready: Problem | null, alarms: Problem[], version: string | null,
 *   resp: string, http: string, site?: string, standby?: boolean, lag_seconds?: number}} Member
 * @typedef {{index: number, term: number, command: string, key?: string, more: boolean,
 *   bytes: number}} Entry
 * @typedef {{time_us: number, level: string, fields: Record<string, string>}} LogLine
 * @typedef {{address: string, host: string | null, version: string,
 *   clients: number | null}} ProxyStatus
 * @typedef {{bounds_ns: number[], counts: number[]}} Histogram
 * @typedef {{node_memory_bytes: number, disk_available_bytes: number | null,
 *   disk_total_bytes: number | null, backup_age_s: number | null, archive_lag_ms: number | null,
 *   certificate_left_s: number | null, evicted_keys?: number}} Resources
 * @typedef {{cluster: {reported_by: string, leader: string | null, term: number,
 *   commit_index: number, quorum: boolean | null, failures_tolerated: number | null,
 *   members: Member[]}, role: string, vote: string | null, applied_index: number,
 *   last_index: number, snapshot_index: number, log: Entry[], keys: number, used_memory: number,
 *   maxmemory: number, alarms: string[], events: LogLine[], isolated: boolean,
 *   active_peers: string[], commands: number, write_latency: Histogram,
 *   used_memory_cache?: number, cache_keys?: number, cache_prefixes?: string,
 *   cache_databases?: string, read_latency: Histogram, resources?: Resources | null,
 *   proxies?: ProxyStatus[], proxy_count?: number}} State
 */
/**
 * @typedef {object} Node
 * @property {string} id
 * @property {State | null} state its last answer
 * @property {number} time when that arrived, in milliseconds
 * @property {Problem | null} problem why the last poll failed
 * @typedef {{id: string, http: string}} Address
 */

/**
 * This mirrors `Verdict` in frontends/src/cluster/verdict/mod.rs.
 * @typedef {{cluster: State["cluster"], tone: "good" | "warn" | "error", title: string,
 *   advice: string, troubles: string[]}} Judgement
 */

const POLL_INTERVAL_MS = 400;
/** The answers that arrive within this time share one request for a verdict. */
const VERDICT_DELAY_MS = 50;
/** A verdict outlasts failed requests for this long, as the playground changes nodes. */
const VERDICT_AGE_MAX_MS = 1000;

/** Fires "change" after every poll. */
export class Nodes extends EventTarget {
  /** @type {Map<string, Node>} */
  #nodes = new Map();
  #fixedIds;
  #addresses;
  #isStopped = false;
  #isVerdictDue = false;
  #judgedAt = 0;
  /** @type {Judgement | null} */
  judgement = null;
  /** Why the last request for a verdict failed. */
  verdictProblem = "";

  /**
   * @param {string[]} ids the nodes that are polled even if no member lists them
   * @param {Address[]} addresses the members at the time of the login
   */
  constructor(ids, addresses) {
    super();
    this.#addresses = addresses;
    this.#fixedIds = ids;
    this.#followMembers();
  }

  /** @returns {void} */
  stop() {
    this.#isStopped = true;
  }

  /** @returns {Node[]} ordered by id */
  all() {
    return [...this.#nodes.values()].sort((one, other) => (one.id < other.id ? -1 : 1));
  }

  /** @returns {Array<Node & {state: State}>} the nodes that answered their last poll */
  live() {
    return this.all().flatMap(({ state, ...node }) =>
      state && !node.problem ? [{ ...node, state }] : [],
    );
  }

  /** @returns {State | undefined} a view of the newest term, preferably the leader's */
  bestView() {
    const rank = (/** @type {State} */ state) =>
      3 * state.cluster.term + (state.role === "leader" ? 2 : state.cluster.leader ? 1 : 0);
    const states = this.live().map((node) => node.state);
    return states.sort((one, other) => rank(other) - rank(one))[0];
  }

  /** @returns {string[]} a sentence for each member that cannot serve, and then for each alarm */
  troubles() {
    return this.judgement?.troubles ?? [];
  }

  /** @returns {string[]} the codes of all members' alarms */
  alarmCodes() {
    const members = this.judgement?.cluster.members ?? [];
    return members.flatMap((member) => member.alarms.map(({ code }) => code));
  }

  /** @returns {string} why no node has answered */
  problem() {
    return this.#nodes.get(this.#fixedIds[0])?.problem?.message ?? "Connecting…";
  }

  /** @returns {boolean} whether the playground has stopped or paused every node */
  areAllDown() {
    return this.all().every((node) => ["stopped", "paused"].includes(condition(node)));
  }

  /** @returns {Address[]} the last known members that the page reaches only through its own node */
  others() {
    return this.#addresses.filter(({ id }) => !this.#fixedIds.includes(id));
  }

  /** @returns {void} */
  #followMembers() {
    const listed = this.bestView()?.cluster.members;
    const members = listed?.map((member) => member.id);
    // The addresses of the login are preferred, because they have no wildcards.
    const known = (/** @type {Address} */ { id }) =>
      this.#addresses.find((it) => it.id === id && it.http);
    if (listed) this.#addresses = listed.map((member) => known(member) ?? member);
    const ids = new Set([...this.#fixedIds, ...(members ?? this.#nodes.keys())]);
    for (const id of this.#nodes.keys()) if (!ids.has(id)) this.#nodes.delete(id);
    for (const id of ids) {
      if (this.#nodes.has(id)) continue;
      const node = { id, state: null, time: 0, problem: null };
      this.#nodes.set(id, node);
      void this.#keepPolling(node);
    }
  }

  /**
   * @param {Node} node
   * @returns {Promise<void>}
   */
  async #keepPolling(node) {
    // Each refused request would add an entry to the ACL log.
    const isWanted = () => this.#nodes.get(node.id) === node && node.problem?.code !== "forbidden";
    while (!this.#isStopped && isWanted()) {
      if (!document.hidden || !node.state) await this.poll(node);
      // Aligned polls sample all nodes at nearly the same moment.
      const wait = POLL_INTERVAL_MS - (performance.now() % POLL_INTERVAL_MS);
      await new Promise((resolve) => setTimeout(resolve, wait + 2));
    }
  }

  /**
   * @param {Node} node
   * @returns {Promise<void>}
   */
  async poll(node) {
    try {
      node.state = await callJson(`/ui/api/node?id=${node.id}`);
      node.time = performance.now();
      node.problem = null;
    } catch (error) {
      node.problem = {
        code: error instanceof ApiError ? error.code : "",
        message: describe(error),
      };
    }
    this.#followMembers();
    if (!this.#isVerdictDue) setTimeout(() => this.#judge(), VERDICT_DELAY_MS);
    this.#isVerdictDue = true;
    this.dispatchEvent(new Event("change"));
  }

  /** @returns {Promise<void>} */
  async #judge() {
    this.#isVerdictDue = false;
    if (this.#isStopped) return;
    const [views, began] = [this.live().map((node) => node.state.cluster), performance.now()];
    try {
      const judgement = views.length > 0 ? await callVerdict(views) : null;
      if (began < this.#judgedAt) return;
      [this.judgement, this.verdictProblem, this.#judgedAt] = [judgement, "", began];
    } catch (error) {
      if (began < this.#judgedAt + VERDICT_AGE_MAX_MS) return;
      [this.judgement, this.verdictProblem] = [null, describe(error)];
    }
    this.dispatchEvent(new Event("change"));
  }
}

/**
 * Returns a node's role, or the reason why it does not answer. Other failures, such as a missing
 * permission or the loss of the console's own node, say nothing about it.
 * @param {Node} node
 * @returns {string}
 */
export function condition({ state, problem }) {
  if (!problem) return state?.role.replace("_", "-") ?? "connecting";
  const known = ["stopped", "paused", "starting", "loading", "stopping", "unreachable"];
  return known.includes(problem.code) ? problem.code : "unknown";
}

/**
 * Returns whether a node knows the size of its data. After a restart, it applies its log only once
 * it has found a leader.
 * @param {State} state
 * @returns {boolean}
 */
export function knowsData({ cluster, applied_index, snapshot_index }) {
  return cluster.leader !== null || applied_index > snapshot_index;
}
