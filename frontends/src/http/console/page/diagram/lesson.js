// The texts of a course step: its paragraphs, its source code, and the effect of its planted bug.

import { html } from "../dom.js";

/**
 * @typedef {{name: string, file: string, source: string}} Excerpt
 * @typedef {[string, string]} Violation a property, and the event that has violated it
 */

/** @type {Record<string, string>} By the names in tests/support/raft/src/safety.rs. */
const PROPERTIES = {
  "Election Safety": "A term must have at most one leader.",
  "Leader Completeness": "Every later leader must have every committed entry.",
  "Log Matching": "Two logs that share an entry must be identical up to that entry.",
  "State Machine Safety": "All nodes must apply the same entries, each once and in order.",
  Linearizability: "A read must see every write that completed before the read began.",
  Liveness: "A majority of working nodes must be able to commit writes.",
};

/**
 * @param {string[]} paragraph a label and its Markdown
 * @returns {HTMLElement | null}
 */
export function paragraph([label, text]) {
  return text ? html("p", {}, html("b", {}, `${label}. `), ...inline(text)) : null;
}

/**
 * @param {string} text Markdown with only `code`, *emphasis* and links.
 *   A link is shown as its text, because the console does not serve the repository.
 * @returns {Array<HTMLElement | string>}
 */
export function inline(text) {
  return text
    .replace(/\[([^\]]*)\]\(.*?\)/g, "$1")
    .split(/(`.*?`|\*.*?\*)/)
    .map((part, at) =>
      at % 2 ? html(part[0] === "`" ? "code" : "em", {}, part.slice(1, -1)) : part,
    );
}

/**
 * @param {string} text Rust, or a diff of Rust
 * @returns {HTMLElement} with colours for comments, and for removed and added lines
 */
export function listing(text) {
  const lines = text.split("\n").map((line) => {
    const tone = /^\s*\/\//.test(line) ? "muted" : { "-": "error", "+": "good" }[line[0]];
    return html("span", { class: tone }, `${line}\n`);
  });
  return html("pre", { class: "scroll", tabindex: 0 }, ...lines);
}

/**
 * @param {Excerpt} excerpt
 * @returns {HTMLElement}
 */
export function excerpt({ name, file, source }) {
  const caption = html("p", {}, html("code", { class: "name" }, name), ` in ${file}`);
  return html("div", { class: "excerpt" }, caption, listing(source));
}

/**
 * @param {Violation} violation
 * @returns {HTMLElement}
 */
export function violation([property, how]) {
  const name = html("b", {}, `${property} is violated:`);
  return html("p", { class: "notice" }, name, ` ${how}. `, PROPERTIES[property]);
}
