// Counter workload for an ioredis Cluster with default settings: `counters.mjs PORT`.
//
// Prints the operations of applications/counters.rs until standard input closes.

import { randomInt } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

import { Cluster } from "ioredis";

const COUNTERS = 64;
const WORKERS = 4;
const PAUSE_MS = 10;
const TIMEOUT_MS = 50_000;

const log = (error) => console.error(error.message);
const client = new Cluster([{ host: "127.0.0.1", port: Number(process.argv[2]) }]).on("error", log);

async function work() {
  while (!process.stdin.readableEnded) {
    const [command, counter] = [["get", "incr"][randomInt(2)], randomInt(COUNTERS)];
    const start = process.hrtime.bigint();
    const result = await client[command](`counter:${counter}`).then(Number, log);
    console.log(`${command} ${counter} ${start} ${process.hrtime.bigint()} ${result ?? "unknown"}`);
    await sleep(PAUSE_MS);
  }
}

// The client reconnects forever, and would outlive a test that was interrupted.
process.stdin.resume().on("end", () => setTimeout(() => process.exit(1), TIMEOUT_MS));
await Promise.all(Array.from({ length: WORKERS }, work));
process.stdout.write("", () => process.exit(0));
