// Plays the scenes of a trace that was recorded from the real Raft core. The Course view uses it,
// and so does the page that `cargo lab check` writes.

import { Diagram, family, messageItem, reducedMotion } from "./diagram.js";
import { button, card, html, patch, table } from "../dom.js";
import { termClass } from "../raft.js";

/** @import { Message } from "./diagram.js" */
/** @import { Violation } from "./lesson.js" */
/**
 * @typedef {{role: string, term: number, vote?: string | null, commit: number, snapshot: number,
 *   log: string[], timer?: number[] | null, unsynced: boolean, offending?: number[],
 *   peers?: Record<string, number[]> | null}} State only the lab has the indexes of offending
 *   entries, and a leader's nextIndex and matchIndex for its peers
 * @typedef {{messages?: Array<[string, string, number, string, boolean]>, cut?: string[][],
 *   nodes?: Record<string, Partial<State>>}} Changes
 * @typedef {{scenes: Array<[string, Changes[], ...Violation[]]>}} Trace
 * @typedef {{messages: Message[], cut: string[][], nodes: Record<string, State>}} Frame the
 *   messages that travel together, and the state after they have arrived
 * @typedef {{sentence: string, frames: Frame[], end: Frame, violations: Violation[]}} Scene
 * @typedef {"jump" | "animate" | "play"} Mode "play" continues to the last scene
 * @typedef {(scene: number, mode: Mode) => void} Go asks the owner to show a scene. Back and Next
 *   also ask for the scene before the first, and for the one after the last.
 */

const NOTATION =
  "Routine messages are left out. n1@2 is the sender and its term. " +
  "5@2 is entry 5, created in term 2.";
const FLIGHT_MS = 1100;
/** How long a scene's end stays before the next scene plays. */
const READING_MS = 2500;

/**
 * @param {Trace} trace
 * @returns {{scenes: Scene[]}} the trace with the whole state in each frame
 */
export function expand(trace) {
  /** @type {Frame} */
  let frame = { messages: [], cut: [], nodes: {} };
  const apply = (/** @type {Changes} */ { messages = [], cut = frame.cut, nodes = {} }) => {
    const changed = Object.entries(nodes).map(([id, it]) => [id, { ...frame.nodes[id], ...it }]);
    frame = {
      messages: messages.map(([from, to, term, text, isLost]) => ({
        from,
        to,
        term,
        text,
        isLost,
      })),
      cut,
      nodes: { ...frame.nodes, ...Object.fromEntries(changed) },
    };
    return frame;
  };
  const scenes = trace.scenes.map(([sentence, changes, ...violations]) => {
    const frames = changes.map(apply);
    return { sentence, frames, end: frame, violations };
  });
  return { ...trace, scenes };
}

/** @type {(scene: Scene) => Message[]} */
const messagesOf = ({ frames }) => frames.flatMap(({ messages }) => messages);

export class Player {
  #go;
  /** @type {Scene[]} */
  #scenes = [];
  #scene = 0;
  #isPlaying = false;
  /** Counts the scenes that were shown. An animation ends when its scene is replaced. */
  #shown = 0;
  #diagram = new Diagram();
  #slider = html("input", { type: "range", min: 1, "aria-label": "Scene" });
  #count = html("span", { class: "muted scene-count" });
  #logs = html("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": "Entries" });
  #messages = html("ol", { class: "messages", tabindex: 0, "aria-label": "This scene's messages" });
  #back = button("Back", () => this.#move(-1), { "aria-keyshortcuts": "ArrowLeft" });
  #next = button("Next", () => this.#move(1), {
    class: "primary",
    "aria-keyshortcuts": "ArrowRight",
  });
  #play = button("Play", () => this.#togglePlay());
  controls = [this.#back, this.#next, this.#play, this.#slider, this.#count];
  sentence = html("p", { class: "scene-sentence", "aria-live": "polite" });
  /** The diagram, the logs and the messages. */
  stage = html("div", { class: "columns stage" });

  /**
   * @param {string} source says whose code the trace shows
   * @param {Go} go
   * @param {AbortSignal} [ended]
   */
  constructor(source, go, ended) {
    this.#go = go;
    this.#slider.addEventListener("input", () => go(this.#slider.valueAsNumber - 1, "jump"));
    addEventListener("keydown", (event) => this.#handleKey(event), { signal: ended });
    const muted = (/** @type {string} */ text) => html("p", { class: "muted" }, text);
    const legend =
      "Each entry shows its term. It is dashed until the node knows that it is committed.";
    this.stage.append(
      card("Scenario", this.#diagram.element, muted(`${source} Use ← and → to move.`)),
      html(
        "div",
        { class: "stack" },
        card("Logs", this.#logs, muted(legend)),
        card("Messages", this.#messages, muted(NOTATION)),
      ),
    );
  }

  /**
   * @param {KeyboardEvent} event
   * @returns {void}
   */
  #handleKey({ key, target, altKey, ctrlKey, metaKey, shiftKey }) {
    const usesArrows = target instanceof Element && target.matches("[type=range], select, .scroll");
    if (!this.#next.isConnected || usesArrows || altKey || ctrlKey || metaKey || shiftKey) return;
    if (key === "ArrowLeft") this.#move(-1);
    if (key === "ArrowRight") this.#move(1);
  }

  /**
   * @param {1 | -1} direction
   * @returns {void}
   */
  #move(direction) {
    this.#go(this.#scene + direction, direction > 0 ? "animate" : "jump");
  }

  /** @returns {void} */
  #togglePlay() {
    if (this.#isPlaying) this.#go(this.#scene, "jump");
    else this.#go((this.#scene + 1) % this.#scenes.length, "play");
  }

  /**
   * @param {Scene[]} scenes
   * @param {number} scene
   * @param {Mode} mode
   * @param {{hasEarlier?: boolean, hasLater?: boolean}} neighbours whether other traces adjoin
   * @returns {void}
   */
  show(scenes, scene, mode, { hasEarlier, hasLater } = {}) {
    const isLast = scene === scenes.length - 1;
    [this.#scenes, this.#scene, this.#isPlaying] = [scenes, scene, mode === "play" && !isLast];
    this.#slider.max = String(scenes.length);
    this.#slider.valueAsNumber = scene + 1;
    this.#back.ariaDisabled = String(!hasEarlier && scene === 0);
    this.#next.ariaDisabled = String(!hasLater && isLast);
    patch(this.#play, this.#isPlaying ? "Pause" : "Play");
    patch(this.#count, `${scene + 1} of ${scenes.length}`);
    patch(this.sentence, scenes[scene].sentence);
    patch(this.#messages, ...messagesOf(scenes[scene]).map(messageItem));
    const families = scenes.flatMap(messagesOf).map(family);
    this.#diagram.showLegend((name) => families.includes(name));
    void this.#perform(mode !== "jump" && scene > 0 && !reducedMotion.matches);
  }

  /**
   * Draws the scene. At its end, its last messages stay on their links.
   * @param {boolean} isAnimated
   * @returns {Promise<void>}
   */
  async #perform(isAnimated) {
    const shown = ++this.#shown;
    const isCurrent = () => shown === this.#shown && this.stage.isConnected;
    const scenes = this.#scenes;
    const { frames, end } = scenes[this.#scene];
    /** @type {(messages: Message[], progress: number) => void} */
    const fly = (messages, progress) =>
      this.#diagram.drawMessages(messages.map((message) => ({ message, progress })));
    if (isAnimated) this.#draw(scenes[this.#scene - 1].end);
    for (const frame of isAnimated ? frames : []) {
      const start = performance.now();
      while (frame.messages.length > 0 && performance.now() < start + FLIGHT_MS) {
        fly(frame.messages, (performance.now() - start) / FLIGHT_MS);
        await new Promise(requestAnimationFrame);
        if (!isCurrent()) return;
      }
      this.#draw(frame);
    }
    this.#draw(end);
    const last = frames.findLast(({ messages }) => messages.length > 0) ?? end;
    // Beside its own RequestVotes, a winner would seem to lead before any node has voted.
    const isOutdated = last.messages.some(
      ({ from }) => last.nodes[from].role !== end.nodes[from].role,
    );
    fly(isOutdated ? [] : last.messages, 0.5);
    if (!this.#isPlaying) return;
    await new Promise((resolve) => setTimeout(resolve, READING_MS));
    if (isCurrent()) this.#go(this.#scene + 1, "play");
  }

  /**
   * @param {Frame} frame
   * @returns {void}
   */
  #draw({ nodes, cut }) {
    const shapes = Object.entries(nodes).map(([id, state]) => {
      const facts = [state.vote && `voted for ${state.vote}`, state.unsynced && "unsynced"];
      return { ...state, id, detail: facts.filter(Boolean).join(", ") };
    });
    this.#diagram.drawCluster(shapes, cut);
    const states = this.#scenes.flatMap(({ end }) => Object.values(end.nodes));
    const length = Math.max(...states.map(({ snapshot, log }) => snapshot + log.length));
    patch(this.#logs, logGrid(nodes, length), ...Object.entries(nodes).map(peerTable));
  }
}

/**
 * Draws the logs as the paper does, with one row for each node.
 * @param {Record<string, State>} nodes
 * @param {number} length the number of columns
 * @returns {HTMLElement}
 */
function logGrid(nodes, length) {
  const indexes = Array.from({ length }, (_, at) => html("th", { scope: "col" }, at + 1));
  const rows = Object.entries(nodes).map(([id, { role, snapshot, log, commit, offending = [] }]) =>
    html(
      "tr",
      { class: role === "stopped" && "outdated" },
      html("th", { scope: "row" }, id),
      snapshot > 0 &&
        html("td", { colspan: snapshot }, html("div", { class: "entry" }, "snapshot")),
      ...log.map((entry) => html("td", {}, entryBox(entry, commit, offending))),
    ),
  );
  const head = html("thead", {}, html("tr", {}, html("th", { scope: "col" }, "Index"), ...indexes));
  return html("table", { class: "log-grid" }, head, html("tbody", {}, ...rows));
}

/**
 * @param {[string, State]} node
 * @returns {HTMLElement | null} a leader's nextIndex and matchIndex, if the trace has them
 */
function peerTable([leader, { peers }]) {
  if (!peers) return null;
  const rows = Object.entries(peers).map(([id, indexes]) => [id, ...indexes]);
  const headings = [`Follower of ${leader}`, "nextIndex", "matchIndex"];
  return html("div", { class: "peer-indexes" }, table(headings, rows));
}

/**
 * @param {string} entry such as `3@1 x`
 * @param {number} commit
 * @param {number[]} offending
 * @returns {HTMLElement}
 */
function entryBox(entry, commit, offending) {
  const [index, term, content = ""] = entry.split(/[@ (]/);
  const kind = Number(index) > commit ? "uncommitted" : "committed";
  const name = entry.includes("outgoing(")
    ? "joint"
    : entry.includes("learners(")
      ? "learner"
      : content;
  const marks = offending.includes(Number(index)) ? [kind, "offending"] : [kind];
  const attributes = {
    class: `entry ${termClass(Number(term))} ${marks.join(" ")}`,
    title: [entry, ...marks].join(", "),
  };
  return html("div", attributes, html("b", {}, `T${term}`), name);
}
