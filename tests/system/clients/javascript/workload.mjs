// Job loop shared by the JavaScript applications. It prints the events of applications/journal.rs.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

// Jobs that are acknowledged and not yet collected, at every moment of the run.
const WINDOW = 10;
const PAUSE_MS = 10;
// Longer than the pause between submissions, so that jobs wait in the queue.
const JOB_MS = 30;
const TIMEOUT_MS = 50_000;

function record(event, number) {
  console.log(`${event} ${number} ${process.hrtime.bigint()}`);
}

export const resultOf = (number) => `result ${number}`;

// The job that workers run.
export async function execute(number) {
  await sleep(JOB_MS);
  record("executed", number);
  return resultOf(number);
}

// Runs jobs until standard input closes. `collect(await submit(number))` gives a job's result.
export async function run(submit, collect) {
  const pending = [];
  async function collectOldest() {
    const { number, job } = pending.shift();
    assert.equal(await collect(job), resultOf(number));
    record("completed", number);
  }

  // The clients reconnect forever, and would outlive a test that was interrupted.
  process.stdin.resume().on("end", () => {
    setTimeout(() => assert.fail("timed out shutting down"), TIMEOUT_MS).unref();
  });
  for (let number = 0; !process.stdin.readableEnded; number++) {
    pending.push({ number, job: await submit(number) });
    record("acknowledged", number);
    if (pending.length > WINDOW) await collectOldest();
    await sleep(PAUSE_MS);
  }
  while (pending.length > 0) await collectOldest();
}
