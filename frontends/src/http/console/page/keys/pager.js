// Shows a large value one page at a time, with buttons for the neighbouring pages.

import { button, html } from "../dom.js";

/** @import { Context } from "./panel.js" */
/** @typedef {(at: string) => Promise<{content: HTMLElement, next: string | null}>} Load */

/** The size of a page of text. */
export const PART_BYTES = 32 << 10;

/**
 * @param {Context} context
 * @param {string} first the position of the first page
 * @param {Load} load
 * @returns {Promise<{element: HTMLElement, reload: () => Promise<void>}>}
 */
export async function pager({ act }, first, load) {
  const page = html("div");
  /** @type {string[]} */
  let path = [];
  /** @type {string | null} */
  let next = null;
  /** @type {(positions: string[]) => Promise<void>} */
  const show = async (positions) => {
    const loaded = await load(positions[positions.length - 1]);
    const scrolled = positions === path ? page.firstElementChild?.scrollTop : 0;
    [path, next] = [positions, loaded.next];
    page.replaceChildren(loaded.content);
    loaded.content.scrollTop = scrolled ?? 0;
    back.ariaDisabled = String(path.length === 1);
    forward.ariaDisabled = String(next === null);
    buttons.hidden = path.length === 1 && next === null;
  };
  const go = (/** @type {string[]} */ positions) => act(() => show(positions));
  const back = button("Previous", () => path.length > 1 && go(path.slice(0, -1)));
  const forward = button("Next", () => next !== null && go([...path, next]));
  const buttons = html("div", { class: "row" }, back, forward);
  await show([first]);
  return { element: html("div", { class: "stack" }, page, buttons), reload: () => show(path) };
}
