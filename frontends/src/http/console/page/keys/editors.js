// Form fields for bytes and JSON. A field that the user does not change returns the same value.

import { encode, escape, plainText, unescape, unescapeName, withHexEscapes } from "../bytes.js";
import { html } from "../dom.js";
import { markUnsaved } from "../fields.js";
import { compact, indent, syntaxError } from "./json.js";

/** @typedef {{element: HTMLElement, read: () => Uint8Array}} Editor */

/** A text area is slow with megabytes. */
export const EDITABLE_BYTES_MAX = 256 << 10;
const ESCAPES_HINT = "Escapes: \\xHH, \\n, \\r, \\t and \\\\";
export const VERBATIM = { spellcheck: "false", autocapitalize: "off", autocomplete: "off" };

/**
 * @param {string} text
 * @returns {number} the height of a text area for it
 */
function rowsFor(text) {
  return Math.min(20, Math.max(4, text.split("\n").length + 1, Math.ceil(text.length / 70)));
}

/**
 * Edits one line of text, which is taken as typed. If it contains \xHH, the user can choose to have
 * that read as a byte.
 * @param {string} label
 * @param {Uint8Array} bytes
 * @returns {Editor & {input: HTMLInputElement}}
 */
export function lineEditor(label, bytes = new Uint8Array()) {
  const input = html("input", { ...VERBATIM, value: withHexEscapes(escape(bytes)) });
  const hasEscape = () => /\\x[0-9a-fA-F]{2}/.test(input.value);
  const escapes = html("input", { type: "checkbox", checked: hasEscape() });
  const choice = html("label", { class: "inline" }, escapes, "Read \\xHH as a byte");
  const update = () => {
    choice.hidden = !hasEscape();
    markUnsaved(input, input.value !== input.defaultValue);
  };
  input.addEventListener("input", update);
  update();
  const element = html("div", { class: "stack" }, html("label", {}, label, input), choice);
  return { element, input, read: () => (escapes.checked ? unescapeName : encode)(input.value) };
}

/**
 * Edits bytes as formatted JSON or plain text if that is lossless, and otherwise with escapes.
 * @param {string} label
 * @param {Uint8Array} bytes
 * @returns {Editor}
 */
export function bytesEditor(label, bytes = new Uint8Array()) {
  const area = html("textarea", VERBATIM);
  const isJson = (/** @type {string | null} */ text) =>
    text !== null && /^[[{][^\n]*\n?$/.test(text) && !syntaxError(text);
  const options = [
    html("option", { value: "text" }, "Text"),
    html("option", { value: "escapes" }, ESCAPES_HINT),
    isJson(plainText(bytes)) && html("option", { value: "json" }, "JSON, saved on one line"),
  ];
  const choice = html("select", {}, ...options);
  let [mode, shown] = ["", ""];
  const show = (/** @type {string} */ wanted) => {
    const plain = wanted === "escapes" ? null : plainText(bytes);
    if (plain === null) [mode, shown] = ["escapes", escape(bytes)];
    else if (wanted === "json" && isJson(plain)) [mode, shown] = ["json", indent(plain)];
    else [mode, shown] = ["text", plain];
    [choice.value, area.value, area.rows] = [mode, shown, rowsFor(shown)];
  };
  const read = () => {
    if (area.value === shown) return bytes;
    if (mode === "escapes") return unescape(area.value);
    if (mode === "text") return encode(area.value);
    return encode(compact(area.value) + (bytes.at(-1) === 0x0a ? "\n" : ""));
  };
  choice.addEventListener("change", () => {
    bytes = mode === "json" && syntaxError(area.value) ? encode(area.value) : read();
    show(choice.value);
  });
  show("json");
  const stored = bytes;
  area.addEventListener("input", () => markUnsaved(area, area.value !== shown || bytes !== stored));
  const view = html("label", { class: "inline" }, "Show as", choice);
  return { element: html("div", { class: "stack" }, html("label", {}, label, area), view), read };
}

/**
 * @param {string} text
 * @returns {Editor & {format: () => void}}
 */
export function jsonEditor(text) {
  const area = html("textarea", { ...VERBATIM, rows: rowsFor(text) });
  area.value = text;
  area.addEventListener("input", () => markUnsaved(area, area.value !== text));
  return {
    element: html("label", {}, "Document", area),
    read: () => encode(compact(area.value)),
    format() {
      area.value = indent(area.value);
      area.rows = rowsFor(area.value);
    },
  };
}
