// @upstash/ratelimit on UPSTASH_REDIS_REST_URL. Each job is a user who may make two requests under
// each algorithm: one when the job is submitted, and one when it is collected. A third must fail.

import assert from "node:assert/strict";

import { Ratelimit } from "@upstash/ratelimit";
import { Redis } from "@upstash/redis";

import { resultOf, run } from "./workload.mjs";

// Long enough that no window ends during a run.
const WINDOW = "36500 d";
// After its timeout, 5 s by default, the library allows a request without an answer. That time
// includes loading Node's HTTP client, while all other applications start too.
const TIMEOUT_MS = 40_000;

const redis = Redis.fromEnv();
const limiters = Object.entries({
  fixed: Ratelimit.fixedWindow(2, WINDOW),
  sliding: Ratelimit.slidingWindow(2, WINDOW),
  bucket: Ratelimit.tokenBucket(1, WINDOW, 2),
}).map(([prefix, limiter]) => new Ratelimit({ redis, limiter, prefix, timeout: TIMEOUT_MS }));

async function request(number, expected) {
  const responses = await Promise.all(limiters.map((limiter) => limiter.limit(`user ${number}`)));
  for (const { success, remaining, reason } of responses) {
    assert.deepEqual({ success, remaining, reason }, { ...expected, reason: undefined });
  }
  return number;
}

await run(
  (number) => request(number, { success: true, remaining: 1 }),
  async (number) => {
    await request(number, { success: true, remaining: 0 });
    return resultOf(await request(number, { success: false, remaining: 0 }));
  },
);
