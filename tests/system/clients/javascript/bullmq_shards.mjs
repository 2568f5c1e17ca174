// BullMQ on a sharded deployment: `bullmq_shards.mjs [--once] PORT QUEUE...`. Each queue's name is
// a hash tag.
//
// A killed leader loses replies, so jobs have IDs, calls are retried, and stalled jobs run again.
// With `--once`, executions are recorded, and no job may run twice.

import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";

import { Queue, QueueEvents, Worker } from "bullmq";
import { Cluster } from "ioredis";

import { execute, resultOf, run } from "./workload.mjs";

const JOB_MS = 30;
const RETRY_MS = 100;
const RESULT_TIMEOUT_MS = 5000;
// By default, a job whose delivery was lost waits for 30 to 60 s.
const STALLED = { lockDuration: 2000, stalledInterval: 500, maxStalledCount: 100 };
// A lock outlasts any pause. Spare concurrency keeps the workers blocked, waiting for jobs.
const ONCE = { ...STALLED, lockDuration: 15_000, concurrency: 10 };

const flags = parseArgs({ options: { once: { type: "boolean" } }, allowPositionals: true });
const { once } = flags.values;
const [port, ...names] = flags.positionals;
const log = (error) => console.error(error.message);
const connection = new Cluster([{ host: "127.0.0.1", port: Number(port) }]).on("error", log);
connection.setMaxListeners(0);

const shards = names.map((name) => {
  const work = ({ data }) => (once ? execute(data.number) : sleep(JOB_MS, resultOf(data.number)));
  new Worker(name, work, { connection, ...(once ? ONCE : STALLED) }).on("error", log);
  const events = new QueueEvents(name, { connection, lastEventId: "0" }).on("error", log);
  return { queue: new Queue(name, { connection }).on("error", log), events };
});
const shardOf = (number) => shards[number % shards.length];

async function retry(call) {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      log(error);
      await sleep(RETRY_MS);
    }
  }
}

function submit(number) {
  const options = { jobId: `job-${number}`, delay: number % 5 === 4 ? 50 : 0 };
  return retry(() => shardOf(number).queue.add("job", { number }, options));
}

await run(submit, (job) =>
  retry(() => job.waitUntilFinished(shardOf(job.data.number).events, RESULT_TIMEOUT_MS)),
);
process.stdout.write("", () => process.exit(0));
