// Failover workload for ioredis: `ioredis.mjs PORT...`.
//
// Workers share one Cluster with default settings, except those that block or WATCH, which need
// their own connection. Each is created once. Prints one line per operation, in the format of
// libraries/ledger.rs, and exits when standard input closes.

import { writeSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { Cluster } from "ioredis";

const ports = process.argv.slice(2);

// The pause before a retry, after an error or a lost connection.
const PAUSE_MS = 5;

let isStopped = false;

function connect(settings = {}) {
  const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  const cluster = new Cluster(nodes, settings);
  // Without a listener, ioredis prints each error as unhandled.
  cluster.on("error", () => {});
  return cluster;
}

function say(kind, outcome, facts, error) {
  const why = error ? ` # ${error.name}: ${error.message}`.replaceAll("\n", " ").slice(0, 200) : "";
  const line = [kind, outcome, process.hrtime.bigint(), ...facts].join(" ") + why + "\n";
  for (let rest = Buffer.from(line); rest.length > 0; ) {
    try {
      rest = rest.subarray(writeSync(1, rest));
    } catch (full) {
      if (full.code !== "EAGAIN") throw full;
    }
  }
}

// Runs an operation and logs its outcome. Returns undefined if it failed. If `facts` is null, a
// success is not logged here, because its facts depend on the reply.
async function attempt(kind, facts, work) {
  try {
    const result = await work();
    if (facts !== null) say(kind, "done", facts);
    return result;
  } catch (error) {
    say(kind, "unknown", facts ?? [], error);
    await sleep(PAUSE_MS);
    return undefined;
  }
}

const value = (key) => `v:${key}`;
const shared = connect();

const sets = (number) =>
  attempt("set", [`set=s${number}`], () => shared.set(`s${number}`, value(`s${number}`)));

const increments = () => attempt("incr", ["add=counter"], () => shared.incr("counter"));

// Sends a pipeline of writes, and logs each outcome. ioredis needs their keys in one shard.
async function pipelines(number) {
  const keys = [...Array(8).keys()].map((at) => `{p}${number}:${at}`);
  const facts = keys.map((key) => `set=${key}`).concat("add={p}counter", `push={p}list=${number}`);
  const pipeline = shared.pipeline();
  keys.forEach((key) => pipeline.set(key, value(key)));
  pipeline.incr("{p}counter").rpush("{p}list", number);
  let replies;
  try {
    replies = await pipeline.exec();
  } catch (error) {
    say("pipeline", "unknown", facts, error);
    await sleep(PAUSE_MS);
    return;
  }
  const failed = replies.map(([error], at) => [error, facts[at]]).filter(([error]) => error);
  failed.forEach(([error, fact]) => say("pipeline", "unknown", [fact], error));
  const done = facts.filter((_, at) => !replies[at][0]);
  if (done.length > 0) say("pipeline", "done", done);
  if (failed.length > 0) await sleep(PAUSE_MS);
}

// Returns a transaction's replies, or null if WATCH aborted it. Throws the first error among them.
async function execute(transaction) {
  const replies = await transaction.exec();
  const failed = replies?.find(([error]) => error);
  if (failed) throw failed[0];
  return replies;
}

function transactions(number) {
  const key = `{t}${number}`;
  const facts = [`set=${key}`, "add={t}counter", `push={t}list=${number}`];
  return attempt("transaction", facts, () =>
    execute(shared.multi().set(key, value(key)).incr("{t}counter").rpush("{t}list", number)),
  );
}

// Increments a counter by GET and SET under WATCH. WATCH belongs to one connection, and would not
// guard a transaction that is resent on another, so this client must not resend.
function watches() {
  const own = connect({ retryDelayOnFailover: 0 });
  return async () => {
    const facts = [];
    try {
      await own.watch("{w}counter");
      const following = Number((await own.get("{w}counter")) ?? 0) + 1;
      facts.push("add={w}counter");
      const transaction = own.multi().set("{w}counter", following).rpush("{w}list", following);
      if (await execute(transaction)) say("watch", "done", facts);
    } catch (error) {
      say("watch", "unknown", facts, error);
      await sleep(PAUSE_MS);
    }
  };
}

const streams = (number) =>
  attempt("stream", [`xadd=${number}`], () => shared.xadd("stream", "*", "n", number));

// Reads and acknowledges entries as a group's consumer, starting with its pending ones.
function group() {
  const own = connect();
  let next = "0";
  return async () => {
    const begin = next;
    next = "0";
    const read = ["GROUP", "g", "c", "COUNT", 10, "BLOCK", 500, "STREAMS", "stream", begin];
    const reply = await attempt("group", null, () => own.xreadgroup(...read));
    if (reply === undefined) return;
    const ids = (reply?.[0]?.[1] ?? []).map(([id]) => id);
    if (ids.length === 0) {
      next = ">";
      return;
    }
    const facts = ids.map((id) => `xack=${id}`);
    const acknowledged = await attempt("group", facts, () => own.xack("stream", "g", ...ids));
    if (acknowledged !== undefined) next = ">";
  };
}

function pushes(number) {
  const key = ["queue", "{m}from"][number % 2];
  return attempt("push", [`push=${key}=${number}`], () => shared.rpush(key, number));
}

function pops() {
  const own = connect();
  return async () => {
    const popped = await attempt("pop", null, () => own.blpop("queue", 1));
    if (popped) say("pop", "done", [`pop=queue=${popped[1]}`]);
  };
}

function moves() {
  const own = connect();
  return async () => {
    const ends = ["LEFT", "RIGHT", 1];
    const moved = await attempt("move", null, () => own.blmove("{m}from", "{m}to", ...ends));
    if (moved) say("move", "done", [`move=${moved}`]);
  };
}

async function repeat(step) {
  for (let number = 0; !isStopped; number++) await step(number);
}

const steps = [sets, increments, pipelines, transactions, watches(), watches(), streams, group()];
steps.push(pushes, pops(), moves());
process.stdin.on("end", () => (isStopped = true)).resume();
await Promise.all(steps.map(repeat));
process.exit(0);
