// BullMQ on REDIS_URL: fills the memory with jobs. A worker that starts only then must drain the
// queue, renew a lock and recover a stalled job, while a producer keeps trying.

import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

const redis = new Redis(process.env.REDIS_URL);
const options = { connection: { url: process.env.REDIS_URL } };
const queue = new Queue("jobs", options);
const data = "x".repeat(Number(process.env.JOB_BYTES));
const removeOnComplete = process.env.REMOVE_ON_COMPLETE === "true";
const unfinished = new Set();
let lastId = 0;

/** Adds a job, and returns false if the memory limit refuses it. */
async function add() {
  const jobId = `job-${++lastId}`;
  unfinished.add(jobId);
  try {
    await queue.add("job", data, { jobId, removeOnComplete });
    return true;
  } catch (error) {
    assert.match(error.message, /OOM command not allowed/);
    unfinished.delete(jobId);
    return false;
  }
}

while (await add());
const backlog = [...unfinished];

// This worker takes a job and loses its lock, as if it had crashed.
const crashed = new Worker("jobs", null, options);
const stalled = await crashed.getNextJob("token");
await redis.del(`${queue.toKey(stalled.id)}:lock`);
await crashed.close();

// The first job runs until both events have occurred, so memory is still full then.
const timers = { lockRenewTime: 100, stalledInterval: 100 };
const worker = new Worker("jobs", () => upkeep.then(() => "done"), { ...options, ...timers });
const upkeep = Promise.all([once(worker, "locksRenewed"), once(worker, "stalled")]);
worker.on("completed", (job) => unfinished.delete(job.id));
worker.on("failed", (_, error) => assert.fail(error));
worker.on("error", assert.fail);

while (backlog.some((id) => unfinished.has(id))) {
  assert.ok(!(await add()) || removeOnComplete, "a producer has used the reserve");
}
while (unfinished.size > 0) await sleep(10);

await queue.clean(0, 0, "completed");
assert.ok(await add(), "memory is still full");
await worker.close();
await Promise.all([queue.close(), redis.quit()]);
