// The Activity view: the busiest clients, commands and keys, the use of memory, and the slow log.

import { callSlowJson } from "./api.js";
import { encode, formatSize, previewName } from "./bytes.js";
import { card, describe, html, patch, plural, table } from "./dom.js";

/** @import { Child } from "./dom.js" */
/**
 * The answer of `GET /cluster/activity`, whose entries /openapi.json describes.
 * @typedef {object} Activity
 * @property {any[]} nodes
 * @property {any[]} clients
 * @property {any[]} hosts
 * @property {any[]} commands
 * @property {any[]} read_keys
 * @property {any[]} written_keys
 * @property {Memory | null} memory
 * @property {any[]} slow_log
 * @property {string[]} hidden
 */
/**
 * @typedef {object} Memory
 * @property {boolean} is_estimate
 * @property {number} sampled_keys
 * @property {any[]} databases
 * @property {any[]} prefixes
 * @property {any[]} largest_keys
 */
/**
 * @typedef {object} Section
 * @property {string} title
 * @property {string} field its name in `hidden`
 * @property {string[]} headings
 * @property {(activity: Activity) => Child[][] | undefined} rows undefined if they are unknown
 * @property {boolean} [isWide]
 */

/** The least time between two requests. Each takes as long as the nodes watch their clients. */
const POLL_INTERVAL_MS = 1000;
const NAME_BYTES_MAX = 80;
const amount = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** @type {(value: number) => string} */
const rate = (value) => amount.format(value);
/** @type {(seconds: number) => string} */
const duration = (seconds) => (seconds < 1 ? `${rate(seconds * 1e3)} ms` : `${rate(seconds)} s`);
/** @type {(text: string) => string} */
const label = (text) => (text ? previewName(encode(text), NAME_BYTES_MAX) : "–");
/** @type {(memory: Memory, text: string) => string} */
const estimate = (memory, text) => (memory.is_estimate ? `~${text}` : text);

/** @type {Section[]} */
const SECTIONS = [
  {
    title: "Nodes",
    field: "nodes",
    headings: ["Node", "Commands/s", "Clients", "Role"],
    rows: ({ nodes }) =>
      nodes.map((it) => [
        it.shard === null ? it.id : `${it.id} (shard ${it.shard})`,
        ...(it.error === null
          ? [rate(it.commands_per_second), it.clients, it.is_leader && "leader"]
          : ["–", "–", "no answer"]),
      ]),
  },
  {
    title: "Databases",
    field: "memory",
    headings: ["Database", "Memory", "Keys"],
    rows: ({ memory }) =>
      memory?.databases.map((it) => [
        it.db,
        estimate(memory, formatSize(it.bytes)),
        it.keys.toLocaleString(),
      ]),
  },
  {
    title: "Busiest clients",
    field: "clients",
    isWide: true,
    headings: ["Name", "Address", "Commands/s", "Time/s", "User", "Library", "Last", "Node", "ID"],
    rows: ({ clients }) =>
      clients.map((it) => [
        ...[it.name, it.address].map(label),
        rate(it.commands_per_second),
        duration(it.seconds_per_second),
        ...[it.user, it.library, it.last_command, it.node].map(label),
        it.id,
      ]),
  },
  {
    title: "Busiest hosts",
    field: "hosts",
    headings: ["Address", "Name", "Commands/s", "Connections"],
    rows: ({ hosts }) =>
      hosts.map((it) => [
        ...[it.address, it.name].map(label),
        rate(it.commands_per_second),
        it.connections,
      ]),
  },
  {
    title: "Commands",
    field: "commands",
    headings: ["Command", "Calls/s", "Time/s"],
    rows: ({ commands }) =>
      commands.map((it) => [
        label(it.name),
        rate(it.calls_per_second),
        duration(it.seconds_per_second),
      ]),
  },
  {
    title: "Most read keys",
    field: "read_keys",
    headings: ["Key", "Reads/s", "Database"],
    rows: (activity) => activity.read_keys.map(keyRow),
  },
  {
    title: "Most written keys",
    field: "written_keys",
    headings: ["Key", "Writes/s", "Database"],
    rows: (activity) => activity.written_keys.map(keyRow),
  },
  {
    title: "Largest prefixes",
    field: "memory",
    headings: ["Prefix", "Memory", "Keys", "Database"],
    rows: ({ memory }) =>
      memory?.prefixes.map((it) => [
        it.prefix ? keyName(it.prefix, it.prefix_base64, false) : "(other)",
        estimate(memory, formatSize(it.bytes)),
        estimate(memory, it.keys.toLocaleString()),
        it.db,
      ]),
  },
  {
    title: "Largest keys",
    field: "memory",
    headings: ["Key", "Memory", "Database", "Type", "Length"],
    rows: ({ memory }) =>
      memory?.largest_keys.map((it) => [
        keyName(it.key, it.key_base64, it.is_truncated),
        formatSize(it.bytes),
        it.db,
        it.type,
        it.elements.toLocaleString(),
      ]),
  },
  {
    title: "Slow log",
    field: "slow_log",
    isWide: true,
    headings: ["Command", "Duration", "Time", "Client", "Address", "Node"],
    rows: (activity) =>
      activity.slow_log.map((it) => [
        html("code", {}, label(it.command.join(" "))),
        duration(it.duration_us / 1e6),
        new Date(it.time_ms).toLocaleString(),
        ...[it.name, it.address, it.node].map(label),
      ]),
  },
];

/**
 * @param {string} text
 * @param {string | undefined} base64 the name, if it is not UTF-8
 * @param {boolean | undefined} isCut
 * @returns {HTMLElement}
 */
function keyName(text, base64, isCut) {
  const bytes = base64 ? Uint8Array.from(atob(base64), (it) => it.charCodeAt(0)) : encode(text);
  const shown = previewName(bytes.subarray(0, NAME_BYTES_MAX), NAME_BYTES_MAX);
  return html("code", {}, shown, (isCut || bytes.length > NAME_BYTES_MAX) && "…");
}

/**
 * @param {any} entry
 * @returns {Child[]}
 */
function keyRow({ key, key_base64, is_truncated, per_second, db }) {
  return [keyName(key, key_base64, is_truncated), rate(per_second), db];
}

/**
 * @param {Section} section
 * @param {Activity} activity
 * @returns {HTMLElement}
 */
function sectionCard({ title, field, headings, rows, isWide }, activity) {
  const found = rows(activity);
  const content = found?.length
    ? html("div", { class: "scroll", tabindex: 0 }, table(headings, found))
    : undefined;
  let note = !content && (found ? "None." : "Unknown.");
  if (activity.hidden.includes(field)) {
    note = `Hidden${content ? " in part" : ""}, because your user lacks a permission.`;
  }
  const element = card(title, content, note && html("p", { class: "muted" }, note));
  element.classList.toggle("wide", isWide === true);
  return element;
}

/**
 * @param {Activity} activity
 * @returns {Child[]}
 */
function notes({ nodes, memory, hidden }) {
  const isUnconfirmed = hidden.length > 0 && !nodes.some((node) => node.is_leader);
  const silent = nodes.filter((node) => node.error !== null);
  const sample = memory?.is_estimate && plural(memory.sampled_keys, "key");
  return [
    ...silent.map(({ id, error }) =>
      html("p", { class: "notice warn" }, `Node ${id} does not answer, and is left out: ${error}`),
    ),
    isUnconfirmed &&
      html("p", {}, "Without a leader, the nodes may be unable to confirm permissions."),
    sample && html("p", {}, `~ marks an estimate from ${sample}. A large key may be missing.`),
  ];
}

/** Asks only while it is visible, because each request makes all nodes watch their clients. */
export class ActivityView {
  #frozen = html("input", { type: "checkbox" });
  #failure = html("div", { role: "alert" });
  #notes = html("div", { role: "status" }, "Watching the requests for a second…");
  #sections = html("div", { class: "columns" });
  #isPolling = false;
  #ended;
  element = html(
    "div",
    { class: "stack" },
    html("label", { class: "inline" }, this.#frozen, "Freeze"),
    this.#failure,
    this.#notes,
    this.#sections,
  );

  /** @param {AbortSignal} ended */
  constructor(ended) {
    this.#ended = ended;
    this.#frozen.addEventListener("change", () => this.refresh());
    document.addEventListener("visibilitychange", () => this.refresh(), { signal: ended });
  }

  /** @returns {void} */
  refresh() {
    if (!this.#isPolling) void this.#poll();
  }

  /** @returns {boolean} */
  #isWanted() {
    const isVisible = this.element.isConnected && !document.hidden;
    return isVisible && !this.#frozen.checked && !this.#ended.aborted;
  }

  /** @returns {Promise<void>} */
  async #poll() {
    this.#isPolling = true;
    while (this.#isWanted()) {
      const due = new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
      try {
        /** @type {Activity} */
        const activity = await callSlowJson("/ui/api/activity");
        if (this.#isWanted()) this.#show(activity);
      } catch (error) {
        const text = `The figures are not current. ${describe(error)}`;
        patch(this.#failure, html("p", { class: "notice" }, text));
      }
      await due;
    }
    this.#isPolling = false;
  }

  /**
   * @param {Activity} activity
   * @returns {void}
   */
  #show(activity) {
    patch(this.#failure);
    patch(this.#notes, ...notes(activity));
    patch(this.#sections, ...SECTIONS.map((section) => sectionCard(section, activity)));
  }
}
