// Measures searches among a million keys, from the submit to the frame after the results.
//
//   .ci/console BINARY tests/system/console/keys.bench.mjs

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { see, start } from "./harness.mjs";
import { rows } from "./keys.mjs";

const [KEYS, BATCH_KEYS, ROUNDS] = [1_000_000, 20_000, 9];
const cluster = await start();
after(() => cluster.stop());

/** Runs in the page, and returns milliseconds. */
async function timeSearch(view, [query, type]) {
  const frame = () => new Promise((resolve) => globalThis.requestAnimationFrame(resolve));
  const input = view.querySelector("input");
  input.value = query;
  view.querySelectorAll("select")[1].value = type;
  const started = performance.now();
  input.form.requestSubmit();
  while (view.querySelector(".status").textContent === "Searching…") await frame();
  await frame();
  return Math.round(performance.now() - started);
}

for (const shape of ["user:%d", "user%d", "user:%d:name"]) {
  test(`keys like ${shape}`, async (t) => {
    const page = await cluster.open(t, `${cluster.url("B")}/ui#keys`);
    await see(page, /\b(No|\d+\+?) keys$/);
    cluster.redis(["flushall"]);
    const fill = "for n = ARGV[2], ARGV[3] do redis.call('set', ARGV[1]:format(n), n) end";
    for (let first = 1; first <= KEYS; first += BATCH_KEYS) {
      cluster.redis(["eval", fill, 0, shape, first, first + BATCH_KEYS - 1]);
    }
    cluster.redis(["sadd", shape.replace("%d", "rare"), "member"]);
    assert.equal(Number(cluster.redis(["dbsize"])), KEYS + 1);
    const time = (search) => page.locator(".browser").evaluate(timeSearch, search);
    t.diagnostic(`building the index: ${await time(["", ""])} ms`);
    for (const [name, ...search] of [
      ["first page", "", ""],
      ["prefix", shape.replace(/%d.*/, "777"), ""],
      ["no match", "nothing", ""],
      ["rare type", "", "set"],
      ["common type", "", "string"],
      ["pattern", "*77777*", ""],
    ]) {
      const times = [];
      while (times.length < ROUNDS) times.push(await time(search));
      assert.equal((await rows(page)).length === 0, name === "no match");
      times.sort((one, other) => one - other);
      t.diagnostic(`${name}: median ${times[ROUNDS >> 1]} ms, slowest ${times.at(-1)} ms`);
    }
  });
}
