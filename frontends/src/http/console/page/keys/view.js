// The Keys view: a search and its prefix tree, beside the selected key.

import { encode, escapeAll, unescapeName } from "../bytes.js";
import { StatusLine, button, card, describe, form, html } from "../dom.js";
import { hasUnsaved, mayDiscard } from "../fields.js";
import { sharding } from "../shards.js";
import { newKeyPanel } from "./create.js";
import { searchElsewhere } from "./elsewhere.js";
import { DATABASES, keyLink, linkParameters, linkedKey } from "./link.js";
import { keyPanel } from "./panel.js";
import { KeyTree } from "./tree.js";
import { TYPES } from "./types.js";

/** @import { Search } from "./tree.js" */

const SEPARATORS = {
  ":/": ": and /",
  ":": ":",
  "/": "/",
  ".": ".",
  _: "_",
  "-": "-",
  "": "nothing",
};

/** @type {(query: string) => Uint8Array} */
const literal = (query) => unescapeName(query.replace(/\\([*?[\]^-])/g, "$1"));

/**
 * A query is a prefix, or a glob pattern if it has a `*` or `?`. A backslash escapes only
 * \xHH and the special characters of a pattern.
 * @param {string} query
 * @returns {Pick<Search, "prefix" | "pattern">}
 */
function parseQuery(query) {
  /** @type {string[]} */
  const tokens = query.match(/\\x[0-9a-fA-F]{2}|\\[*?[\]^-]|./gsu) ?? [];
  const isPattern = tokens.includes("*") || tokens.includes("?");
  const literals = isPattern ? tokens.findIndex((token) => "*?[".includes(token)) : tokens.length;
  const prefix = literal(tokens.slice(0, literals).join(""));
  if (/^\**$/.test(tokens.slice(literals).join(""))) return { prefix, pattern: new Uint8Array() };
  const bytes = tokens.flatMap((token) =>
    token[0] === "\\" ? [...literal(token)].flatMap((byte) => [0x5c, byte]) : [...encode(token)],
  );
  return { prefix, pattern: Uint8Array.from(bytes) };
}

/**
 * @param {Record<string, string | number>} labels by value
 * @returns {HTMLSelectElement}
 */
function select(labels) {
  const options = Object.entries(labels).map(([value, label]) => html("option", { value }, label));
  return html("select", {}, ...options);
}

export class KeysView {
  #database = select(Object.fromEntries(Array.from({ length: DATABASES }, (_, db) => [db, db])));
  #type = select({ "": "all", ...TYPES });
  #separators = select(SEPARATORS);
  #query = html("input", {
    type: "search",
    class: "grow",
    "aria-label": "Search",
    placeholder: "Prefix, or pattern: *:name",
    autocapitalize: "off",
    spellcheck: "false",
  });
  #results = html("div");
  #elsewhere = html("div");
  #status = new StatusLine();
  #detail = html(
    "div",
    { class: "detail" },
    card("Key", html("p", { class: "muted" }, "Select a key to see and edit its value.")),
  );
  /** @type {KeyTree | undefined} The tree of the latest search, which may still be loading. */
  #tree;
  /** @type {Set<string>} */
  #opened = new Set();
  /** @type {{db: number, key: Uint8Array} | null} The key in the panel. */
  #shown = null;

  constructor() {
    const search = form(
      () => this.#search(),
      { class: "row", role: "search" },
      this.#query,
      html("button", { class: "primary" }, "Search"),
    );
    const filters = html(
      "div",
      { class: "row" },
      !sharding.map && html("label", {}, "Database", this.#database),
      html("label", {}, "Type", this.#type),
      html("label", {}, "Group by", this.#separators),
    );
    filters.addEventListener("change", () => this.#search());
    this.#query.addEventListener("input", () => this.#query.value || this.#search());
    // A link to the current address causes no navigation.
    this.#results.addEventListener("click", ({ target }) => {
      if (target instanceof Element && target.closest("a")?.hash === location.hash) this.follow();
    });
    const create = button("New key", () => this.#create(), { class: "create" });
    const found = [this.#elsewhere, this.#results, this.#status.element];
    const left = card("Keys", create, filters, search, ...found);
    this.element = html("div", { class: "columns browser" }, left, this.#detail);
  }

  /** @returns {void} */
  refresh() {
    this.#database.value = String(linkedKey()?.db ?? this.#database.value);
    void this.#search();
    const [linked, shown] = [linkedKey(), this.#shown];
    const isSame =
      shown && (!linked || keyLink(linked.db, linked.key) === keyLink(shown.db, shown.key));
    // The key may have changed while another view was open.
    if (isSame && !hasUnsaved(this.#detail)) this.#open(shown);
    if (!isSame || !linked) this.follow();
  }

  /**
   * Opens the key or the search in the page's address.
   * @returns {void}
   */
  follow() {
    const [target, search] = [linkedKey(), linkParameters().get("search")];
    if (search !== null) {
      // Later searches do not change the address, so it must not keep this one.
      history.replaceState(null, "", "#keys");
      this.#query.value = search;
      void this.#search();
    }
    if (!target) return;
    if (!mayDiscard(this.#detail)) {
      const address = this.#shown ? keyLink(this.#shown.db, this.#shown.key) : "#keys";
      return history.replaceState(null, "", address);
    }
    if (this.#database.value !== String(target.db)) {
      this.#database.value = String(target.db);
      void this.#search();
    }
    this.#open(target);
  }

  /**
   * @param {{db: number, key: Uint8Array}} target
   * @param {string} [message]
   * @returns {void}
   */
  #open(target, message) {
    this.#shown = target;
    this.#tree?.select(target);
    this.#show(keyPanel({ ...target, listChanged: () => this.#search() }, message));
  }

  /**
   * @param {HTMLElement} panel
   * @returns {void}
   */
  #show(panel) {
    this.#detail.replaceChildren(panel);
    // On a narrow screen the panel is below the tree.
    if (this.#detail.offsetTop > this.#results.offsetTop) this.#detail.scrollIntoView();
  }

  /** @returns {void} */
  #create() {
    if (!mayDiscard(this.#detail)) return;
    const db = Number(this.#database.value);
    const panel = newKeyPanel(db, (key) => {
      if (panel.isConnected) {
        history.pushState(null, "", keyLink(db, key));
        this.#database.value = String(db);
        this.#open({ db, key }, "Created.");
      }
      void this.#search();
    });
    this.#shown = null;
    this.#tree?.select(null);
    this.#show(panel);
    panel.querySelector("input")?.focus();
  }

  /**
   * @param {boolean} isAnywhere whether the query may match anywhere in a key
   * @returns {Promise<void>}
   */
  async #search(isAnywhere = false) {
    const [db, query] = [Number(this.#database.value), this.#query.value];
    const { prefix, pattern } = parseQuery(isAnywhere ? `*${escapeAll(literal(query))}*` : query);
    const separators = pattern.length > 0 ? "" : this.#separators.value;
    const tree = new KeyTree(
      { db, prefix, pattern, separators, type: this.#type.value },
      this.#opened,
    );
    this.#tree = tree;
    tree.select(this.#shown);
    this.#status.show("Searching…");
    const [failure, elsewhere] = await Promise.all([
      tree.load().catch(describe),
      searchElsewhere(query, literal(query)),
    ]);
    if (this.#tree !== tree) return;
    this.#elsewhere.replaceChildren(...elsewhere);
    if (failure) {
      // A user who may not list keys can still open one by its name.
      const link = html("a", { href: keyLink(db, literal(query)) }, "Open the key with this name");
      this.#results.replaceChildren(query && link);
      return this.#status.show(failure, true);
    }
    // A question mark may be part of a name, such as a URL.
    const canWiden = !isAnywhere && /^[^*]+$/.test(query);
    if (canWiden && tree.keys === 0) return this.#search(true);
    const hadFocus = [this.#results, this.#status.element].some((it) =>
      it.matches(":focus-within"),
    );
    this.#results.replaceChildren(tree.element);
    const widen = button("Search anywhere in the name", () => this.#search(true), {
      class: "more",
    });
    const note = isAnywhere ? " with this text anywhere in the name" : "";
    this.#status.element.replaceChildren(tree.summary, canWiden ? widen : note);
    if (hadFocus) tree.element.querySelector("a")?.focus();
  }
}
