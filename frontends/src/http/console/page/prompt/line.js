// The prompt's input line, with history, completion and a syntax hint. It is an ARIA combobox.

import { html, patch } from "../dom.js";

/** @import { Docs, Suggestion } from "./docs.js" */

const HISTORY_MAX = 100;

export class CommandLine {
  input = html("input", {
    role: "combobox",
    "aria-label": "Command",
    "aria-autocomplete": "list",
    "aria-controls": "suggestions",
    "aria-describedby": "syntax",
    "aria-expanded": "false",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
  });
  list = html("ul", {
    id: "suggestions",
    role: "listbox",
    "aria-label": "Completions",
    tabindex: -1,
    hidden: true,
  });
  hint = html("p", { id: "syntax" });
  /** @type {Suggestion[]} */
  #suggestions = [];
  /** The suggestion that the arrow keys have chosen, or -1. */
  #chosen = -1;
  /** @type {string[]} */
  #history = [];
  #recalled = 0;
  /** The unfinished line, while the history is shown. */
  #draft = "";
  #docs;

  /** @param {Docs} docs */
  constructor(docs) {
    this.#docs = docs;
    this.input.addEventListener("input", () => this.update());
    this.input.addEventListener("blur", () => this.#offer([]));
    this.input.addEventListener("keydown", (event) => {
      const isPlain = !event.shiftKey && !event.isComposing;
      if (isPlain && this.#handleKey(event.key)) event.preventDefault();
    });
    // The input keeps the focus.
    this.list.addEventListener("mousedown", (event) => event.preventDefault());
  }

  /** @returns {string} the line, which moves to the history */
  take() {
    const line = this.input.value.replace(/^\s+|[ \t]+$/g, "");
    if (line) this.#history = [...this.#history.slice(1 - HISTORY_MAX), line];
    this.#recalled = this.#history.length;
    this.input.value = "";
    this.update();
    return line;
  }

  /** @returns {void} */
  update() {
    const { value, selectionStart } = this.input;
    const words = value.toUpperCase().match(/(?:"(?:\\.|[^"\\])*"?|'[^']*'?|[^\s"'])+/g) ?? [];
    const doc = this.#docs.find(words);
    patch(this.hint, doc && html("code", {}, doc.syntax), doc?.summary);
    const typed = /\s$/.test(value) ? "" : (words.pop() ?? "");
    const isAtEnd = document.activeElement === this.input && selectionStart === value.length;
    const isWanted = isAtEnd && (typed || words.length === 1);
    const all = isWanted ? this.#docs.suggest(words) : [];
    this.#offer(all.filter(({ word }) => word.toUpperCase().startsWith(typed)));
  }

  /**
   * @param {Suggestion[]} suggestions
   * @param {number} chosen
   * @returns {void}
   */
  #offer(suggestions, chosen = -1) {
    [this.#suggestions, this.#chosen] = [suggestions, chosen];
    const options = suggestions.map(({ word, summary }, at) => {
      const state = { id: `suggestion-${at}`, role: "option", "aria-selected": `${at === chosen}` };
      const option = html("li", state, html("code", {}, word), " ", html("small", {}, summary));
      option.addEventListener("click", () => this.#accept(at));
      return option;
    });
    this.list.replaceChildren(...options);
    this.list.hidden = options.length === 0;
    this.input.ariaExpanded = String(options.length > 0);
    this.input.setAttribute("aria-activedescendant", options[chosen]?.id ?? "");
    options[chosen]?.scrollIntoView({ block: "nearest" });
  }

  /**
   * @param {number} at
   * @returns {void}
   */
  #accept(at) {
    const start = this.input.value.slice(0, this.input.value.lastIndexOf(" ") + 1);
    this.input.value = `${start}${this.#suggestions[at].word} `;
    this.update();
  }

  /**
   * @param {string} key
   * @returns {boolean} whether the key was used
   */
  #handleKey(key) {
    const [count, step] = [this.#suggestions.length, { ArrowUp: -1, ArrowDown: 1 }[key]];
    if (step && count === 0) this.#recall(step);
    else if (count === 0) return false;
    else if (step)
      this.#offer(this.#suggestions, (Math.max(this.#chosen + step, -1) + count) % count);
    else if (key === "Escape") this.#offer([]);
    else if (key === "Tab") this.#accept(Math.max(this.#chosen, 0));
    else if (key === "Enter" && this.#chosen >= 0) this.#accept(this.#chosen);
    else return false;
    return true;
  }

  /**
   * @param {number} step
   * @returns {void}
   */
  #recall(step) {
    if (this.#recalled === this.#history.length) this.#draft = this.input.value;
    this.#recalled = Math.min(Math.max(this.#recalled + step, 0), this.#history.length);
    this.input.value = this.#history[this.#recalled] ?? this.#draft;
    this.update();
    // The arrow keys stay with the history.
    this.#offer([]);
  }
}
