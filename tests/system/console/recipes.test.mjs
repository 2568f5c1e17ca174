// The browser recipe of docs/guides/coordination.md, with a real EventSource.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";

import { start } from "./harness.mjs";

const guide = new URL("../../../docs/guides/coordination.md", import.meta.url);
const recipes = readFileSync(guide, "utf8");
const [, recipe] = /```js\n(.*?)```/s.exec(recipes);
const cluster = await start("--routing=forward");
after(() => cluster.stop());
const redis = (line) => cluster.redis(line.split(" "));

test("EventSource receives changes, and resumes after a lost connection", async (t) => {
  redis("set config/a 1");
  const page = await cluster.open(t, `${cluster.url("B")}/ui`);
  // The first stream ends after one of the two events of MSET.
  let streams = 0;
  await page.route(/\/watch\?/, async (route) => {
    if (streams++ > 0) return route.continue();
    redis("mset config/b 2 config/c 3");
    const response = await fetch(route.request().url());
    let text = "";
    for await (const chunk of response.body.pipeThrough(new TextDecoderStream())) {
      const first = /^.*?data:.*?\n\n/s.exec((text += chunk));
      if (first) return route.fulfill({ contentType: "text/event-stream", body: first[0] });
    }
  });
  await page.evaluate(`seen = []; (${recipe})("config/", (event) => seen.push(event))`);
  await page.waitForFunction(() => globalThis.seen.length >= 3);
  redis("del config/a");
  await page.waitForFunction(() => globalThis.seen.length >= 4);
  const seen = await page.evaluate(() => globalThis.seen);
  assert.deepEqual(
    seen.map(({ event, key, items }) => `${event} ${key ?? items.map((item) => item.key)}`),
    ["snapshot config/a", "put config/b", "put config/c", "delete config/a"],
  );
  assert.equal(streams, 2);
});
