// The consumer groups of a stream, and the entries that a group has delivered without an XACK.

import { call } from "../api.js";
import { previewName } from "../bytes.js";
import { button, describe, html, table } from "../dom.js";
import { text } from "../resp.js";
import { pager } from "./pager.js";

/** @import { Child } from "../dom.js" */
/** @import { Reply } from "../resp.js" */
/** @import { Context } from "./panel.js" */

const PAGE_ROWS = 100;
const NAME_BYTES_MAX = 100;

/** @type {(reply: Reply) => string} */
const cell = ({ type, bytes }) => (type === "_" ? "unknown" : previewName(bytes, NAME_BYTES_MAX));

/** @type {(headings: string[], rows: Child[][]) => HTMLElement} */
const list = (headings, rows) =>
  rows.length > 0
    ? html("div", { class: "groups", tabindex: 0 }, table(headings, rows))
    : html("p", { class: "muted" }, "None.");

/**
 * Shows an error in place of the groups, because a user may be allowed to read only the entries.
 * @param {Context} context
 * @returns {Promise<HTMLElement>}
 */
export async function streamGroups(context) {
  const pending = html("div", { class: "stack" });
  const groups = await groupPages(context, pending).catch(describe);
  const title = "Consumer groups";
  const parts = [html("h3", {}, title), groups, pending];
  return html("section", { class: "stack", "aria-label": title }, ...parts);
}

/**
 * @param {Context} context
 * @param {HTMLElement} pending the place for the pending entries of the selected group
 * @returns {Promise<HTMLElement>}
 */
async function groupPages(context, pending) {
  const { items } = await call(context.db, ["XINFO", "GROUPS", context.key]);
  const groups = items.map(({ items }) =>
    Object.fromEntries(items.flatMap((it, at) => (at % 2 ? [[text(items[at - 1]), it]] : []))),
  );
  /** @type {(name: Reply) => Promise<void>} */
  const select = async (name) => {
    const pages = await pendingPages(context, name.bytes).catch(describe);
    pending.replaceChildren(html("h3", {}, `Pending entries of ${cell(name)}`), pages);
  };
  const { element } = await pager(context, "0", async (at) => {
    const end = Number(at) + PAGE_ROWS;
    const rows = groups.slice(Number(at), end).map((group) => {
      const facts = ["consumers", "pending", "lag", "last-delivered-id"].map((it) => group[it]);
      const show = () => context.act(() => select(group.name));
      return [
        button(cell(group.name), show, { title: "Show pending entries" }),
        ...facts.map(cell),
      ];
    });
    const content = list(["Group", "Consumers", "Pending", "Lag", "Last delivered"], rows);
    return { content, next: end < groups.length ? String(end) : null };
  });
  const busy = groups.find((group) => text(group.pending) !== "0");
  if (busy) await select(busy.name);
  return element;
}

/**
 * @param {Context} context
 * @param {Uint8Array} group
 * @returns {Promise<HTMLElement>}
 */
async function pendingPages(context, group) {
  const { db, key } = context;
  const { element } = await pager(context, "-", async (at) => {
    const { items } = await call(db, ["XPENDING", key, group, at, "+", PAGE_ROWS + 1]);
    const rows = items.map((entry) => entry.items.map(cell));
    const content = list(["ID", "Consumer", "Idle (ms)", "Deliveries"], rows.slice(0, PAGE_ROWS));
    return { content, next: rows[PAGE_ROWS]?.[0] ?? null };
  });
  return element;
}
