// A line chart of the last two minutes, with one sample per second.

import { html, patch, svg } from "../dom.js";

const SAMPLES = 120;
const [WIDTH, HEIGHT, LEFT, TOP, BOTTOM] = [560, 170, 58, 10, 148];

export class Chart {
  element = html("div");
  /** @type {Array<Array<number | null>>} */
  #samples = [];
  #names;
  #format;

  /**
   * @param {string[]} names one for each line
   * @param {(value: number) => string} format
   */
  constructor(names, format) {
    this.#names = names;
    this.#format = format;
    this.#draw();
  }

  /**
   * @param {Array<number | null>} values one for each line; null leaves a gap
   * @returns {void}
   */
  add(values) {
    this.#samples = [...this.#samples.slice(1 - SAMPLES), values];
    this.#draw();
  }

  /** @returns {void} */
  #draw() {
    const highest = Math.max(1, ...this.#samples.flat().map(Number));
    const power = 10 ** Math.floor(Math.log10(highest));
    const top = power * ([1, 2, 4, 6, 8].find((factor) => factor * power >= highest) ?? 10);
    const y = (/** @type {number} */ value) => BOTTOM - (value / top) * (BOTTOM - TOP);
    const grid = [0, top / 2, top].flatMap((value) => [
      svg("line", { class: "grid", x1: LEFT, x2: WIDTH, y1: y(value), y2: y(value) }),
      svg("text", { x: LEFT - 8, y: y(value) + 4, "text-anchor": "end" }, this.#format(value)),
    ]);
    const lines = this.#names.map((_, line) => {
      const steps = this.#samples.map((values, position) => {
        const value = values[line];
        if (value === null) return "";
        const age = this.#samples.length - 1 - position;
        const point = `${(WIDTH - 2 - (age * (WIDTH - LEFT)) / SAMPLES).toFixed(1)} ${y(value)}`;
        const isConnected = (this.#samples[position - 1]?.[line] ?? null) !== null;
        // A segment without length draws a lone sample as a dot.
        return isConnected ? `L${point}` : `M${point}h0`;
      });
      return svg("path", { class: `line-${line}`, d: steps.join("") });
    });
    const legend = this.#names.map((name, line) => {
      const value = this.#samples.at(-1)?.[line] ?? null;
      const current = html("b", {}, value === null ? "–" : this.#format(value));
      return html("li", { class: `line-${line}` }, `${name} `, current);
    });
    const times = [
      svg("text", { x: LEFT, y: HEIGHT - 4 }, "2 minutes ago"),
      svg("text", { x: WIDTH, y: HEIGHT - 4, "text-anchor": "end" }, "now"),
    ];
    const frame = { class: "chart", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, "aria-hidden": "true" };
    const plot = svg("svg", frame, ...grid, ...times, ...lines);
    patch(this.element, plot, html("ul", { class: "legend" }, ...legend));
  }
}
