// The prefix tree of one search. A folder reads a page of its entries when it is opened.

import { callRoute } from "../api.js";
import { compare, previewName, toBase64 } from "../bytes.js";
import { button, describe, html, plural, rovingFocus } from "../dom.js";
import { text } from "../resp.js";
import { keyLink } from "./link.js";
import { TYPES } from "./types.js";

/**
 * @typedef {object} Search
 * @property {number} db
 * @property {Uint8Array} prefix
 * @property {Uint8Array} pattern a glob pattern; empty for none
 * @property {string} type empty for all
 * @property {string} separators
 * @typedef {{list: HTMLElement, prefix: Uint8Array, depth: number}} Folder
 */

const NAME_BYTES_MAX = 200;
/** Folders up to this depth open by themselves if they are alone or hold the selected key. */
const AUTOMATIC_DEPTH_MAX = 8;

export class KeyTree {
  element = html("ul", { class: "keys", "aria-label": "Keys found" });
  /** Says how many keys the loaded entries stand for. */
  summary = html("span");
  keys = 0;
  #hasUncounted = false;
  #updateTabStop = rovingFocus(this.element, 1);
  /** @type {Uint8Array | undefined} */
  #selected;
  #search;
  #opened;

  /**
   * @param {Search} search
   * @param {Set<string>} opened the open folders, which outlive the tree
   */
  constructor(search, opened) {
    this.#search = search;
    this.#opened = opened;
    this.element.addEventListener("keydown", (event) => this.#moveSideways(event));
  }

  /** @returns {Promise<void>} */
  load() {
    return this.#addPage({ list: this.element, prefix: this.#search.prefix, depth: 0 });
  }

  /**
   * @param {{db: number, key: Uint8Array} | null} target
   * @returns {void}
   */
  select(target) {
    this.#selected = target?.db === this.#search.db ? target.key : undefined;
    this.#markSelected();
  }

  /** @returns {void} */
  #markSelected() {
    const href = this.#selected && keyLink(this.#search.db, this.#selected);
    for (const link of this.element.querySelectorAll("a")) {
      link.ariaCurrent = link.getAttribute("href") === href ? "true" : null;
    }
  }

  /**
   * @param {Folder} folder
   * @param {Uint8Array} start
   * @returns {Promise<void>}
   */
  async #addPage(folder, start = new Uint8Array()) {
    const { db, pattern, type, separators } = this.#search;
    const range = { prefix: toBase64(folder.prefix), start: toBase64(start) };
    const body = { ...range, pattern: toBase64(pattern), type, separators };
    const [next, ...entries] = (await callRoute(`/ui/api/keys?db=${db}`, body)).items;
    const opening = [];
    for (const { items } of entries) {
      // The detail is a key's type, a folder's number of keys, or an array with a lower bound.
      const [name, detail] = [items[0].bytes, items[1]];
      const [isKey, isBound] = [detail.type === "$", detail.type === "*"];
      const count = isKey ? 1 : Number(text(isBound ? detail.items[0] : detail));
      if (folder.depth === 0) {
        this.keys += count;
        this.#hasUncounted ||= isBound;
      }
      const size = formatCount(count, isBound);
      if (isKey) this.#addKey(folder, name, text(detail));
      else opening.push(this.#addFolder(folder, name, size, entries.length === 1));
    }
    if (next.type !== "_") this.#addLoader(folder, next.bytes);
    if (folder.depth === 0) {
      this.summary.textContent = formatCount(this.keys, this.#hasUncounted || next.type !== "_");
    }
    this.#markSelected();
    this.#updateTabStop();
    await Promise.all(opening);
  }

  /**
   * Adds a row that replaces itself by a page. After an error it stays, for another try.
   * @param {Folder} folder
   * @param {Uint8Array} [start]
   * @returns {() => Promise<void>} loads the page
   */
  #addLoader(folder, start) {
    const load = async () => {
      if (control.ariaDisabled) return;
      [control.ariaDisabled, control.textContent, failure.textContent] = ["true", "Loading…", ""];
      try {
        await this.#addPage(folder, start);
        const first = row.nextElementSibling?.firstElementChild;
        if (document.activeElement === control && first instanceof HTMLElement) first.focus();
        row.remove();
      } catch (error) {
        [control.ariaDisabled, control.textContent] = [null, "Try again"];
        failure.textContent = describe(error);
      }
      this.#updateTabStop();
    };
    const control = button("Show more", load, { class: "more", tabindex: -1 });
    const failure = html("p", { class: "error", role: "status" });
    const row = folder.list.appendChild(html("li", {}, control, failure));
    return load;
  }

  /**
   * @param {Folder} parent
   * @param {Uint8Array} key
   * @param {string} type
   * @returns {void}
   */
  #addKey(parent, key, type) {
    const link = html("a", { href: keyLink(this.#search.db, key) });
    addRow(parent, link, key, html("span", { class: "badge" }, TYPES[type] ?? type));
  }

  /**
   * @param {Folder} parent
   * @param {Uint8Array} prefix
   * @param {string} size
   * @param {boolean} isAlone
   * @returns {Promise<void>}
   */
  async #addFolder(parent, prefix, size, isAlone) {
    const id = toBase64(prefix);
    const toggle = async () => {
      const opens = control.ariaExpanded === "false";
      control.ariaExpanded = String(opens);
      control.nextElementSibling?.remove();
      this.#updateTabStop();
      if (!opens) return void this.#opened.delete(id);
      this.#opened.add(id);
      const list = html("ul");
      control.after(list);
      await this.#addLoader({ list, prefix, depth: parent.depth + 1 })();
    };
    const control = button("", toggle, { "aria-expanded": "false" });
    addRow(parent, control, prefix, html("small", {}, size));
    const start = this.#selected?.subarray(0, prefix.length);
    const isWanted = isAlone || (start && compare(start, prefix) === 0);
    if (this.#opened.has(id) || (isWanted && parent.depth < AUTOMATIC_DEPTH_MAX)) await toggle();
  }

  /**
   * The right arrow opens a folder. The left one closes it, or moves to the parent.
   * @param {KeyboardEvent} event
   * @returns {void}
   */
  #moveSideways({ key, target, altKey }) {
    if (!(target instanceof HTMLElement) || altKey) return;
    const parent = target.closest("ul")?.previousElementSibling;
    if (target.ariaExpanded === { ArrowRight: "false", ArrowLeft: "true" }[key]) target.click();
    else if (key === "ArrowLeft" && parent instanceof HTMLButtonElement) parent.focus();
  }
}

/**
 * A row in a folder shows only the rest of its name.
 * @param {Folder} parent
 * @param {HTMLElement} control
 * @param {Uint8Array} name
 * @param {HTMLElement} detail
 * @returns {void}
 */
function addRow({ list, prefix, depth }, control, name, detail) {
  const whole = previewName(name, NAME_BYTES_MAX);
  const hasRest = depth > 0 && name.length > prefix.length;
  const rest = hasRest && previewName(name.subarray(prefix.length), NAME_BYTES_MAX);
  control.title = control.ariaLabel = whole;
  control.ariaDescription = detail.textContent;
  control.append(html("span", { class: "grow" }, rest || whole), detail);
  list.append(html("li", {}, control));
}

/**
 * @param {number} count
 * @param {boolean} isLowerBound
 * @returns {string}
 */
function formatCount(count, isLowerBound) {
  if (isLowerBound) return `${count.toLocaleString()}+ keys`;
  return count === 0 ? "No keys" : plural(count, "key");
}
