// Shows and edits a string.

import { call, expectSuccess, pipeline } from "../api.js";
import { escape, formatSize, plainText } from "../bytes.js";
import { button, form, html } from "../dom.js";
import { text } from "../resp.js";
import { EDITABLE_BYTES_MAX, bytesEditor } from "./editors.js";
import { PART_BYTES, pager } from "./pager.js";

/** @import { Context } from "./panel.js" */

const STRING_BYTES_MAX = 257 << 20;

/**
 * @param {Context} context
 * @returns {Promise<HTMLElement[]>}
 */
export async function stringValue(context) {
  const { db, key, act, saved } = context;
  const [length, start] = await pipeline(db, [
    ["STRLEN", key],
    ["GETRANGE", key, 0, EDITABLE_BYTES_MAX],
  ]);
  // A user may have only the permission for GET.
  const isDenied = start.type === "-" && text(start).startsWith("NOPERM");
  const old = (isDenied ? await call(db, ["GET", key]) : expectSuccess(start)).bytes;
  const size = Number(text(length)) || old.length;
  const isLarge = old.length > EDITABLE_BYTES_MAX;
  const [digest] = isLarge ? await pipeline(db, [["DIGEST", key]]) : [];
  const save = async (/** @type {Uint8Array} */ bytes) => {
    // The condition keeps it from overwriting another client's write, or reviving an expired key.
    let condition = isLarge ? ["IFDEQ", digest.bytes] : ["IFEQ", old];
    // DIGEST needs its own permission.
    if (isLarge && digest.type === "-") {
      if (!confirm("Replace the value, even if another client has changed it?")) return "";
      condition = ["XX"];
    }
    const reply = await call(db, ["SET", key, bytes, ...condition, "KEEPTTL"]);
    if (reply.type === "_") throw new Error("Not saved: the key has changed. Reload it first.");
    return saved("Saved.");
  };
  const summary = html("p", { class: "muted" }, `string, ${formatSize(size)}`);
  const actions = html("div", { class: "row" }, ...fileButtons(context, save));
  if (isLarge) return [summary, await stringParts(context, size), actions];
  const editor = bytesEditor("Value", old);
  actions.prepend(html("button", { class: "primary" }, "Save"));
  const submit = () => act(async () => save(editor.read()));
  return [summary, form(submit, { class: "stack" }, editor.element, actions)];
}

/**
 * @param {Context} context
 * @param {number} size
 * @returns {Promise<HTMLElement>}
 */
async function stringParts(context, size) {
  const { db, key } = context;
  const pages = await pager(context, "0", async (position) => {
    const [start, end] = [Number(position), Math.min(size, Number(position) + PART_BYTES)];
    const { bytes } = await call(db, ["GETRANGE", key, start, end - 1]);
    const note =
      `Bytes ${start.toLocaleString()} to ${end.toLocaleString()}. To edit a value above ` +
      `${formatSize(EDITABLE_BYTES_MAX)}, download it and replace it.`;
    const part = html("pre", { tabindex: 0 }, plainText(bytes) ?? escape(bytes));
    const content = html("div", {}, part, html("p", { class: "muted" }, note));
    return { content, next: end < size ? String(end) : null };
  });
  return pages.element;
}

/**
 * @param {Context} context
 * @param {(bytes: Uint8Array) => Promise<string>} save
 * @returns {HTMLElement[]}
 */
function fileButtons({ db, key, act }, save) {
  const download = async () => {
    const reply = await call(db, ["GET", key], { bytesMax: STRING_BYTES_MAX });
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
    return save(new Uint8Array(await file.arrayBuffer()));
  };
  picker.addEventListener("change", () => act(replace));
  const choose = button("Replace from file", () => picker.click());
  return [button("Download", () => act(download)), choose, picker];
}
