// ioredis' Sentinel client on SENTINEL_PORTS. A job writes a key, which is read back later.

import { Redis } from "ioredis";

import { resultOf, run } from "./workload.mjs";

const ports = process.env.SENTINEL_PORTS.split(",").map(Number);
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port }));
const master = new Redis({ sentinels, name: "mymaster" });
// Connection errors are expected, and ioredis resends. A failed command ends the program.
master.on("error", () => {});

async function submit(number) {
  const key = `ioredis:${number}`;
  await master.set(key, resultOf(number));
  return key;
}

await run(submit, (key) => master.get(key));
master.disconnect();
