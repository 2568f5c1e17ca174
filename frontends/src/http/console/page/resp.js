// The Redis protocol: encodes commands, and parses RESP2 and RESP3 replies.

import { concat, encode } from "./bytes.js";

/** @typedef {Array<string | number | Uint8Array>} Command */
/**
 * @typedef {object} Reply
 * @property {string} type the RESP marker; "_" for every kind of null
 * @property {Uint8Array} bytes the string, number or error
 * @property {Reply[]} items the elements of an aggregate; a map is flattened
 */

const LINE_END = encode("\r\n");
const NO_BYTES = new Uint8Array();
const decoder = new TextDecoder();

/**
 * @param {Command[number]} word
 * @returns {Uint8Array}
 */
export function toBytes(word) {
  return word instanceof Uint8Array ? word : encode(String(word));
}

/**
 * @param {Command[]} commands
 * @returns {Uint8Array<ArrayBuffer>}
 */
export function encodeCommands(commands) {
  const parts = commands.flatMap((command) => [
    encode(`*${command.length}\r\n`),
    ...command.flatMap((word) => {
      const bytes = toBytes(word);
      return [encode(`$${bytes.length}\r\n`), bytes, LINE_END];
    }),
  ]);
  return concat(parts);
}

/**
 * Returns the complete replies at the start of the input.
 * @param {Uint8Array} input
 * @returns {Reply[]}
 */
export function parseReplies(input) {
  let at = 0;

  /** @returns {Reply | null} null if the input ends first */
  function next() {
    const end = input.indexOf(10, at);
    if (end < 0) return null;
    const type = String.fromCharCode(input[at]);
    /** @type {Reply} */
    const reply = { type, bytes: input.subarray(at + 1, end - 1), items: [] };
    at = end + 1;
    if (!"$=*~>%".includes(type)) return reply;
    const length = Number(text(reply));
    reply.bytes = NO_BYTES;
    if (length < 0) return { ...reply, type: "_" };
    if ("$=".includes(type)) {
      reply.bytes = input.subarray(at, at + length);
      at += length + 2;
      return at <= input.length ? reply : null;
    }
    for (let left = type === "%" ? 2 * length : length; left > 0; left--) {
      const item = next();
      if (!item) return null;
      reply.items.push(item);
    }
    return reply;
  }

  const replies = [];
  for (let reply = next(); reply; reply = next()) replies.push(reply);
  return replies;
}

/**
 * @param {Reply} reply
 * @returns {string}
 */
export function text(reply) {
  return decoder.decode(reply.bytes);
}
