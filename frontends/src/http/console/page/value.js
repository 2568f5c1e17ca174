// The panel of one key: its value, its TTL, and the forms that change them.

import { ApiError, call, expectSuccess, pipeline } from "./api.js";
import { encode, escape, formatSize, plainText, preview, unescape } from "./bytes.js";
import { StatusLine, button, card, form, html, table } from "./dom.js";
import { text } from "./resp.js";

/** @import { Command, Reply } from "./resp.js" */
/** @typedef {{db: number, key: Uint8Array, listChanged: () => void}} Target */
/** @typedef {Target & {status: StatusLine, reload: () => Promise<void>}} Context */

/** Longer strings are shown in parts, because a text area is slow with megabytes. */
const EDITABLE_BYTES_MAX = 256 << 10;
const PART_BYTES = 32 << 10;
const STRING_BYTES_MAX = 257 << 20;
const JSON_TYPE = "ReJSON-RL";
const PAGE_ELEMENTS = 100;
const CELL_BYTES_MAX = 1000;
const ESCAPES_HINT = "Escapes: \\xHH, \\n, \\r, \\t and \\\\";

/**
 * @param {Target} target
 * @returns {HTMLElement}
 */
export function keyPanel(target) {
  const { db, key } = target;
  const body = html("div", { class: "stack" });
  const status = new StatusLine();
  const name = html("p", { class: "name", tabindex: -1 }, preview(key, CELL_BYTES_MAX) || '""');
  const context = { ...target, status, reload };

  /** @returns {Promise<void>} */
  async function reload() {
    const [kind, ttl] = await pipeline(db, [
      ["TYPE", key],
      ["PTTL", key],
    ]);
    const type = text(expectSuccess(kind));
    const parts = [];
    if (type === "none") {
      parts.push(html("p", { class: "muted" }, "The key does not exist."));
    } else {
      const show = type === "string" ? stringValue : type === JSON_TYPE ? documentValue : elements;
      parts.push(...(await show(context, type)), ttlForm(context, ttl), footer(context));
    }
    const hadFocus = body.contains(document.activeElement);
    body.replaceChildren(...parts);
    if (hadFocus) name.focus();
  }

  void status.run(reload);
  return card(`Key in database ${db}`, name, body, status.element);
}

/**
 * @param {Target} target
 * @returns {HTMLElement}
 */
export function newKeyPanel({ db, listChanged }) {
  const name = html("input", { required: true, title: ESCAPES_HINT, spellcheck: "false" });
  const editor = stringEditor(new Uint8Array());
  const status = new StatusLine();
  const create = async () => {
    const reply = await call(db, ["SET", unescape(name.value), editor.read(), "NX"]);
    if (reply.type === "_") throw new Error("A key with this name exists already.");
    listChanged();
    return "Created.";
  };
  const submit = html("div", { class: "row" }, html("button", { class: "primary" }, "Create"));
  const fields = [html("label", {}, "Name", name), ...editor.fields, submit];
  const content = form(() => status.run(create), { class: "stack" }, ...fields);
  return card(`New string in database ${db}`, content, status.element);
}

/**
 * Edits bytes as plain text if that is lossless, and otherwise with escapes.
 * @param {Uint8Array} bytes
 * @returns {{fields: HTMLElement[], read: () => Uint8Array}}
 */
function stringEditor(bytes) {
  const area = html("textarea", { rows: 10, spellcheck: "false" });
  const usesEscapes = html("input", { type: "checkbox" });
  /** @type {(content: Uint8Array) => void} */
  const show = (content) => {
    const plain = usesEscapes.checked ? null : plainText(content);
    usesEscapes.checked = plain === null;
    area.value = plain ?? escape(content);
  };
  show(bytes);
  usesEscapes.addEventListener("change", () => {
    show(usesEscapes.checked ? encode(area.value) : unescape(area.value));
  });
  const option = html("label", { class: "inline muted" }, usesEscapes, ESCAPES_HINT);
  const read = () => (usesEscapes.checked ? unescape(area.value) : encode(area.value));
  return { fields: [html("label", {}, "Value", area), option], read };
}

/**
 * @param {Context} context
 * @returns {Promise<HTMLElement[]>}
 */
async function stringValue(context) {
  const { db, key, status, reload } = context;
  const [length, start] = await pipeline(db, [
    ["STRLEN", key],
    ["GETRANGE", key, 0, EDITABLE_BYTES_MAX],
  ]);
  const old = expectSuccess(start).bytes;
  const size = Number(text(length)) || old.length;
  const summary = html("p", { class: "muted" }, `string, ${formatSize(size)}`);
  const files = fileButtons(context);
  if (old.length > EDITABLE_BYTES_MAX) {
    return [summary, await stringParts(context, size), html("div", { class: "row" }, ...files)];
  }
  const editor = stringEditor(old);
  const save = async () => {
    // IFEQ keeps the save from overwriting another client's write, or reviving an expired key.
    const reply = await call(db, ["SET", key, editor.read(), "IFEQ", old, "KEEPTTL"]);
    if (reply.type === "_") throw new Error("Not saved: the key has changed. Reload it first.");
    await reload();
    return "Saved.";
  };
  const actions = html(
    "div",
    { class: "row" },
    html("button", { class: "primary" }, "Save"),
    ...files,
  );
  return [summary, form(() => status.run(save), { class: "stack" }, ...editor.fields, actions)];
}

/**
 * @param {Context} context
 * @param {number} size
 * @returns {Promise<HTMLElement>}
 */
function stringParts(context, size) {
  const { db, key } = context;
  return pager(context, "0", async (position) => {
    const [start, end] = [Number(position), Math.min(size, Number(position) + PART_BYTES)];
    const { bytes } = await call(db, ["GETRANGE", key, start, end - 1]);
    const note =
      `Bytes ${start.toLocaleString()} to ${end.toLocaleString()}. To edit a value above ` +
      `${formatSize(EDITABLE_BYTES_MAX)}, download it and replace it.`;
    const part = html("pre", { tabindex: 0 }, plainText(bytes) ?? escape(bytes));
    const content = html("div", {}, part, html("p", { class: "muted" }, note));
    return { content, next: end < size ? String(end) : null };
  });
}

/**
 * @param {Context} context
 * @returns {HTMLElement[]}
 */
function fileButtons({ db, key, status, reload }) {
  const download = async () => {
    const reply = await call(db, ["GET", key], STRING_BYTES_MAX);
    if (reply.type === "_") throw new Error("The key does not exist any more.");
    const file = new Blob([reply.bytes.slice()], { type: "application/octet-stream" });
    const href = URL.createObjectURL(file);
    html("a", { href, download: "value.bin" }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
  };
  const picker = html("input", { type: "file", hidden: true });
  const replace = async () => {
    const file = picker.files?.[0];
    if (!file) return;
    picker.value = "";
    if (file.size > STRING_BYTES_MAX) throw new Error("The file exceeds the largest value size.");
    const bytes = new Uint8Array(await file.arrayBuffer());
    const reply = await call(db, ["SET", key, bytes, "XX", "KEEPTTL"]);
    if (reply.type === "_") throw new Error("Not saved: the key does not exist any more.");
    await reload();
    return "Saved.";
  };
  picker.addEventListener("change", () => status.run(replace));
  const choose = button("Replace from file", () => picker.click());
  return [button("Download", () => status.run(download)), choose, picker];
}

/**
 * Shows a JSON document. The node formats it, because JavaScript would round large integers.
 * @param {Context} context
 * @returns {Promise<HTMLElement[]>}
 */
async function documentValue(context) {
  const { db, key } = context;
  const summary = html("p", { class: "muted" }, "JSON document");
  const format = ["INDENT", "  ", "NEWLINE", "\n", "SPACE", " "];
  /** @type {string} */
  let formatted;
  try {
    formatted = text(await call(db, ["JSON.GET", key, ...format]));
  } catch (error) {
    if (!(error instanceof ApiError && error.code === "too_large")) throw error;
    return [summary, html("p", {}, "It is too large to show. Read parts of it with JSON.GET.")];
  }
  const pages = await pager(context, "0", async (position) => {
    const start = Number(position);
    // A page ends with a line, unless that is longer than the page.
    const lineEnd = formatted.lastIndexOf("\n", start + PART_BYTES) + 1;
    const isLast = start + PART_BYTES >= formatted.length;
    const end = isLast || lineEnd <= start ? start + PART_BYTES : lineEnd;
    const content = html("pre", { tabindex: 0 }, formatted.slice(start, end));
    return { content, next: isLast ? null : String(end) };
  });
  return [summary, pages];
}

/**
 * How to read one type of collection, a page at a time.
 * @typedef {object} Collection
 * @property {string} size the command that counts its elements
 * @property {string[]} headings
 * @property {string} first the position of the first page
 * @property {(key: Uint8Array, at: string, count: number) => Command} read
 * @property {(items: Reply[], at: string, count: number) => Page} parse
 * @typedef {{rows: string[][], next: string | null}} Page
 */

/** @type {(reply: Reply) => string} */
const cell = (reply) => preview(reply.bytes, CELL_BYTES_MAX);
/** @type {(items: Reply[]) => string[][]} */
const pairs = (items) =>
  items.flatMap((it, at) => (at % 2 ? [[cell(items[at - 1]), cell(it)]] : []));
/** @type {(cursor: Reply, rows: string[][]) => Page} */
const scanned = (cursor, rows) => ({ rows, next: text(cursor) === "0" ? null : text(cursor) });
/** @type {(rows: string[][], at: string, count: number) => Page} */
const ranged = (rows, at, count) => ({
  rows: rows.slice(0, count).map((row, offset) => [String(Number(at) + offset), ...row]),
  next: rows.length > count ? String(Number(at) + count) : null,
});

/** @type {Record<string, Collection>} A range reads one more element, to see if a page follows. */
const COLLECTIONS = {
  hash: {
    size: "HLEN",
    headings: ["Field", "Value"],
    first: "0",
    read: (key, at, count) => ["HSCAN", key, at, "COUNT", count],
    parse: ([cursor, found]) => scanned(cursor, pairs(found.items)),
  },
  set: {
    size: "SCARD",
    headings: ["Member"],
    first: "0",
    read: (key, at, count) => ["SSCAN", key, at, "COUNT", count],
    parse: ([cursor, found]) =>
      scanned(
        cursor,
        found.items.map((item) => [cell(item)]),
      ),
  },
  list: {
    size: "LLEN",
    headings: ["Index", "Element"],
    first: "0",
    read: (key, at, count) => ["LRANGE", key, at, Number(at) + count],
    parse: (items, at, count) =>
      ranged(
        items.map((item) => [cell(item)]),
        at,
        count,
      ),
  },
  zset: {
    size: "ZCARD",
    headings: ["Rank", "Member", "Score"],
    first: "0",
    read: (key, at, count) => ["ZRANGE", key, at, Number(at) + count, "WITHSCORES"],
    parse: (items, at, count) => ranged(pairs(items), at, count),
  },
  stream: {
    size: "XLEN",
    headings: ["ID", "Fields"],
    first: "-",
    read: (key, at, count) => ["XRANGE", key, at, "+", "COUNT", count + 1],
    parse: (items, _, count) => ({
      rows: items.slice(0, count).map(({ items: [id, fields] }) => {
        const lines = pairs(fields.items.slice(0, 2 * PAGE_ELEMENTS)).map((it) => it.join(": "));
        if (fields.items.length > 2 * PAGE_ELEMENTS) lines.push("…");
        return [text(id), lines.join("\n")];
      }),
      next: items.length > count ? text(items[count].items[0]) : null,
    }),
  },
};

/**
 * @param {Context} context
 * @param {string} type
 * @returns {Promise<HTMLElement[]>}
 */
async function elements(context, type) {
  const { db, key } = context;
  const { size, headings, first, read, parse } = COLLECTIONS[type];
  const length = Number(text(await call(db, [size, key])));
  const pages = await pager(context, first, async (at) => {
    for (let count = PAGE_ELEMENTS; ; count /= 10) {
      try {
        const { rows, next } = parse((await call(db, read(key, at, count))).items, at, count);
        const frame = { class: "elements", tabindex: 0 };
        return { content: html("div", frame, table(headings, rows)), next };
      } catch (error) {
        // Large elements need smaller pages.
        if (!(error instanceof ApiError && error.code === "too_large" && count > 1)) throw error;
      }
    }
  });
  const unit = length === 1 ? "element" : "elements";
  return [html("p", { class: "muted" }, `${type}, ${length.toLocaleString()} ${unit}`), pages];
}

/**
 * Shows one page at a time, with buttons for its neighbours.
 * @param {Context} context
 * @param {string} first
 * @param {(at: string) => Promise<{content: HTMLElement, next: string | null}>} load
 * @returns {Promise<HTMLElement>}
 */
async function pager({ status }, first, load) {
  const page = html("div");
  /** @type {string[]} */
  let path = [];
  /** @type {string | null} */
  let next = null;
  /** @type {(positions: string[]) => Promise<void>} */
  const show = async (positions) => {
    const loaded = await load(positions[positions.length - 1]);
    [path, next] = [positions, loaded.next];
    page.replaceChildren(loaded.content);
    back.ariaDisabled = String(path.length === 1);
    forward.ariaDisabled = String(next === null);
    buttons.hidden = path.length === 1 && next === null;
  };
  const go = (/** @type {string[]} */ positions) => status.run(() => show(positions));
  const back = button("Previous", () => path.length > 1 && go(path.slice(0, -1)));
  const forward = button("Next", () => next !== null && go([...path, next]));
  const buttons = html("div", { class: "row" }, back, forward);
  await show([first]);
  return html("div", { class: "stack" }, page, buttons);
}

/**
 * @param {Context} context
 * @param {Reply} ttl the reply to PTTL
 * @returns {HTMLElement}
 */
function ttlForm({ db, key, status }, ttl) {
  const seconds = html("input", { type: "number", min: 1, step: 1, required: true });
  /** @type {(reply: Reply) => void} */
  const show = (reply) => {
    const ms = Number(text(reply));
    seconds.placeholder = reply.type === "-" ? "unknown" : "no expiry";
    seconds.value = ms >= 0 ? String(Math.ceil(ms / 1000)) : "";
  };
  show(ttl);
  // The value is not reloaded, which would discard an unsaved edit.
  /** @type {(command: Command, done: string) => Promise<void>} */
  const change = (command, done) =>
    status.run(async () => {
      const [reply, now] = await pipeline(db, [command, ["PTTL", key]]);
      show(now);
      if (text(expectSuccess(reply)) === "1") return done;
      return text(now) === "-2" ? "The key does not exist any more." : "The key has no TTL.";
    });
  return form(
    () => change(["EXPIRE", key, seconds.valueAsNumber], "TTL set."),
    { class: "row" },
    html("label", {}, "TTL in seconds", seconds),
    html("button", {}, "Set TTL"),
    button("Remove TTL", () => change(["PERSIST", key], "TTL removed.")),
  );
}

/**
 * @param {Context} context
 * @returns {HTMLElement}
 */
function footer({ db, key, status, reload, listChanged }) {
  const remove = async () => {
    if (!confirm(`Delete ${preview(key, 200)} from database ${db}?`)) return;
    await call(db, ["DEL", key]);
    listChanged();
    await reload();
    return "Deleted.";
  };
  return html(
    "div",
    { class: "row" },
    button("Reload", () => status.run(reload)),
    button("Delete", () => status.run(remove), { class: "danger" }),
  );
}
