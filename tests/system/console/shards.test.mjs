// The console of a sharded deployment.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { checkLayouts, go, press, see, start } from "./harness.mjs";
import { field, search } from "./keys.mjs";

const cluster = await start("--shards=3", "--nodes=1");
after(() => cluster.stop());

test("the keys and the prompt cover one shard, and name the owner of a foreign key", async (t) => {
  cluster.redis(["set", "foo", "bar"]);
  const page = await cluster.open(t, `${cluster.url("A")}/ui#prompt`);
  await see(page, "covers only shard 0 of 3");
  await page.getByLabel("Command", { exact: true }).fill("del foo");
  await page.keyboard.press("Enter");
  await see(page, `belongs to shard 2, so nothing was done. Open ${cluster.url("C")}/ui`);
  await page.goto(`${cluster.url("B")}/ui#keys?db=0&key=foo`);
  await see(page, "belongs to shard 2");
  await checkLayouts(page, "shard-keys");
  await go(page, "Shard 2");
  await see(page, "covers only shard 2 of 3");
  await see(page, "foo");
  assert.equal(String(cluster.redis(["get", "foo"])), "bar");
});

test("a search links to the key's owner, and to the same search in other shards", async (t) => {
  cluster.redis(["set", "{foo}&a #b", "found"]);
  const page = await cluster.open(t, `${cluster.url("A")}/ui#keys`);
  await search(page, "*&a #*");
  await go(page, "Search shard 2");
  await see(page, "{foo}&a #b");
  assert.equal(await page.getByRole("searchbox").inputValue(), "*&a #*");
  await go(page, "Search shard 1");
  await see(page, "covers only shard 1 of 3");
  await search(page, "{foo}&a #b");
  await checkLayouts(page, "shard-search");
  await go(page, "Open it in shard 2");
  assert.equal(await field(page, "Value").inputValue(), "found");
});

test("each shard has a playground, and the others show its outage", async (t) => {
  const overview = await cluster.open(t, `${cluster.url("A")}/ui#cluster`);
  const page = await cluster.open(t, `${cluster.url("B")}/ui`);
  await go(page, "Playground ↗");
  await press(page, "Write");
  await see(page, "OK: a majority");
  await press(page, "Kill B");
  const row = overview.getByRole("row").filter({ hasText: "5461–10922" });
  await see(row, "no leader");
  await checkLayouts(overview, "shards");
  await press(page, "Restart B");
  await see(row, "1 of 1");
});
