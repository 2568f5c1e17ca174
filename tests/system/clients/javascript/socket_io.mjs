// Two socket.io servers joined by the Redis adapter, with node-redis on REDIS_URL.
//
// A job is a broadcast from one server, which a client of the other must receive in order and
// answer. The adapter uses PUBSUB NUMSUB to learn how many servers to wait for.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";

import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

import { execute, run } from "./workload.mjs";

const ANSWER_TIMEOUT_MS = 50_000;

async function startServer() {
  const publisher = createClient({ url: process.env.REDIS_URL });
  const subscriber = publisher.duplicate();
  for (const client of [publisher, subscriber]) await client.on("error", console.error).connect();
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
  // The reply follows those to the adapter's subscriptions.
  await subscriber.ping();
  return server;
}

const sender = await startServer();
const receiver = await startServer();
const client = io(`http://127.0.0.1:${receiver.httpServer.address().port}`);
let expected = 0;
client.on("job", async (number, answer) => {
  assert.equal(number, expected++);
  answer(await execute(number));
});
await once(client, "connect");

await run(
  (number) => ({ answers: sender.timeout(ANSWER_TIMEOUT_MS).emitWithAck("job", number) }),
  async (job) => (await job.answers).join(),
);

assert.equal((await sender.fetchSockets()).length, 1);
// The adapter leaves a timer running for each broadcast.
process.exit(0);
