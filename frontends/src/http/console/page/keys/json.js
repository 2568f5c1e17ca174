// JSON layout. It changes only whitespace, because parsing would round numbers and reorder members.

import { describe } from "../dom.js";

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Without a limit, the output of deep nesting would grow quadratically. */
const INDENT_LEVELS_MAX = 16;

/**
 * @param {string} text
 * @returns {string | null} the syntax error, if there is one
 */
export function syntaxError(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return describe(error);
  }
}

/**
 * Throws unless the text is JSON.
 * @param {string} text
 * @returns {string[]}
 */
function tokens(text) {
  const error = syntaxError(text);
  if (error) throw new Error(`This is not valid JSON, so nothing was changed. ${error}.`);
  return text.match(TOKEN) ?? [];
}

/**
 * @param {string} text
 * @returns {string}
 */
export function compact(text) {
  return tokens(text).join("");
}

/**
 * @param {string} text
 * @returns {string}
 */
export function indent(text) {
  let [output, depth, previous] = ["", 0, ""];
  for (const token of tokens(text)) {
    const [opened, closes] = [previous === "{" || previous === "[", token === "}" || token === "]"];
    depth += Number(opened) - Number(closes);
    if (opened !== closes || previous === ",") {
      output += `\n${"  ".repeat(Math.min(depth, INDENT_LEVELS_MAX))}`;
    }
    output += token === ":" ? ": " : token;
    previous = token;
  }
  return output;
}

/**
 * Escapes the characters that are invisible or reorder text.
 * @param {string} text JSON
 * @returns {string}
 */
export function escapeInvisible(text) {
  return text.replace(/(?![\n\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (character) =>
    character.replace(/./gs, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`),
  );
}
