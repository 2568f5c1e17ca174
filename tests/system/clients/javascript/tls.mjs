// ioredis on a rediss:// REDIS_URL, trusting CA_FILE. A job writes a key, and reads it later.

import { readFileSync } from "node:fs";

import { Cluster, Redis } from "ioredis";

import { resultOf, run } from "./workload.mjs";

const url = process.env.REDIS_URL;
const tls = { ca: readFileSync(process.env.CA_FILE) };

function connectToCluster() {
  // The URL's credentials do not apply to the nodes that the client discovers.
  const { username, password } = new URL(url);
  const cluster = new Cluster([url], { redisOptions: { tls, username, password } });
  // Connection errors are expected, and ioredis resends. A failed command ends the program.
  return cluster.on("error", () => {});
}

const client = process.env.ROUTING === "redirect" ? connectToCluster() : new Redis(url, { tls });

async function submit(number) {
  const key = `app:${process.pid}:${number}`;
  await client.set(key, resultOf(number));
  return key;
}

await run(submit, (key) => client.get(key));
client.disconnect();
