// The Course view: plays the traces that src/raft/tests/course records from the real Raft core.
// The address `#course/5/3` is scene 3 of step 5, and `#course/5/3/without` is that scene of the
// run without the step's rule.

import { callJson } from "../api.js";
import { Diagram, family, messageItem, reducedMotion } from "./diagram.js";
import { button, card, describe, html, patch } from "../dom.js";
import { excerpt, inline, listing, paragraph, violation } from "./lesson.js";
import { termClass } from "../raft.js";

/** @import { Message } from "./diagram.js" */
/** @import { Excerpt, Violation } from "./lesson.js" */
/**
 * @typedef {{role: string, term: number, vote?: string | null, commit: number, snapshot: number,
 *   log: string[], timer?: number[] | null, unsynced: boolean}} State
 * @typedef {{messages?: Array<[string, string, number, string, boolean]>, cut?: string[][],
 *   nodes?: Record<string, Partial<State>>}} Changes
 * @typedef {{scenes: Array<[string, Changes[], ...Violation[]]>}} Trace
 * @typedef {{messages: Message[], cut: string[][], nodes: Record<string, State>}} Frame the
 *   messages that travel together, and the state after they have arrived
 * @typedef {{sentence: string, frames: Frame[], end: Frame, violations: Violation[]}} Scene
 * @typedef {{title: string, definitions: string, text: string[][], scenes: Scene[],
 *   code: Excerpt[], withoutRule: {bug: string, edits: string, scenes: Scene[]}}} Step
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
function expand(trace) {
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

/** @returns {Promise<Step[]>} */
async function loadSteps() {
  const files = ["course", "code", "without-rule"].map((it) => callJson(`/ui/diagram/${it}.json`));
  const [steps, code, runs] = await Promise.all(files);
  return steps.map((/** @type {Trace} */ step, /** @type {number} */ at) => ({
    ...expand(step),
    code: code[at],
    withoutRule: expand(runs[at]),
  }));
}

/** @type {(scene: Scene) => Message[]} */
const messagesOf = ({ frames }) => frames.flatMap(({ messages }) => messages);

export class CourseView {
  element = html("div", { class: "stack course" });
  /** @type {Step[]} */
  #steps = [];
  #step = 0;
  #scene = 0;
  #isPlaying = false;
  /** Counts the scenes that were shown. An animation ends when its scene is replaced. */
  #shown = 0;
  #diagram = new Diagram();
  #choice = html("select");
  #slider = html("input", { type: "range", min: 1, "aria-label": "Scene" });
  #count = html("span", { class: "muted scene-count" });
  #sentence = html("p", { class: "scene-sentence", "aria-live": "polite" });
  #logs = html("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": "Entries" });
  #messages = html("ol", { class: "messages", tabindex: 0, "aria-label": "This scene's messages" });
  #definitions = html("p");
  #text = html("div", { class: "stack" });
  #code = html("div", { class: "stack" });
  #without = html("input", { type: "checkbox", role: "switch" });
  #rule = html("div", { class: "grow" });
  #bug = html("div", { class: "stack" });
  #bugCard = card("The planted bug", this.#bug);
  #violations = html("div", { "aria-live": "polite" });
  #back = button("Back", () => this.#move(-1), { "aria-keyshortcuts": "ArrowLeft" });
  #next = button("Next", () => this.#move(1), {
    class: "primary",
    "aria-keyshortcuts": "ArrowRight",
  });
  #play = button("Play", () => this.#togglePlay());

  /** @param {AbortSignal} ended */
  constructor(ended) {
    this.#choice.addEventListener("change", () => this.#show(this.#choice.selectedIndex, 0));
    this.#slider.addEventListener("input", () =>
      this.#show(this.#step, this.#slider.valueAsNumber - 1),
    );
    this.#without.addEventListener("change", () =>
      this.#show(this.#step, 0, this.#without.checked ? "play" : "jump"),
    );
    addEventListener("keydown", (event) => this.#handleKey(event), { signal: ended });
  }

  /** @returns {Promise<void>} */
  async refresh() {
    try {
      if (this.#steps.length === 0) this.#build(await loadSteps());
    } catch (error) {
      const text = `The course did not load; reload the page (${describe(error)})`;
      return patch(this.element, html("p", { class: "notice" }, text));
    }
    this.follow();
  }

  /**
   * Shows the scene that the address names, or the nearest one.
   * @returns {void}
   */
  follow() {
    if (!this.#next.isConnected) return;
    const [, step, scene, variant] = location.hash.split("/");
    if (!step) return this.#show(this.#step, this.#scene);
    /** @type {(number: string, list: unknown[]) => number} */
    const position = (number, list) =>
      Math.min(Math.max(parseInt(number) || 1, 1), list.length) - 1;
    const chosen = position(step, this.#steps);
    this.#without.checked = variant === "without";
    this.#show(chosen, position(scene, this.#scenes(chosen)));
  }

  /**
   * @param {number} step
   * @returns {Scene[]} those of the run that the switch selects
   */
  #scenes(step = this.#step) {
    return (this.#without.checked ? this.#steps[step].withoutRule : this.#steps[step]).scenes;
  }

  /**
   * @param {Step[]} steps
   * @returns {void}
   */
  #build(steps) {
    this.#steps = steps;
    patch(this.#choice, ...steps.map(({ title }, at) => html("option", {}, `${at + 1}. ${title}`)));
    const choice = html("label", { class: "inline" }, "Step", this.#choice);
    const controls = [choice, this.#back, this.#next, this.#play, this.#slider, this.#count];
    const bar = html("div", { class: "row diagram-bar" }, ...controls);
    // Collapsible, because on a phone the text pushes the diagram away from the controls.
    const summary = html("summary", {}, "Definitions");
    const definitions = html("details", { open: true }, summary, this.#definitions);
    const source = html(
      "p",
      { class: "muted" },
      "The real Raft core, with scripted clocks and network. Use ← and → to move.",
    );
    const legend = html(
      "p",
      { class: "muted" },
      "Each entry shows its term. It is dashed until the node knows that it is committed.",
    );
    const without = html("label", { class: "inline" }, this.#without, "Without this rule");
    const rule = html("div", { class: "row rule" }, this.#rule, without);
    const player = [bar, definitions, rule, this.#sentence, this.#violations];
    this.element.replaceChildren(
      html("section", { class: "card", "aria-label": "Player" }, ...player),
      html(
        "div",
        { class: "columns stage" },
        card("Scenario", this.#diagram.element, source),
        html(
          "div",
          { class: "stack" },
          card("Logs", this.#logs, legend),
          card("Messages", this.#messages, html("p", { class: "muted" }, NOTATION)),
        ),
      ),
      this.#bugCard,
      card("About this step", this.#text),
      card("Source code", this.#code),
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
   * Goes one scene forwards or backwards, also into the neighbouring step.
   * @param {1 | -1} direction
   * @returns {void}
   */
  #move(direction) {
    const [step, scene] = [this.#step + direction, this.#scene + direction];
    if (this.#scenes()[scene]) {
      this.#show(this.#step, scene, direction > 0 ? "animate" : "jump");
    } else if (this.#steps[step]) {
      this.#show(step, direction > 0 ? 0 : this.#scenes(step).length - 1);
    }
  }

  /** @returns {void} */
  #togglePlay() {
    if (this.#isPlaying) this.#show(this.#step, this.#scene);
    else this.#show(this.#step, (this.#scene + 1) % this.#scenes().length, "play");
  }

  /**
   * @param {number} step
   * @param {number} scene
   * @param {"jump" | "animate" | "play"} mode "play" continues to the end of the step
   * @returns {void}
   */
  #show(step, scene, mode = "jump") {
    const { definitions, text, code, withoutRule } = this.#steps[step];
    const scenes = this.#scenes(step);
    const isLast = scene === scenes.length - 1;
    [this.#step, this.#scene, this.#isPlaying] = [step, scene, mode === "play" && !isLast];
    this.#choice.selectedIndex = step;
    this.#slider.max = String(scenes.length);
    this.#slider.valueAsNumber = scene + 1;
    this.#back.ariaDisabled = String(step === 0 && scene === 0);
    this.#next.ariaDisabled = String(step === this.#steps.length - 1 && isLast);
    patch(this.#play, this.#isPlaying ? "Pause" : "Play");
    patch(this.#count, `${scene + 1} of ${scenes.length}`);
    patch(this.#definitions, ...inline(definitions));
    patch(this.#sentence, scenes[scene].sentence);
    patch(this.#messages, ...messagesOf(scenes[scene]).map(messageItem));
    patch(this.#rule, paragraph(text[0]));
    patch(this.#text, ...text.slice(1).map(paragraph));
    patch(this.#code, ...code.map(excerpt));
    patch(this.#bug, html("p", {}, withoutRule.bug), listing(withoutRule.edits));
    this.#bugCard.hidden = !this.#without.checked;
    const violations = scenes.slice(0, scene + 1).flatMap((it) => it.violations);
    patch(this.#violations, ...violations.map(violation));
    const families = scenes.flatMap(messagesOf).map(family);
    this.#diagram.showLegend((name) => families.includes(name));
    void this.#perform(mode !== "jump" && scene > 0 && !reducedMotion.matches);
    const variant = this.#without.checked ? "/without" : "";
    history.replaceState(null, "", `#course/${step + 1}/${scene + 1}${variant}`);
  }

  /**
   * Draws the scene. At its end, its last messages stay on their links.
   * @param {boolean} isAnimated
   * @returns {Promise<void>}
   */
  async #perform(isAnimated) {
    const shown = ++this.#shown;
    const isCurrent = () => shown === this.#shown && this.element.isConnected;
    const scenes = this.#scenes();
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
    if (isCurrent()) this.#show(this.#step, this.#scene + 1, "play");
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
    const states = this.#scenes().flatMap(({ end }) => Object.values(end.nodes));
    const length = Math.max(...states.map(({ snapshot, log }) => snapshot + log.length));
    patch(this.#logs, logGrid(nodes, length));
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
  const rows = Object.entries(nodes).map(([id, { role, snapshot, log, commit }]) =>
    html(
      "tr",
      { class: role === "stopped" && "outdated" },
      html("th", { scope: "row" }, id),
      snapshot > 0 &&
        html("td", { colspan: snapshot }, html("div", { class: "entry" }, "snapshot")),
      ...log.map((entry) => html("td", {}, entryBox(entry, commit))),
    ),
  );
  const head = html("thead", {}, html("tr", {}, html("th", { scope: "col" }, "Index"), ...indexes));
  return html("table", { class: "log-grid" }, head, html("tbody", {}, ...rows));
}

/**
 * @param {string} entry such as `3@1 x`
 * @param {number} commit
 * @returns {HTMLElement}
 */
function entryBox(entry, commit) {
  const [index, term, content = ""] = entry.split(/[@ (]/);
  const kind = Number(index) > commit ? "uncommitted" : "committed";
  const name = entry.includes("outgoing(")
    ? "joint"
    : entry.includes("learners(")
      ? "learner"
      : content;
  const attributes = {
    class: `entry ${termClass(Number(term))} ${kind}`,
    title: `${entry}, ${kind}`,
  };
  return html("div", attributes, html("b", {}, `T${term}`), name);
}
