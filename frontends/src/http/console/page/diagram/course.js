// The Course view: plays the traces that src/raft/tests/course records from the real Raft core.
// The address `#course/5/3` is scene 3 of step 5, and `#course/5/3/without` is that scene of the
// run without the step's rule.

import { callJson } from "../api.js";
import { card, describe, html, patch } from "../dom.js";
import { excerpt, inline, listing, paragraph, violation } from "./lesson.js";
import { Player, expand } from "./player.js";

/** @import { Excerpt } from "./lesson.js" */
/** @import { Mode, Scene, Trace } from "./player.js" */
/**
 * @typedef {{title: string, definitions: string, text: string[][], scenes: Scene[],
 *   code: Excerpt[], withoutRule: {bug: string, edits: string, scenes: Scene[]}}} Step
 */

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

export class CourseView {
  element = html("div", { class: "stack course" });
  /** @type {Step[]} */
  #steps = [];
  #step = 0;
  #scene = 0;
  #player;
  #choice = html("select");
  #definitions = html("p");
  #text = html("div", { class: "stack" });
  #code = html("div", { class: "stack" });
  #without = html("input", { type: "checkbox", role: "switch" });
  #rule = html("div", { class: "grow" });
  #bug = html("div", { class: "stack" });
  #bugCard = card("The planted bug", this.#bug);
  #violations = html("div", { "aria-live": "polite" });

  /** @param {AbortSignal} ended */
  constructor(ended) {
    const source = "The real Raft core, with scripted clocks and network.";
    this.#player = new Player(source, (scene, mode) => this.#go(scene, mode), ended);
    this.#choice.addEventListener("change", () => this.#show(this.#choice.selectedIndex, 0));
    this.#without.addEventListener("change", () =>
      this.#show(this.#step, 0, this.#without.checked ? "play" : "jump"),
    );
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
    if (!this.#choice.isConnected) return;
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
    const bar = html("div", { class: "row diagram-bar" }, choice, ...this.#player.controls);
    // Collapsible, because on a phone the text pushes the diagram away from the controls.
    const summary = html("summary", {}, "Definitions");
    const definitions = html("details", { open: true }, summary, this.#definitions);
    const without = html("label", { class: "inline" }, this.#without, "Without this rule");
    const rule = html("div", { class: "row rule" }, this.#rule, without);
    const player = [bar, definitions, rule, this.#player.sentence, this.#violations];
    this.element.replaceChildren(
      html("section", { class: "card", "aria-label": "Player" }, ...player),
      this.#player.stage,
      this.#bugCard,
      card("About this step", this.#text),
      card("Source code", this.#code),
    );
  }

  /**
   * Shows a scene of this step, or goes past one of its ends into the neighbouring step.
   * @param {number} scene
   * @param {Mode} mode
   * @returns {void}
   */
  #go(scene, mode) {
    const step = this.#step + (scene < 0 ? -1 : 1);
    if (this.#scenes()[scene]) this.#show(this.#step, scene, mode);
    else if (this.#steps[step]) this.#show(step, scene < 0 ? this.#scenes(step).length - 1 : 0);
  }

  /**
   * @param {number} step
   * @param {number} scene
   * @param {Mode} mode
   * @returns {void}
   */
  #show(step, scene, mode = "jump") {
    const { definitions, text, code, withoutRule } = this.#steps[step];
    const scenes = this.#scenes(step);
    [this.#step, this.#scene] = [step, scene];
    this.#choice.selectedIndex = step;
    patch(this.#definitions, ...inline(definitions));
    patch(this.#rule, paragraph(text[0]));
    patch(this.#text, ...text.slice(1).map(paragraph));
    patch(this.#code, ...code.map(excerpt));
    patch(this.#bug, html("p", {}, withoutRule.bug), listing(withoutRule.edits));
    this.#bugCard.hidden = !this.#without.checked;
    const violations = scenes.slice(0, scene + 1).flatMap((it) => it.violations);
    patch(this.#violations, ...violations.map(violation));
    const neighbours = { hasEarlier: step > 0, hasLater: step < this.#steps.length - 1 };
    this.#player.show(scenes, scene, mode, neighbours);
    const variant = this.#without.checked ? "/without" : "";
    history.replaceState(null, "", `#course/${step + 1}/${scene + 1}${variant}`);
  }
}
