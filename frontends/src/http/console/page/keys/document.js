// Shows and edits a JSON document, or the part of it at a path.

import { call } from "../api.js";
import { formatSize } from "../bytes.js";
import { button, form, html } from "../dom.js";
import { hasCode } from "../errors.js";
import { mayDiscard } from "../fields.js";
import { text } from "../resp.js";
import { applyChange, onKey } from "./edit.js";
import { EDITABLE_BYTES_MAX, jsonEditor } from "./editors.js";
import { escapeInvisible } from "./json.js";
import { PART_BYTES, pager } from "./pager.js";

/** @import { Context } from "./panel.js" */

const LAYOUT = ["INDENT", "  ", "NEWLINE", "\n", "SPACE", " "];
const TOO_LARGE = `To edit, open a path to a part of at most ${formatSize(EDITABLE_BYTES_MAX)}.`;

/** @type {(text: string) => HTMLElement} */
const note = (text) => html("p", { class: "muted" }, text);

/**
 * @param {Context} context
 * @returns {Promise<HTMLElement[]>}
 */
export async function documentValue(context) {
  const title = "A JSONPath, such as $.items[0]";
  const input = html("input", { value: "$", required: true, pattern: "\\$.*", title });
  const body = html("div", { class: "stack" });
  const hint = note("Press Open to see this path.");
  let opened = "$";
  // Under another path, Save would seem to write there, but replace the part that is open.
  const hideIfOutdated = () => {
    body.hidden = input.value !== opened;
    hint.hidden = !body.hidden;
  };
  input.addEventListener("input", hideIfOutdated);
  /** @type {(path: string) => Promise<void>} */
  const show = async (path) => {
    body.replaceChildren(...(await part(context, path, () => show(path))));
    opened = path;
    hideIfOutdated();
  };
  await show("$");
  const chooser = form(
    () => mayDiscard(body) && context.act(() => show(input.value)),
    { class: "row" },
    html("label", { class: "inline grow" }, "Path", input),
    html("button", {}, "Open"),
  );
  return [note("JSON document"), chooser, hint, body];
}

/**
 * @param {Context} context
 * @param {string} path
 * @param {() => Promise<void>} reload
 * @returns {Promise<HTMLElement[]>}
 */
async function part(context, path, reload) {
  const { db, key, act, saved } = context;
  const read = ["JSON.GET", ...LAYOUT, path];
  const reply = await call(db, onKey(key, read)).catch((error) => {
    if (!hasCode(error, "too_large")) throw error;
  });
  if (!reply) return [note(`It is too large to show. ${TOO_LARGE}`)];
  // The reply is an array of the matches, each of which is indented by one level.
  const matches = escapeInvisible(text(reply));
  if (matches.length <= "[]".length) return [note("Nothing is at this path.")];
  if (/^ {2}\S.*,$/m.test(matches)) {
    return [await pages(context, matches), note("To edit, open a path with only one match.")];
  }
  const value = matches.slice(1, -1).replaceAll("\n  ", "\n").trim();
  if (value.length > EDITABLE_BYTES_MAX) return [await pages(context, value), note(TOO_LARGE)];
  const editor = jsonEditor(value);
  const save = async () => {
    const writes = [["JSON.SET", path, editor.read()]];
    if (await applyChange(context, { checks: [[read, reply.bytes]], writes })) {
      return saved("Saved.", reload);
    }
    throw new Error("Not saved: the document has changed. Reload it first.");
  };
  const format = button("Format", () => act(async () => editor.format()));
  const actions = html(
    "div",
    { class: "row" },
    html("button", { class: "primary" }, "Save"),
    format,
  );
  return [form(() => act(save), { class: "stack" }, editor.element, actions)];
}

/**
 * @param {Context} context
 * @param {string} formatted
 * @returns {Promise<HTMLElement>}
 */
async function pages(context, formatted) {
  const { element } = await pager(context, "0", async (position) => {
    const start = Number(position);
    // A page ends with a line, unless that is longer than the page.
    const lineEnd = formatted.lastIndexOf("\n", start + PART_BYTES) + 1;
    const isLast = start + PART_BYTES >= formatted.length;
    const end = isLast || lineEnd <= start ? start + PART_BYTES : lineEnd;
    const content = html("pre", { tabindex: 0 }, formatted.slice(start, end));
    return { content, next: isLast ? null : String(end) };
  });
  return element;
}
