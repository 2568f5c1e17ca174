// The playground's live diagram: fetches the recording, and draws it at the chosen speed.

import { ApiError, callJson } from "../api.js";
import { Diagram, allLinks, messageItem, reducedMotion } from "./diagram.js";
import { button, describe, html, patch } from "../dom.js";
import { condition } from "../nodes.js";
import { Replay } from "./replay.js";

/** @import { Message, Shape } from "./diagram.js" */
/** @import { Node, Nodes } from "../nodes.js" */
/** @import { Chunk } from "./replay.js" */

const POLL_INTERVAL_MS = 200;
/** Nodes and text are drawn less often than messages, which are cheap to move. */
const REDRAW_MS = 50;
const REDUCED_REDRAW_MS = 500;
const SPEEDS = [
  { name: "Real time", rate: 1, flightMs: 400 },
  { name: "Slow", rate: 1 / 8, flightMs: 800 },
  { name: "Very slow", rate: 1 / 25, flightMs: 2000 },
  { name: "Still", rate: 0, flightMs: Infinity },
];

/** Fires "change" after every poll. */
export class Traffic extends EventTarget {
  /** @type {string[][]} The links that are cut now. The diagram may show an earlier moment. */
  cut = [];
  messages = html("ol", { class: "messages", tabindex: 0, "aria-label": "Latest messages" });
  #nodes;
  #diagram;
  #replay = new Replay();
  #note = html("p", { class: "muted diagram-note" });
  /** @type {number | null} The number of the next record; null while none are fetched. */
  #next = null;
  /** The recording's clock minus the page's. */
  #offsetUs = 0;
  #problem = "";
  /** @type {Map<string, number>} When each node was first listed as stopped. */
  #stoppedSince = new Map();
  /** @type {Message[]} */
  #listed = [];

  /**
   * @param {Nodes} nodes
   * @param {(ends: string[]) => void} clickLink
   * @param {AbortSignal} ended
   */
  constructor(nodes, clickLink, ended) {
    super();
    this.#nodes = nodes;
    this.#diagram = new Diagram(clickLink);
    const frame = { class: "card", "aria-label": "Live cluster" };
    this.element = html("section", frame, this.#toolbar(), this.#diagram.element, this.#note);
    void this.#keepPolling(ended);
    void this.#keepDrawing(ended);
  }

  /**
   * Lets slow motion continue from the present, so that it shows the user's next action.
   * @returns {void}
   */
  catchUp() {
    if (this.#replay.speed.rate < 1) this.#replay.skipTo(1000 * performance.now() + this.#offsetUs);
  }

  /** @returns {HTMLElement} */
  #toolbar() {
    const speed = html("select", {}, ...SPEEDS.map(({ name }) => html("option", {}, name)));
    const heartbeats = html("input", { type: "checkbox", checked: !reducedMotion.matches });
    const skip = button("Skip to now", () => this.catchUp());
    const apply = () => {
      const chosen = SPEEDS[speed.selectedIndex];
      // Real time overlaps requests with their responses, which slow motion must not inherit.
      if (this.#replay.speed.rate === 1 && chosen.rate > 0) this.#replay.flights = [];
      this.#replay.speed = chosen;
      this.#replay.showsHeartbeats = heartbeats.checked;
      skip.ariaDisabled = String(chosen.rate === 1);
      this.#diagram.element.classList.toggle("fast", chosen.rate === 1);
    };
    const toolbar = html(
      "div",
      { class: "row diagram-bar" },
      html("h2", {}, "Live cluster"),
      html("label", { class: "inline" }, heartbeats, "Heartbeats"),
      html("label", { class: "inline" }, "Speed", speed),
      skip,
    );
    toolbar.addEventListener("change", apply);
    apply();
    return toolbar;
  }

  /**
   * @param {AbortSignal} ended
   * @returns {Promise<void>}
   */
  async #keepPolling(ended) {
    // By then the view is in the document, if it is the chosen one.
    await Promise.resolve();
    while (!ended.aborted) {
      try {
        if (this.element.isConnected && !document.hidden) await this.#poll();
        else this.#next = null;
      } catch (error) {
        [this.#next, this.#problem] = [null, describe(error)];
        if (error instanceof ApiError && error.code === "forbidden") return;
      }
      await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
    }
  }

  /** @returns {Promise<void>} */
  async #poll() {
    const query = this.#next === null ? "" : `?from=${this.#next}`;
    /** @type {Chunk} */
    const chunk = await callJson(`/ui/api/recording${query}`);
    this.#findUnrecorded(chunk.faults.stopped);
    if (chunk.next - chunk.records.length === this.#next) this.#replay.add(chunk);
    else this.#replay.restart(chunk);
    this.#offsetUs = chunk.time_us - 1000 * performance.now();
    [this.#next, this.#problem, this.cut] = [chunk.next, "", chunk.faults.cut];
    this.dispatchEvent(new Event("change"));
  }

  /**
   * A node that keeps answering after its process has exited was restarted by hand.
   * @param {string[]} stopped
   * @returns {void}
   */
  #findUnrecorded(stopped) {
    const since = (/** @type {string} */ id) => this.#stoppedSince.get(id) ?? performance.now();
    this.#stoppedSince = new Map(stopped.map((id) => [id, since(id)]));
    const answering = this.#nodes.live().filter(({ id, time }) => time > since(id));
    this.#replay.unrecorded = answering.map(({ id }) => id);
  }

  /**
   * @param {AbortSignal} ended
   * @returns {Promise<void>}
   */
  async #keepDrawing(ended) {
    let [before, drawn] = [performance.now(), -Infinity];
    while (!ended.aborted) {
      const now = await new Promise(requestAnimationFrame);
      if (this.element.isConnected) {
        this.#replay.advance(Math.max(0, now - before));
        if (now - drawn >= (reducedMotion.matches ? REDUCED_REDRAW_MS : REDRAW_MS)) {
          drawn = now;
          this.#drawState();
        }
        this.#diagram.drawMessages(this.#replay.flights);
      } else {
        await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
      }
      before = now;
    }
  }

  /** @returns {void} */
  #drawState() {
    const shapes = this.#nodes.all().map((node) => this.#shape(node));
    const cut = allLinks(shapes.map(({ id }) => id)).filter((ends) => this.#replay.isCut(ends));
    this.#diagram.drawCluster(shapes, cut);
    patch(this.#note, this.#explain());
    const { history } = this.#replay;
    const added = history.filter((message) => !this.#listed.includes(message));
    this.messages.prepend(...added.map(messageItem));
    while (this.messages.children.length > history.length) this.messages.lastChild?.remove();
    this.#listed = history;
  }

  /**
   * Returns a node as it was recorded, or else as it answered its last poll.
   * @param {Node} node
   * @returns {Shape}
   */
  #shape(node) {
    const [{ id }, replay] = [node, this.#replay];
    const isRecorded = this.#next !== null;
    if (isRecorded && replay.isStopped(id)) return { id, role: "stopped", detail: "" };
    const state = isRecorded && replay.state(id);
    if (!state) return { id, role: condition(node), term: node.state?.cluster.term, detail: "" };
    const role = replay.faults.paused.includes(id) ? "paused" : state.role;
    return { ...state, role, detail: `log ${state.last}, commit ${state.commit}` };
  }

  /** @returns {string} */
  #explain() {
    if (this.#problem) return `Messages and timers are not shown: ${this.#problem}`;
    if (this.#nodes.all().length === 1) {
      return "One node is its own majority, and sends no messages. Try raftkv dev --nodes 3.";
    }
    const { rate } = this.#replay.speed;
    const sample = this.#replay.isSampled() ? " Under this load, only a sample is recorded." : "";
    if (rate === 1) {
      return `The nodes' own timers and messages. Each trip is stretched to be visible.${sample}`;
    }
    const lag = `A replay, ${this.#replay.lagSeconds().toFixed(0)} s behind`;
    const pace = `: timers run ${1 / rate}× slower and wait for messages; idle time is skipped`;
    return `${lag}${rate > 0 ? pace : ""}. The nodes and their logs run at full speed.${sample}`;
  }
}
