// The types of keys, and the commands that read and change each type of collection.

import { compare, encode, escape } from "../bytes.js";
import { describe } from "../dom.js";
import { hasCode } from "../errors.js";
import { text } from "../resp.js";
import { bytesEditor, lineEditor } from "./editors.js";

/** @import { Command, Reply } from "../resp.js" */
/** @import { Change } from "./edit.js" */
/** @import { Editor } from "./editors.js" */
/**
 * @typedef {Uint8Array[]} Row an element; a stream entry is its ID, and its fields and values
 * @typedef {{rows: Row[], next: string | null}} Page
 * @typedef {(...command: Command) => Promise<Reply>} Run runs a command on the key
 *
 * @typedef {object} Collection
 * @property {string} noun an element
 * @property {string} size the command that counts the elements
 * @property {string[]} headings
 * @property {number} nameColumn the column that identifies an element
 * @property {(run: Run, at: string, count: number) => Promise<Page>} page the first is at "0"
 * @property {(run: Run, name: Uint8Array) => Promise<Row[]>} find
 * @property {() => Editor[]} fields those of a new element
 * @property {(values: Uint8Array[]) => Change} add
 * @property {(row: Row) => Change} remove
 * @property {typeof bytesEditor} [editor] for the last column, if that is not `bytesEditor`
 * @property {(row: Row, value: Uint8Array, run: Run) => Promise<Change>} [edit] sets the last column
 */

export const JSON_TYPE = "ReJSON-RL";
/** @type {Record<string, string>} The labels, by the reply of TYPE. */
export const TYPES = {
  string: "string",
  hash: "hash",
  list: "list",
  set: "set",
  zset: "sorted set",
  stream: "stream",
  [JSON_TYPE]: "JSON",
};

/** @type {(items: Reply[], width: number) => Row[]} */
const toRows = (items, width) =>
  items.flatMap((_, at) => (at % width ? [] : [items.slice(at, at + width).map((it) => it.bytes)]));
/** @type {(reply: Reply, ...cells: Row) => Row[]} */
const found = (reply, ...cells) => (reply.type === "_" ? [] : [[...cells, reply.bytes]]);
/** @type {(reply: Reply) => Row[]} */
const entries = ({ items }) =>
  items.map(({ items: [id, fields] }) => [id, ...fields.items].map((it) => it.bytes));

/** @type {(command: string, width: number) => Collection["page"]} */
const scan = (command, width) => async (run, at, count) => {
  const [cursor, { items }] = (await run(command, at, "COUNT", count)).items;
  const rows = toRows(items, width).sort((one, other) => compare(one[0], other[0]));
  return { rows, next: text(cursor) === "0" ? null : text(cursor) };
};

/**
 * A range reads one more element, to see if a page follows.
 * @type {(command: string, width: number, options: string[]) => Collection["page"]}
 */
const range = (command, width, options) => async (run, at, count) => {
  const start = Number(at);
  const rows = toRows((await run(command, start, start + count, ...options)).items, width);
  return {
    rows: rows.slice(0, count).map((row, offset) => [encode(String(start + offset)), ...row]),
    next: rows.length > count ? String(start + count) : null,
  };
};

/**
 * HSET would drop a field's TTL, but HSETEX needs another permission.
 * @type {NonNullable<Collection["edit"]>}
 */
async function editField([field, old], value, run) {
  /** @type {Change} */
  const change = { checks: [[["HGET", field], old]], writes: [["HSET", field, value]] };
  const readTtl = ["HPTTL", "FIELDS", 1, field];
  try {
    if (text((await run(...readTtl)).items[0]) === "-1") {
      return { ...change, checks: [...change.checks, [readTtl, "-1"]] };
    }
  } catch (error) {
    if (/feature level/.test(describe(error))) return change;
    if (!hasCode(error, "forbidden")) throw error;
  }
  return { ...change, writes: [["HSETEX", "KEEPTTL", "FIELDS", 1, field, value]] };
}

/** @type {NonNullable<Collection["edit"]>} */
async function editMember([old], member, run) {
  /** @type {Change} */
  const change = { checks: [[["SISMEMBER", old], "1"]], writes: [["SADD", member]] };
  if (compare(old, member) === 0) return change;
  if (text(await run("SISMEMBER", member)) === "1") {
    throw new Error("Not saved: the set has this member already.");
  }
  change.checks.push([["SISMEMBER", member], "0"]);
  // Removing the only member first would delete the key, and with it the TTL.
  change.writes.push(["SREM", old]);
  return change;
}

/** @type {Record<string, Collection>} */
export const COLLECTIONS = {
  hash: {
    noun: "field",
    size: "HLEN",
    headings: ["Field", "Value"],
    nameColumn: 0,
    page: scan("HSCAN", 2),
    find: async (run, field) => found(await run("HGET", field), field),
    fields: () => [lineEditor("Field"), bytesEditor("Value")],
    add: ([field, value]) => ({
      checks: [[["HGET", field], null]],
      writes: [["HSET", field, value]],
    }),
    remove: ([field, old]) => ({ checks: [[["HGET", field], old]], writes: [["HDEL", field]] }),
    edit: editField,
  },
  list: {
    noun: "element",
    size: "LLEN",
    headings: ["Index", "Element"],
    nameColumn: 0,
    page: range("LRANGE", 1, []),
    find: async (run, index) => found(await run("LINDEX", index), index),
    fields: () => [bytesEditor("Element")],
    add: ([value]) => ({ checks: [], writes: [["RPUSH", value]] }),
    remove([index, old]) {
      // No command removes by index, so the element first gets a unique value.
      const mark = crypto.getRandomValues(new Uint8Array(16));
      return {
        checks: [[["LINDEX", index], old]],
        writes: [
          ["LSET", index, mark],
          ["LREM", 1, mark],
        ],
      };
    },
    edit: async ([index, old], value) => ({
      checks: [[["LINDEX", index], old]],
      writes: [["LSET", index, value]],
    }),
  },
  set: {
    noun: "member",
    size: "SCARD",
    headings: ["Member"],
    nameColumn: 0,
    page: scan("SSCAN", 1),
    find: async (run, member) => (text(await run("SISMEMBER", member)) === "1" ? [[member]] : []),
    fields: () => [bytesEditor("Member")],
    add: ([member]) => ({ checks: [[["SISMEMBER", member], "0"]], writes: [["SADD", member]] }),
    remove: ([member]) => ({ checks: [], writes: [["SREM", member]] }),
    edit: editMember,
  },
  zset: {
    noun: "member",
    size: "ZCARD",
    headings: ["Rank", "Member", "Score"],
    nameColumn: 1,
    page: range("ZRANGE", 2, ["WITHSCORES"]),
    find: async (run, member) =>
      found(await run("ZSCORE", member), (await run("ZRANK", member)).bytes, member),
    fields: () => [lineEditor("Member"), lineEditor("Score", encode("0"))],
    add: ([member, score]) => ({
      checks: [[["ZSCORE", member], null]],
      writes: [["ZADD", score, member]],
    }),
    remove: ([, member, old]) => ({
      checks: [[["ZSCORE", member], old]],
      writes: [["ZREM", member]],
    }),
    editor: lineEditor,
    edit: async ([, member, old], score) => ({
      checks: [[["ZSCORE", member], old]],
      writes: [["ZADD", score, member]],
    }),
  },
  stream: {
    noun: "entry",
    size: "XLEN",
    headings: ["ID", "Fields"],
    nameColumn: 0,
    async page(run, at, count) {
      const rows = entries(await run("XRANGE", at, "+", "COUNT", count + 1));
      return { rows: rows.slice(0, count), next: rows[count] ? escape(rows[count][0]) : null };
    },
    find: async (run, id) => entries(await run("XRANGE", id, id, "COUNT", 100)),
    fields: () => [lineEditor("Field"), bytesEditor("Value")],
    add: ([field, value]) => ({ checks: [], writes: [["XADD", "*", field, value]] }),
    remove: ([id]) => ({ checks: [], writes: [["XDEL", id]] }),
  },
};
