// Compare-and-set for the elements of a key: writes that run only while some reads are unchanged.

import { call, callRoute, expectSuccess, pipeline } from "../api.js";
import { compare, concat, encode, toBase64 } from "../bytes.js";
import { hasCode } from "../errors.js";
import { text, toBytes } from "../resp.js";

/** @import { Command, Reply } from "../resp.js" */
/**
 * The commands omit the key, which follows their name.
 * @typedef {object} Change
 * @property {Array<[Command, Uint8Array | string | null]>} checks reads, and their expected values
 * @property {Command[]} writes
 */

const ATTEMPTS = 3;
/** For each command, ARGV has its expected value ("" for a write), its length and its words. */
const SCRIPT = `local at = 1
while ARGV[at] do
  local last = at + 1 + ARGV[at + 1]
  local reply = redis.call(ARGV[at + 2], KEYS[1], unpack(ARGV, at + 3, last))
  if type(reply) == 'table' then reply = reply.ok or reply[1] end
  if ARGV[at] ~= '' and ARGV[at] ~= (reply and '=' .. reply or 'null') then return 0 end
  at = last + 1
end
return 1`;

/**
 * @param {Uint8Array} key
 * @param {Command} command
 * @returns {Command}
 */
export function onKey(key, [name, ...args]) {
  return [name, key, ...args];
}

/**
 * Applies a change atomically. It needs only the permissions for its own commands.
 * @param {{db: number, key: Uint8Array}} target
 * @param {Change} change
 * @returns {Promise<boolean>} false if a check has failed, and nothing was written
 */
export async function applyChange({ db, key }, change) {
  const [path, body] = [`/ui/api/edit?db=${db}`, { key: toBase64(key) }];
  const reads = change.checks.map(([read]) => onKey(key, read));
  const writes = change.writes.map(([name, ...args]) => [name, args.map(toBytes).map(toBase64)]);
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const version = toBase64((await callRoute(path, body)).items[0].bytes);
    const replies = await pipeline(db, reads);
    if (!change.checks.every(([, value], at) => hasValue(replies[at], value))) return false;
    if ((await callRoute(path, { ...body, version, writes }, true)).type !== "_") return true;
  }
  return applyByScript(db, key, change);
}

/**
 * @param {Reply} reply
 * @param {Uint8Array | string | null} value
 * @returns {boolean}
 */
function hasValue(reply, value) {
  const { type, bytes } = expectSuccess(reply).items[0] ?? reply;
  return value === null ? type === "_" : type !== "_" && compare(bytes, toBytes(value)) === 0;
}

/**
 * The version of a busy key never lasts for a round trip, so only a script can check it in time.
 * @param {number} db
 * @param {Uint8Array} key
 * @param {Change} change
 * @returns {Promise<boolean>}
 */
async function applyByScript(db, key, { checks, writes }) {
  const args = [
    ...checks.flatMap(([read, value]) => {
      const expected = value === null ? "null" : concat([encode("="), toBytes(value)]);
      return [expected, read.length, ...read];
    }),
    ...writes.flatMap((write) => ["", write.length, ...write]),
  ];
  const reply = await call(db, ["EVAL", SCRIPT, 1, key, ...args]).catch((error) => {
    if (!hasCode(error, "forbidden")) throw error;
    throw new Error(
      "Not saved: other clients keep writing this key. Try again, or use the prompt.",
    );
  });
  return text(reply) === "1";
}
