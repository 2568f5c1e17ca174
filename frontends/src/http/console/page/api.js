// Requests to /ui/api/. The credentials are kept in memory only.

import { concat, encode, formatSize, toBase64 } from "./bytes.js";
import { ApiError, replyError } from "./errors.js";
import { encodeCommands, parseReplies, text } from "./resp.js";

/** @import { Command, Reply } from "./resp.js" */
/**
 * @typedef {object} Options
 * @property {number} [bytesMax] the limit on all replies together
 * @property {AbortSignal} [signal] closes the connection, which cancels a blocking command
 * @property {string} [node] in the playground, the node that gets the commands
 */

export { ApiError };

const REPLY_BYTES_MAX = 32 << 20;
const GET_TIMEOUT_MS = 4000;
const POST_TIMEOUT_MS = 40_000;

/** Fires "unauthorized" when a node rejects the credentials. */
export const session = new EventTarget();
/** @type {Record<string, string>} */
let authorization = {};

/**
 * @param {string} user
 * @param {string} password
 * @returns {void}
 */
export function setCredentials(user, password) {
  authorization = { Authorization: `Basic ${toBase64(encode(`${user}:${password}`))}` };
}

/** @returns {void} */
export function forgetCredentials() {
  authorization = {};
}

/**
 * Sends a GET, or a POST if there is content. Throws unless the status is 200.
 * @param {string} path
 * @param {{type: string, body: BodyInit, signal?: AbortSignal}} [content]
 * @param {boolean} mayWrite
 * @param {boolean} isPoll whether the node answers without waiting for a leader
 * @returns {Promise<Response>}
 */
async function send(path, content, mayWrite = content !== undefined, isPoll = !content) {
  const credentials = authorization;
  const timeout = AbortSignal.timeout(isPoll ? GET_TIMEOUT_MS : POST_TIMEOUT_MS);
  const response = await fetch(path, {
    method: content ? "POST" : "GET",
    headers: content ? { ...credentials, "Content-Type": content.type } : credentials,
    body: content?.body,
    signal: content?.signal ? AbortSignal.any([timeout, content.signal]) : timeout,
  }).catch(() => {
    throw lostReply(mayWrite);
  });
  if (response.ok) return response;
  // A proxy's error page has no code.
  const { error, message } = await response.json().catch(() => ({}));
  if (response.status === 401 && credentials === authorization) {
    session.dispatchEvent(new Event("unauthorized"));
  }
  const isLost = !error || !message || error === "unknown_outcome";
  throw isLost ? lostReply(mayWrite) : new ApiError(error, message);
}

/**
 * @param {boolean} mayWrite
 * @returns {ApiError}
 */
function lostReply(mayWrite) {
  if (mayWrite) return new ApiError("unknown_outcome");
  const remedy = "Check that it runs, or open the console of another node";
  return new ApiError("offline", `The node at ${location.host} does not answer. ${remedy}`);
}

/**
 * Posts JSON to a route that answers with one RESP reply. An error reply is thrown.
 * @param {string} path
 * @param {object} body
 * @param {boolean} mayWrite
 * @returns {Promise<Reply>}
 */
export async function callRoute(path, body, mayWrite = false) {
  const content = { type: "application/json", body: JSON.stringify(body) };
  const received = await (await send(path, content, mayWrite)).arrayBuffer().catch(() => []);
  const [reply] = parseReplies(new Uint8Array(received));
  if (!reply) throw lostReply(mayWrite);
  return expectSuccess(reply);
}

/**
 * @param {string} path
 * @param {object} [body] makes the request a POST
 * @returns {Promise<any>}
 */
export async function callJson(path, body) {
  const content = body && { type: "application/json", body: JSON.stringify(body) };
  return (await send(path, content)).json();
}

/**
 * Reads a route that waits for other nodes.
 * @param {string} path
 * @returns {Promise<any>}
 */
export async function callSlowJson(path) {
  return (await send(path, undefined, false, false)).json();
}

/**
 * @param {object[]} views the cluster as each member sees it
 * @returns {Promise<any>}
 */
export async function callVerdict(views) {
  const content = { type: "application/json", body: JSON.stringify({ views }) };
  return (await send("/ui/api/verdict", content, false, true)).json();
}

/**
 * Runs commands on one new connection, and returns one reply for each, including errors.
 * @param {number} db
 * @param {Command[]} commands
 * @param {Options} options
 * @returns {Promise<Reply[]>}
 */
export async function pipeline(db, commands, { bytesMax = REPLY_BYTES_MAX, signal, node } = {}) {
  const content = { type: "application/x-resp", body: encodeCommands(commands), signal };
  const query = node ? `id=${node}&db=${db}` : `db=${db}`;
  const reader = (await send(`/ui/api/commands?${query}`, content)).body?.getReader();
  const chunks = [];
  for (let size = 0; reader;) {
    // A broken stream counts as its end, which leaves replies missing.
    const chunk = (await reader.read().catch(() => null))?.value;
    if (!chunk) break;
    chunks.push(chunk);
    size += chunk.length;
    if (size > bytesMax) {
      await reader.cancel();
      const message = `the command ran, but its reply exceeds ${formatSize(bytesMax)}`;
      throw new ApiError("too_large", `${message}; use redis-cli`);
    }
  }
  const replies = parseReplies(concat(chunks));
  if (replies.length < commands.length) throw lostReply(true);
  return replies.slice(0, commands.length);
}

/**
 * Runs one command. An error reply is thrown.
 * @param {number} db
 * @param {Command} command
 * @param {Options} [options]
 * @returns {Promise<Reply>}
 */
export async function call(db, command, options) {
  return expectSuccess((await pipeline(db, [command], options))[0]);
}

/**
 * @param {Reply} reply
 * @returns {Reply}
 */
export function expectSuccess(reply) {
  if (reply.type === "-") throw replyError(text(reply));
  return reply;
}
