// The command prompt. Each line runs on a new connection, so the prompt itself keeps the selected
// database and the commands of an open transaction.

import { pipeline } from "../api.js";
import { concat, encode, escape, plainText, preview, unescape } from "../bytes.js";
import { button, card, describe, form, html } from "../dom.js";
import { CHECK, clusterError, hasCode } from "../errors.js";
import { text } from "../resp.js";
import { sharding } from "../shards.js";
import { Docs } from "./docs.js";
import { CommandLine } from "./line.js";

/** @import { Reply } from "../resp.js" */

const STRING_BYTES_MAX = 16 << 10;
const LINES_MAX = 1000;
const CHARS_MAX = 500_000;
const REPLIES_MAX = 100;
/** Their effect would end with the connection, while their reply suggests otherwise. */
const CONNECTION_COMMANDS = /^(auth|hello|reset|quit|watch|monitor|[ps]?subscribe)$/;
/** By command, or by command and subcommand. */
const QUESTIONS = new Map([
  ["acl deluser", "Delete these users, and disconnect their clients?"],
  ["acl load", "Replace all users with those in the ACL file?"],
  ["acl setuser", "Change this user's access, for all its clients?"],
  ["client kill", "Disconnect these clients?"],
  ["client pause", "Pause the commands of other clients?"],
  ["cluster failover", "Transfer leadership to another node?"],
  ["config set", "Change this setting, for all clients?"],
  ["failover", "Transfer leadership to another node?"],
  ["flushall", "Delete every key in all databases?"],
  ["function delete", "Delete this function library?"],
  ["script flush", "Delete all cached scripts?"],
  ["shutdown", "Shut down the node that runs this prompt's commands?"],
  ["swapdb", "Swap all keys of these two databases, for all clients?"],
]);
/** A word: unquoted text, which may end with text in double or single quotes. */
const WORD = /([^ \t"']*)(?:"((?:\\.|[^"\\])*)"|'((?:\\'|[^'])*)')?(?:[ \t]+|$)/suy;
const QUOTING_HINT = `a closing quote must end its word. Write JSON as '{"a":1}'`;

/**
 * Splits a line into words, with the quoting of redis-cli.
 * @param {string} line
 * @returns {Uint8Array[]}
 */
function split(line) {
  const words = [];
  for (WORD.lastIndex = 0; WORD.lastIndex < line.length;) {
    const match = WORD.exec(line);
    if (!match) throw new Error(`unbalanced quotes: ${QUOTING_HINT}`);
    const [, bare, double = "", single = ""] = match;
    words.push(concat([encode(bare + single.replaceAll("\\'", "'")), unescape(double, /./s)]));
  }
  return words;
}

/**
 * Yields the lines of a reply, in the layout of redis-cli.
 * @param {Reply} reply
 * @returns {Generator<string>}
 */
function* lines(reply) {
  const { type, bytes, items } = reply;
  if (type === "_") yield "(nil)";
  else if (type === ":") yield `(integer) ${text(reply)}`;
  else if (type === "-")
    yield `(error) ${clusterError(text(reply))?.message ?? plainText(bytes) ?? escape(bytes)}`;
  else if (type === "$") yield `"${preview(bytes, STRING_BYTES_MAX).replaceAll('"', '\\"')}"`;
  else if (type !== "*") yield plainText(bytes) ?? escape(bytes);
  else if (items.length === 0) yield "(empty array)";
  for (const [position, item] of items.entries()) {
    let prefix = `${position + 1}) `.padStart(String(items.length).length + 2);
    for (const line of lines(item)) {
      yield prefix + line;
      prefix = " ".repeat(prefix.length);
    }
  }
}

/**
 * A report such as INFO or CLIENT LIST is easier to read with real line breaks.
 * @param {Reply} reply
 * @returns {string[] | null} its first lines, or null if the reply is no report
 */
function reportLines(reply) {
  if (reply.type !== "$" || reply.bytes.at(-1) !== 0x0a) return null;
  const report = text(reply).replace(/\r?\n$/, "");
  const first = report.split(/\r?\n/, LINES_MAX + 1);
  const isPlain = (/** @type {string} */ line) =>
    line.length <= STRING_BYTES_MAX && !/[\p{C}\ufffd]/u.test(line);
  return first.every(isPlain) ? first : null;
}

/**
 * @param {Reply} reply
 * @returns {string}
 */
function format(reply) {
  let [output, count] = ["", 0];
  for (const line of reportLines(reply) ?? lines(reply)) {
    if (count++ === LINES_MAX || output.length > CHARS_MAX) return `${output}… (truncated)`;
    output += `${line}\n`;
  }
  return output;
}

/**
 * @param {Uint8Array[]} words
 * @param {number} db
 * @returns {string | undefined} the question to ask before a command that affects many keys or
 *   other clients
 */
function questionFor(words, db) {
  const [name, ...args] = words.map((word) => escape(word).toLowerCase());
  if (name === "flushdb") return `Delete every key in database ${db}?`;
  if (name === "function" && args.includes("flush")) return "Delete all function libraries?";
  if (name === "ft.dropindex" && args[1] === "dd") return "Delete every key in this index?";
  if (name === "eval" && /flush(all|db)|swapdb/.test(args[0])) {
    return "Run a script that may delete or replace every key?";
  }
  return QUESTIONS.get(name) ?? QUESTIONS.get(`${name} ${args[0]}`);
}

export class PromptView {
  #output = html("div", { class: "output", role: "log", tabindex: 0, "aria-label": "Replies" });
  #sign = html("span", { "aria-hidden": "true" }, "db0>");
  #docs = new Docs();
  #line = new CommandLine(this.#docs);
  #db = 0;
  /** @type {Uint8Array[][] | null} */
  #transaction = null;
  #previous = Promise.resolve();
  #cancellation = new AbortController();
  #cancelButton = button("Cancel", () => this.#cancel(), { "aria-disabled": "true" });

  /** @param {AbortSignal} ended */
  constructor(ended) {
    const { input, hint, list } = this.#line;
    const run = html("button", { class: "primary" }, "Run");
    const controls = [this.#sign, input, run, this.#cancelButton, list];
    const line = form(() => this.#submit(), { class: "row prompt" }, ...controls);
    const usage =
      "Redis commands, quoted as in redis-cli. Tab completes, the arrow keys recall earlier " +
      "lines, Ctrl-C cancels, and HELP describes a command.";
    this.element = card(
      "Command prompt",
      html("p", { class: "muted" }, usage),
      this.#output,
      line,
      hint,
    );
    this.element.addEventListener("keydown", ({ ctrlKey, key }) => {
      // With a selection, these keys copy it.
      if (ctrlKey && key.toLowerCase() === "c" && !String(getSelection())) this.#cancel();
    });
    // A line that was typed ahead must not run as the next user.
    ended.addEventListener("abort", () => this.#cancel());
    // Commands also run without their documentation. HELP says why it is missing.
    input.addEventListener("focus", () =>
      this.#docs.load().then(
        () => this.#line.update(),
        () => {},
      ),
    );
  }

  /** @returns {void} */
  refresh() {
    this.#line.input.focus();
    // An element loses its scroll position when it leaves the document.
    this.#output.scrollTop = this.#output.scrollHeight;
  }

  /** @returns {void} */
  #submit() {
    const line = this.#line.take();
    if (!line) return;
    if (/^clear$/i.test(line)) return this.#output.replaceChildren();
    const result = html("pre", {}, "…");
    this.#output.append(html("div", {}, html("b", {}, `> ${line.slice(0, 2000)}`), result));
    if (this.#output.children.length > REPLIES_MAX) this.#output.firstChild?.remove();
    this.#output.scrollTop = this.#output.scrollHeight;
    const { signal } = this.#cancellation;
    // Lines run in order, also when they are typed ahead.
    this.#previous = this.#previous.then(async () => {
      this.#cancelButton.ariaDisabled = "false";
      const output = await this.#run(line, signal).catch((error) => {
        if (!hasCode(error, "unknown_outcome")) return `(error) ${describe(error)}`;
        return `(unknown) ${signal.aborted ? `Cancelled. ${CHECK}` : describe(error)}`;
      });
      this.#cancelButton.ariaDisabled = "true";
      result.textContent = output;
      result.classList.toggle("error", output.startsWith("(error)"));
      result.classList.toggle("warn", output.startsWith("(unknown)"));
      this.#sign.textContent = `db${this.#db}${this.#transaction ? "(TX)" : ""}>`;
      this.#output.scrollTop = this.#output.scrollHeight;
    });
  }

  /**
   * Cancels the running line, and those that were typed ahead.
   * @returns {void}
   */
  #cancel() {
    this.#cancellation.abort();
    this.#cancellation = new AbortController();
  }

  /**
   * @param {string} line
   * @param {AbortSignal} signal
   * @returns {Promise<string>}
   */
  async #run(line, signal) {
    if (signal.aborted) return "Cancelled.";
    const words = split(line);
    const name = escape(words[0]).toLowerCase();
    if (CONNECTION_COMMANDS.test(name)) {
      throw new Error(`${name.toUpperCase()} needs a lasting connection; use redis-cli`);
    }
    if (name === "help") {
      await this.#docs.load();
      return this.#docs.help(words.slice(1).map((word) => escape(word).toUpperCase()));
    }
    const question = questionFor(words, this.#db);
    const scope = sharding.map ? ` Only shard ${sharding.map.shard} is affected.` : "";
    if (question && !confirm(question + scope)) return "Cancelled.";
    // The queue is not sent: its commands would run if the node refused the MULTI.
    if (this.#transaction && name === "discard") {
      this.#transaction = null;
      return "OK";
    }
    if (this.#transaction && name !== "exec") {
      if (name === "select") throw new Error("the prompt cannot run SELECT in a transaction");
      this.#transaction.push(words);
      return "QUEUED";
    }
    const commands = [...(this.#transaction ?? []), words];
    this.#transaction = null;
    const replies = await pipeline(this.#db, commands, { signal });
    const last = replies[replies.length - 1];
    const error = last.type === "-" && clusterError(text(last));
    if (error) throw error;
    if (name === "multi" && last.type !== "-") this.#transaction = [words];
    if (name === "select" && last.type !== "-") this.#db = Number(escape(words[1]));
    return replies
      .filter((reply) => reply === last || reply.type === "-")
      .map(format)
      .join("");
  }
}
