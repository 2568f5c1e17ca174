// A Bull worker with default settings. See workers.rs for the protocol.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import Queue from "bull";

const JOB_MS = 200;

new Queue("jobs", process.env.REDIS_URL).process(async () => {
  await sleep(JOB_MS);
  console.log(`executed ${process.hrtime.bigint()}`);
});

for await (const line of createInterface({ input: process.stdin })) {
  const producer = new Queue("jobs", process.env.REDIS_URL);
  await producer.addBulk(Array.from({ length: Number(line) }, () => ({ data: {} })));
  await producer.close();
}
process.exit();
