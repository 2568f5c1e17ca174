// Shows the elements of a collection, and the forms that find, add, edit and remove one.

import { call } from "../api.js";
import { formatSize, preview, previewName, unescapeName } from "../bytes.js";
import { button, form, html, plural, rovingFocus, table } from "../dom.js";
import { hasCode } from "../errors.js";
import { mayDiscard } from "../fields.js";
import { text } from "../resp.js";
import { applyChange, onKey } from "./edit.js";
import { EDITABLE_BYTES_MAX, VERBATIM, bytesEditor } from "./editors.js";
import { pager } from "./pager.js";
import { COLLECTIONS, TYPES } from "./types.js";

/** @import { Child } from "../dom.js" */
/** @import { Change } from "./edit.js" */
/** @import { Editor } from "./editors.js" */
/** @import { Context } from "./panel.js" */
/** @import { Page, Row, Run } from "./types.js" */

const PAGE_ELEMENTS = 100;
const ENTRY_FIELDS_MAX = 100;
const CELL_BYTES_MAX = 1000;
const NAME_BYTES_MAX = 100;

/** @type {(bytes: Uint8Array) => string} */
const cell = (bytes) => preview(bytes, CELL_BYTES_MAX);

/**
 * @param {Row} entry a stream entry
 * @returns {string[]}
 */
function entryCells([id, ...fields]) {
  const shown = fields.slice(0, 2 * ENTRY_FIELDS_MAX).map(cell);
  const lines = shown.flatMap((value, at) => (at % 2 ? `${shown[at - 1]}: ${value}` : []));
  return [cell(id), lines.join("\n") + (shown.length < fields.length ? "\n…" : "")];
}

export class CollectionValue {
  #summary = html("p", { class: "muted" });
  #pages = html("div");
  #form = html("div", { class: "inset", hidden: true });
  /** @type {(() => Promise<void>) | undefined} */
  #reloadPage;
  #context;
  #type;
  #commands;
  /** @type {Run} */
  #run = (...command) => call(this.#context.db, onKey(this.#context.key, command));

  /**
   * @param {Context} context
   * @param {string} type
   */
  constructor(context, type) {
    this.#context = context;
    this.#type = type;
    this.#commands = COLLECTIONS[type];
  }

  /** @returns {Promise<HTMLElement[]>} */
  async load() {
    const { noun, headings, nameColumn } = this.#commands;
    const name = html("input", { ...VERBATIM, placeholder: `${headings[nameColumn]}, exactly` });
    const tools = form(
      () => this.#context.act(() => this.#show(unescapeName(name.value))),
      { class: "row" },
      html("label", { class: "inline grow" }, "Find", name),
      html("button", {}, "Go"),
      button(`Add ${noun}`, () => this.#add()),
    );
    await Promise.all([this.#count(), this.#show(new Uint8Array())]);
    return [this.#summary, tools, this.#pages, this.#form];
  }

  /** @returns {Promise<number>} */
  async #count() {
    const length = Number(text(await this.#run(this.#commands.size)));
    this.#summary.textContent = `${TYPES[this.#type]}, ${plural(length, "element")}`;
    return length;
  }

  /**
   * @param {Uint8Array} name the element to show; empty for all
   * @returns {Promise<void>}
   */
  async #show(name) {
    const { noun, headings, find } = this.#commands;
    const { element, reload } = await pager(this.#context, "0", async (at) => {
      const { rows, next } = name.length
        ? { rows: await find(this.#run, name), next: null }
        : await this.#readPage(at);
      if (rows.length === 0) return { content: html("p", {}, `No ${noun} was found.`), next };
      const actions = html("span", { class: "unseen" }, "Actions");
      const cells = rows.map((row) => this.#cells(row));
      const content = html("div", { class: "elements" }, table([...headings, actions], cells));
      rovingFocus(content, this.#commands.edit ? 2 : 1);
      return { content, next };
    });
    this.#reloadPage = reload;
    this.#pages.replaceChildren(element);
  }

  /**
   * @param {string} at
   * @returns {Promise<Page>}
   */
  async #readPage(at) {
    for (let count = PAGE_ELEMENTS; ; count /= 10) {
      try {
        return await this.#commands.page(this.#run, at, count);
      } catch (error) {
        // Large elements need smaller pages.
        if (!hasCode(error, "too_large") || count === 1) throw error;
      }
    }
  }

  /**
   * @param {Row} row
   * @returns {Child[]}
   */
  #cells(row) {
    const { noun, nameColumn, edit } = this.#commands;
    const name = `${noun} ${previewName(row[nameColumn], NAME_BYTES_MAX)}`;
    /** @type {(verb: string, action: () => Promise<string | void>) => HTMLElement} */
    const control = (verb, action) =>
      button(verb, () => this.#context.act(action), { "aria-label": `${verb} ${name}` });
    const actions = [
      edit && control("Edit", async () => this.#edit(row, name)),
      control("Remove", () => this.#remove(row, name)),
    ];
    const texts = this.#type === "stream" ? entryCells(row) : row.map(cell);
    texts[nameColumn] = previewName(row[nameColumn], CELL_BYTES_MAX);
    // The second column has the long values, which must not squeeze the names, IDs and scores.
    const cells = texts.map((text, column) =>
      column === 1 || texts.length === 1 ? text : html("div", { class: "short" }, text),
    );
    return [...cells, html("div", { class: "actions" }, ...actions)];
  }

  /** @returns {void} */
  #add() {
    const { noun, fields, add } = this.#commands;
    this.#openForm(`New ${noun}`, fields(), async (values) => {
      const refusal = `Not added: the ${noun} exists already, or the key is gone. Reload it.`;
      await this.#apply(add(values), refusal);
      return "Added.";
    });
  }

  /**
   * @param {Row} row
   * @param {string} name
   * @returns {string | void}
   */
  #edit(row, name) {
    const { noun, headings, edit, editor = bytesEditor } = this.#commands;
    if (!edit || row.some((bytes) => bytes.length > EDITABLE_BYTES_MAX)) {
      return `Use redis-cli to edit an element above ${formatSize(EDITABLE_BYTES_MAX)}.`;
    }
    const field = editor(headings[row.length - 1], row[row.length - 1]);
    this.#openForm(`Edit ${name}`, [field], async ([value]) => {
      const refusal = `Not saved: the ${noun} has changed. Reload the key first.`;
      await this.#apply(await edit(row, value, this.#run), refusal);
      return "Saved.";
    });
  }

  /**
   * @param {Row} row
   * @param {string} name
   * @returns {Promise<string | void>}
   */
  async #remove(row, name) {
    if (!confirm(`Remove ${name}?`)) return;
    const change = this.#commands.remove(row);
    if (change.checks.length === 0) await this.#run(...change.writes[0]);
    else await this.#apply(change, `Not removed: ${name} has changed. Reload the key first.`);
    return this.#context.written("Removed.", () => this.#refresh());
  }

  /**
   * @param {Change} change
   * @param {string} refusal
   * @returns {Promise<void>}
   */
  async #apply(change, refusal) {
    // Otherwise an added element would revive an expired key, without its TTL.
    change.checks.unshift([["TYPE"], this.#type]);
    if (!(await applyChange(this.#context, change))) throw new Error(refusal);
  }

  /** @returns {Promise<void>} */
  async #refresh() {
    const controls = () => [...this.#pages.querySelectorAll("button")];
    const focused = controls().findIndex((control) => control === document.activeElement);
    const [length] = await Promise.all([this.#count(), this.#reloadPage?.()]);
    if (document.activeElement === document.body) controls()[focused]?.focus();
    if (length > 0) return;
    this.#context.listChanged();
    await this.#context.reload();
  }

  /**
   * @param {string} title
   * @param {Editor[]} editors
   * @param {(values: Uint8Array[]) => Promise<string>} save
   * @returns {void}
   */
  #openForm(title, editors, save) {
    if (!mayDiscard(this.#form)) return;
    const opener = document.activeElement;
    const close = () => {
      if (!content.isConnected) return;
      content.remove();
      this.#form.hidden = true;
      if (opener instanceof HTMLElement) opener.focus();
    };
    const submit = async () => {
      const message = await save(editors.map((editor) => editor.read()));
      close();
      return this.#context.saved(message, () => this.#refresh());
    };
    const buttons = [html("button", { class: "primary" }, "Save"), button("Cancel", close)];
    const content = form(
      () => this.#context.act(submit),
      { class: "stack" },
      html("h3", {}, title),
      ...editors.map((editor) => editor.element),
      html("div", { class: "row" }, ...buttons),
    );
    content.addEventListener("keydown", (event) => {
      if (event.key === "Escape" && mayDiscard(content)) close();
    });
    this.#form.replaceChildren(content);
    this.#form.hidden = false;
    /** @type {HTMLElement} */ (content.elements[0]).focus();
  }
}
