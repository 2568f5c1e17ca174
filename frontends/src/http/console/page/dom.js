// DOM helpers. Strings always become text nodes; nothing in the console parses markup.

import { hasCode } from "./errors.js";

/** @typedef {Node | string | number | false | null | undefined} Child */
/** @typedef {Record<string, string | number | boolean | undefined>} Attributes */

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 * @returns {E}
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === false || value === undefined) continue;
    element.setAttribute(name, value === true ? "" : String(value));
  }
  element.append(...toNodes(children));
  return element;
}

/**
 * @param {Child[]} children
 * @returns {Node[]}
 */
function toNodes(children) {
  return children
    .filter((child) => child || child === 0)
    .map((child) => (child instanceof Node ? child : document.createTextNode(String(child))));
}

/**
 * Creates an HTML element. Empty children are left out.
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 * @returns {HTMLElementTagNameMap[T]}
 */
export function html(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 * @returns {SVGElement}
 */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * @param {string} label
 * @param {() => unknown} action
 * @param {Attributes} attributes
 * @returns {HTMLButtonElement}
 */
export function button(label, action, attributes = {}) {
  const element = html("button", { type: "button", ...attributes }, label);
  element.addEventListener("click", action);
  return element;
}

/**
 * @param {() => unknown} submit
 * @param {Attributes} attributes
 * @param {Child[]} children
 * @returns {HTMLFormElement}
 */
export function form(submit, attributes, ...children) {
  const element = html("form", attributes, ...children);
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    submit();
  });
  return element;
}

/**
 * @param {string} title
 * @param {Child[]} children
 * @returns {HTMLElement}
 */
export function card(title, ...children) {
  const heading = html("h2", {}, title);
  return html("section", { class: "card", "aria-label": title }, heading, ...children);
}

/**
 * @param {Child[]} headings
 * @param {Child[][]} rows
 * @returns {HTMLTableElement}
 */
export function table(headings, rows) {
  const head = html("tr", {}, ...headings.map((name) => html("th", { scope: "col" }, name)));
  const body = rows.map((cells) => html("tr", {}, ...cells.map((cell) => html("td", {}, cell))));
  return html("table", {}, html("thead", {}, head), html("tbody", {}, ...body));
}

/**
 * Replaces an element's content, but keeps unchanged nodes, and with them the focus and the
 * selection. The content must have no event listeners.
 * @param {Element} parent
 * @param {Child[]} children
 * @returns {void}
 */
export function patch(parent, ...children) {
  const nodes = toNodes(children);
  while (parent.childNodes.length > nodes.length) parent.lastChild?.remove();
  nodes.forEach((node, position) => {
    const old = parent.childNodes[position];
    if (!old) {
      parent.append(node);
    } else if (old instanceof Element && old.cloneNode().isEqualNode(node.cloneNode())) {
      patch(old, ...node.childNodes);
    } else if (!old.isEqualNode(node)) {
      old.replaceWith(node);
    }
  });
}

/**
 * Makes the links and buttons in a container one tab stop. The arrow keys move among them.
 * @param {HTMLElement} container
 * @param {number} columns the number of controls in a row
 * @returns {() => void} to be called after the controls have changed
 */
export function rovingFocus(container, columns) {
  const all = () => /** @type {HTMLElement[]} */ ([...container.querySelectorAll("a, button")]);
  const update = () => {
    const controls = all();
    const stop =
      controls.find((control) => control === document.activeElement) ??
      container.querySelector("[tabindex='0']") ??
      controls[0];
    controls.forEach((control) => (control.tabIndex = control === stop ? 0 : -1));
  };
  container.addEventListener("focusin", update);
  container.addEventListener("keydown", (event) => {
    const controls = all();
    const at = controls.findIndex((control) => control === event.target);
    const sideways = columns > 1 && { ArrowLeft: at - 1, ArrowRight: at + 1 };
    const ends = { Home: 0, End: controls.length - 1 };
    const to = { ArrowUp: at - columns, ArrowDown: at + columns, ...ends, ...sideways }[event.key];
    if (to === undefined || event.altKey) return;
    event.preventDefault();
    controls[to]?.focus();
  });
  update();
  return update;
}

/**
 * @param {number} count
 * @param {string} noun
 * @returns {string}
 */
export function plural(count, noun) {
  return `${count.toLocaleString()} ${noun}${count === 1 ? "" : "s"}`;
}

/**
 * @param {unknown} error
 * @returns {string}
 */
export function describe(error) {
  return error instanceof Error ? error.message : String(error);
}

/** A line that reports the result of the user's last action. */
export class StatusLine {
  element = html("p", { class: "status", role: "status" });

  /**
   * @param {string} text
   * @param {boolean} isError
   * @returns {void}
   */
  show(text, isError = false) {
    this.element.classList.remove("warn");
    this.element.classList.toggle("error", isError);
    this.element.textContent = text;
  }

  /**
   * Runs an action, and shows the text that it returns or its error.
   * @param {() => Promise<string | void>} action
   * @returns {Promise<void>}
   */
  async run(action) {
    this.show("");
    try {
      const result = await action();
      if (result) this.show(result);
    } catch (error) {
      this.show(describe(error), true);
      if (hasCode(error, "unknown_outcome")) this.element.classList.replace("error", "warn");
    }
  }

  /**
   * As `run`, but does nothing while an earlier action runs, so a double click writes only once.
   * @param {() => Promise<string | void>} action
   * @returns {Promise<void>}
   */
  async runAlone(action) {
    if (this.element.ariaBusy) return;
    this.element.ariaBusy = "true";
    await this.run(action);
    this.element.ariaBusy = null;
  }
}
