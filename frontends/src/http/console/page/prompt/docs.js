// The commands' documentation from COMMAND DOCS: syntax, help texts and completions.

import { call } from "../api.js";
import { text } from "../resp.js";

/** @import { Reply } from "../resp.js" */
/**
 * @typedef {object} Doc
 * @property {string} name in upper case; a subcommand's has two words
 * @property {string} syntax the name and the arguments
 * @property {string} summary
 * @property {string} group
 * @property {string} complexity
 * @property {string[]} keywords
 * @property {number} positional the number of words before the first possible keyword
 * @typedef {{word: string, summary: string}} Suggestion
 */

/** @type {Doc[]} The prompt runs these itself. */
const BUILT_IN = [
  { name: "CLEAR", syntax: "CLEAR", summary: "Clear the output" },
  { name: "HELP", syntax: "HELP [command | @group]", summary: "Describe commands" },
].map((doc) => ({ ...doc, group: "prompt", complexity: "", keywords: [], positional: 1 }));

/** @type {(reply?: Reply) => Map<string, Reply>} */
const toMap = (reply) =>
  new Map(reply?.items.flatMap((it, at, all) => (at % 2 ? [[text(all[at - 1]), it]] : [])));
/** @type {(reply?: Reply) => string} */
const textOf = (reply) => (reply ? text(reply) : "");

/**
 * @param {Reply} reply
 * @returns {{syntax: string, keywords: string[]}}
 */
function parseArgument(reply) {
  const fields = toMap(reply);
  const [type, token] = [textOf(fields.get("type")), textOf(fields.get("token"))];
  const flags = fields.get("flags")?.items.map(text) ?? [];
  const parts = fields.get("arguments")?.items.map(parseArgument) ?? [];
  let value = parts.map((part) => part.syntax).join(type === "oneof" ? " | " : " ");
  if (type !== "pure-token") value ||= textOf(fields.get("display_text") ?? fields.get("name"));
  if (type === "oneof" && (token || flags.join() !== "optional")) value = `<${value}>`;
  let syntax = `${token} ${value}`.trim();
  if (flags.includes("multiple")) {
    syntax += ` [${flags.includes("multiple_token") ? syntax : value} ...]`;
  }
  return {
    syntax: flags.includes("optional") ? `[${syntax}]` : syntax,
    keywords: [token, ...parts.flatMap((part) => part.keywords)].filter(Boolean),
  };
}

/**
 * @param {Reply} [reply] a map of commands
 * @returns {Doc[]} the commands and their subcommands
 */
function parseCommands(reply) {
  return [...toMap(reply)].flatMap(([id, details]) => {
    const [words, fields] = [id.toUpperCase().split("|"), toMap(details)];
    const args = fields.get("arguments")?.items.map(parseArgument) ?? [];
    const firstOption = args.findIndex((it) => it.keywords.length > 0 || it.syntax[0] === "[");
    const doc = {
      name: words.join(" "),
      syntax: [...words, ...args.map((it) => it.syntax)].join(" "),
      summary: textOf(fields.get("summary")),
      group: textOf(fields.get("group")),
      complexity: textOf(fields.get("complexity")),
      keywords: [...new Set(args.flatMap((it) => it.keywords))],
      positional: words.length + firstOption,
    };
    return [doc, ...parseCommands(fields.get("subcommands"))];
  });
}

export class Docs {
  #commands = BUILT_IN;
  /** @type {Promise<void> | null} */
  #loading = null;

  /**
   * Reads the documentation, unless an earlier call has.
   * @returns {Promise<void>}
   */
  load() {
    this.#loading ??= call(0, ["COMMAND", "DOCS"]).then(
      (reply) => {
        const all = [...BUILT_IN, ...parseCommands(reply)];
        this.#commands = all.sort((one, other) => (one.name < other.name ? -1 : 1));
      },
      (error) => {
        this.#loading = null;
        throw error;
      },
    );
    return this.#loading;
  }

  /**
   * @param {string[]} words in upper case, here and below
   * @returns {Doc | undefined} the command that they call
   */
  find([first, second]) {
    return this.#commands.findLast(({ name }) => name === first || name === `${first} ${second}`);
  }

  /**
   * @param {string[]} words
   * @returns {Suggestion[]} the commands, subcommands or keywords that may follow them
   */
  suggest(words) {
    if (words.join() === "HELP") {
      return [...this.suggest([]), ...this.#groups().map((word) => ({ word, summary: "" }))];
    }
    const doc = this.find(words);
    const keywords = doc && words.length >= doc.positional ? doc.keywords : [];
    const parent = words.slice(words[0] === "HELP" ? 1 : 0).join(" ");
    const commands = this.#children(parent).map(({ name, summary }) => ({
      word: name.slice(parent.length).trim(),
      summary,
    }));
    return [...commands, ...keywords.map((word) => ({ word, summary: "" }))];
  }

  /**
   * @param {string[]} words the arguments of HELP
   * @returns {string}
   */
  help(words) {
    if (words.length === 0) {
      const usage = "HELP command describes a command, and HELP @group lists one of these groups:";
      return `${usage}\n${this.#groups().join(" ")}`;
    }
    const doc = this.find(words);
    const docs = doc
      ? [doc, ...this.#children(doc.name)]
      : this.#commands.filter(({ group }) => `@${group}`.toUpperCase() === words[0]);
    if (docs.length === 0) throw new Error("There is no such command or group. Try HELP.");
    const lines = docs.map(({ syntax, summary }) => `${syntax}\n  ${summary}`);
    if (doc?.complexity && docs.length === 1) lines.push(`  Complexity: ${doc.complexity}`);
    return lines.join("\n");
  }

  /**
   * @param {string} parent a command, or "" for the top level
   * @returns {Doc[]}
   */
  #children(parent) {
    return this.#commands.filter(({ name }) => name.replace(/ ?\S+$/, "") === parent);
  }

  /** @returns {string[]} */
  #groups() {
    return [...new Set(this.#commands.map(({ group }) => `@${group}`))].sort();
  }
}
