// BullMQ on REDIS_URL: a producer, a worker and an event listener. Every fifth job is delayed.

import assert from "node:assert/strict";

import { Queue, QueueEvents, Worker } from "bullmq";

import { execute, run } from "./workload.mjs";

const options = { connection: { url: process.env.REDIS_URL } };
const queue = new Queue("jobs", options);
const events = new QueueEvents("jobs", options);
const worker = new Worker("jobs", (job) => execute(job.data.number), options);
const clients = [queue, events, worker];
for (const client of clients) client.on("error", console.error);
await events.waitUntilReady();

await run(
  (number) => queue.add("job", { number }, { delay: number % 5 === 4 ? 50 : 0 }),
  (job) => job.waitUntilFinished(events),
);

assert.equal(await queue.getJobCountByTypes("waiting", "delayed", "active", "failed"), 0);
await Promise.all(clients.map((client) => client.close()));
