// @upstash/redis on UPSTASH_REDIS_REST_URL. A job counts itself in a pipeline, a transaction and a
// script, so a lost or repeated write shows. Its result is published, and read back from a hash.

import assert from "node:assert/strict";

import { Redis } from "@upstash/redis";

import { resultOf, run } from "./workload.mjs";

const redis = Redis.fromEnv();
const increment = redis.createScript("return redis.call('INCR', KEYS[1])");

const subscriber = redis.subscribe("results");
const listeners = new Map();
subscriber.on("message", ({ message }) => listeners.get(message.number)(message.result));
subscriber.on("error", console.error);
await new Promise((resolve) => subscriber.on("subscribe", resolve));

async function submit(number) {
  const [key, result] = [`upstash:job:${number}`, resultOf(number)];
  const published = new Promise((resolve) => listeners.set(number, resolve));
  // The client sends these calls as one pipeline.
  const [counted, mistyped] = await Promise.allSettled([
    redis.incr("upstash:pipelines"),
    redis.lpush("upstash:pipelines", "x"),
  ]);
  assert.equal(counted.value, number + 1);
  assert.match(mistyped.reason.message, /WRONGTYPE/);
  const transaction = redis.multi().incr("upstash:transactions").hset(key, { result, done: true });
  assert.deepEqual(await transaction.exec(), [number + 1, 2]);
  assert.equal(await increment.exec(["upstash:scripts"], []), number + 1);
  await redis.publish("results", { number, result });
  return { key, published };
}

async function collect({ key, published }) {
  const result = await published;
  assert.deepEqual(await redis.hgetall(key), { result, done: true });
  return result;
}

await run(submit, collect);
await subscriber.unsubscribe();
