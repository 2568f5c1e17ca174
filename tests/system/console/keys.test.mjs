// The console of a follower: cluster, keys and prompt.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";

import { go, press, screenshot, see, start } from "./harness.mjs";

const cluster = await start();
after(() => cluster.stop());
const redis = (line) => String(cluster.redis(line.split(" ")));
const openKeys = (t, options) => cluster.open(t, `${cluster.url("B")}/ui#keys`, options);

async function select(page, query, name = query) {
  await page.getByRole("searchbox").fill(query);
  await page.keyboard.press("Enter");
  await press(page, name);
  await see(page.locator(".name"), name);
}

test("a browser is sent from / to the members, charts and logs", async (t) => {
  const page = await cluster.open(t, cluster.url("B"));
  assert.equal(new URL(page.url()).pathname, "/ui");
  await page.getByRole("row", { name: /^A leader healthy/ }).waitFor();
  await page.getByRole("row", { name: /^C follower healthy/ }).waitFor();
  await see(page, /A: leader, term \d/);
  for (const line of [/commands [1-9]/, /entries [1-9]/, /write p99 \d/, /read median \d/]) {
    for (let left = 300; !(await page.getByText(line).count()); left--) {
      assert.ok(left > 0, `no chart shows ${line}`);
      ["incr", "get"].forEach((command) => redis(`-r 20 ${command} visits`));
      await page.waitForTimeout(200);
    }
  }
  await screenshot(page, "cluster");
  await go(page, "Raft");
  await page.locator(".logs").getByText("applied").nth(2).waitFor();
  await screenshot(page, "raft");
  assert.equal(await page.getByRole("button", { name: /Kill/ }).count(), 0);
});

test("every type is shown, a page at a time", async (t) => {
  const numbers = Array.from({ length: 250 }, (_, number) => number);
  redis(`rpush list ${numbers.map((it) => `item${it}`).join(" ")}`);
  redis(`zadd zset ${numbers.map((it) => `${it}.5 member${it}`).join(" ")}`);
  redis("hset hash colour red size large");
  redis("sadd set red green");
  redis("xadd stream 1-1 event login");
  redis("json.set document $ [9007199254740993,[true]]");
  const page = await openKeys(t, { colorScheme: "dark" });
  await select(page, "document");
  await page.locator("pre", { hasText: "9007199254740993," }).waitFor();
  for (const [key, row] of [
    ["hash", "size large"],
    ["set", "green"],
    ["stream", "1-1 event: login"],
    ["zset", "99 member99 99.5"],
    ["list", "99 item99"],
  ]) {
    await select(page, key);
    await page.getByRole("row", { name: row, exact: true }).waitFor();
  }
  await press(page, "Next");
  await page.getByRole("row", { name: "100 item100" }).waitFor();
  await select(page, "", "hash");
  await see(page, "colour");
  await screenshot(page, "keys-dark");
});

test("a string is created, edited, expired and deleted by keyboard", async (t) => {
  const page = await openKeys(t);
  const tabTo = async (target) => {
    await target.waitFor();
    for (let left = 40; !(await target.evaluate((it) => it.matches(":focus"))); left--) {
      assert.ok(left > 0, `Tab does not reach ${target}`);
      await page.keyboard.press("Tab");
    }
  };
  const enter = async (target, text = "") => {
    await tabTo(target);
    await page.keyboard.type(text);
    await page.keyboard.press("Enter");
  };
  const named = (name) => page.getByRole("button", { name, exact: true });
  await enter(named("New key"));
  await page.keyboard.type("note");
  await page.keyboard.press("Tab");
  await page.keyboard.type("one");
  await enter(named("Create"));
  await see(page, "Created.");
  await enter(page.getByRole("searchbox"), "note");
  await see(page, /^1 key$/);
  await enter(named("note"));
  await enter(page.getByLabel("TTL in seconds"), "500");
  await see(page, "TTL set.");
  await tabTo(page.getByLabel("Value"));
  await page.keyboard.press("End");
  await page.keyboard.type(" two");
  await enter(named("Save"));
  await see(page, "Saved.");
  assert.equal(redis("get note"), "one two");
  assert.ok(Number(redis("ttl note")) > 0);
  await screenshot(page, "keys");

  redis("set note theirs");
  await enter(named("Save"));
  await see(page, "Not saved: the key has changed");
  page.once("dialog", (dialog) => dialog.accept());
  await enter(named("Delete"));
  await see(page, "Deleted.");
  assert.equal(redis("exists note"), "0");
});

test("markup, binary data and large values stay text, and are saved unchanged", async (t) => {
  const markup = '<script>alert(1)</script><img src=x onerror="alert(2)">';
  cluster.redis(["set", markup, markup]);
  const page = await openKeys(t);
  await select(page, "<script>", markup);
  assert.equal(await page.getByLabel("Value").inputValue(), markup);
  await go(page, "Raft");
  await see(page, "set <script>alert(1)");
  assert.equal(await page.locator("main script, main img").count(), 0);

  await go(page, "Keys");
  const everyByte = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte));
  const texts = ["a\r\nb\r", "\ufeffbom \u202e", "\ntab\t\\x41 é😀\n", ""];
  for (const [number, value] of [everyByte, ...texts.map((it) => Buffer.from(it))].entries()) {
    cluster.redis(["set", `value${number}`], value);
    await select(page, `value${number}`);
    await press(page, "Save");
    await see(page, "Saved.");
    assert.deepEqual(cluster.redis(["get", `value${number}`]), value);
  }
  redis('--quoted-input set "\\xff\\x00key" binary');
  await select(page, "\\xff\\x00k*", "\\xff\\x00key");
  assert.equal(await page.getByLabel("Value").inputValue(), "binary");

  const large = Buffer.alloc(8 << 20, everyByte);
  cluster.redis(["set", "large", "small"]);
  await select(page, "large");
  const file = { name: "value", mimeType: "application/octet-stream", buffer: large };
  await page.locator("input[type=file]").setInputFiles(file);
  await see(page, "string, 8 MiB");
  assert.ok((await page.locator("main").textContent()).length < 200_000);
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Download")]);
  assert.ok(readFileSync(await download.path()).equals(large));
});

test("a search reads and shows only one page of many keys", async (t) => {
  const pairs = Array.from({ length: 10_000 }, (_, number) => `user:${number} 1`);
  assert.equal(redis(`-n 3 mset ${pairs.join(" ")}`), "OK");
  const page = await openKeys(t);
  await see(page, /^(No|\d+) keys?$/);
  let requests = 0;
  page.on("request", (request) => (requests += request.url().includes("db=3")));
  await page.getByLabel("Database").selectOption("3");
  await see(page, "100 keys");
  assert.equal(requests, 2);
  // Rare matches are collected from parallel scans, each exactly once.
  await page.getByRole("searchbox").fill("user:2?9");
  await press(page, "Search");
  await see(page, /^10 keys$/);
  await page.getByRole("searchbox").fill("user:[1-9]?77");
  await press(page, "Search");
  await see(page, /^90 keys$/);
});

test("the prompt quotes like redis-cli, and keeps a database and a transaction", async (t) => {
  const page = await cluster.open(t, `${cluster.url("C")}/ui#prompt`);
  for (const [line, reply] of [
    ["select 2", "OK"],
    [`set 'a b' "\\x00<b>\\"é"`, "OK"],
    ['get "a b"', '"\\x00<b>\\"é"'],
    ["multi", "OK"],
    ["incr n", "QUEUED"],
    ["reset", "(error) RESET needs a lasting connection"],
    ["lrange none 0 -1", "QUEUED"],
    ["exec", "1) (integer) 1\n2) (empty array)"],
    ['get "open', "(error) unbalanced quotes"],
    ["nosuch", "(error) ERR unknown command"],
    ["subscribe news", "(error) SUBSCRIBE needs a lasting connection"],
    ["info keyspace", "db2:keys=2"],
  ]) {
    await page.getByLabel("Command", { exact: true }).fill(line);
    await page.keyboard.press("Enter");
    const last = page.getByRole("log").locator("pre").last();
    await last.filter({ hasNotText: /^…$/ }).waitFor();
    assert.ok((await last.textContent()).includes(reply), `${line}: ${await last.textContent()}`);
  }
  assert.equal(redis("-n 2 get n"), "1");
  await screenshot(page, "prompt");
});

test("a page of another origin cannot run a command", async (t) => {
  const page = await cluster.open(t, `${cluster.url("A")}/livez`);
  for (const origin of [cluster.url("B"), new URL(cluster.link).origin]) {
    await page.evaluate(async (url) => {
      const headers = { "Content-Type": "application/x-resp" };
      for (const mode of ["cors", "no-cors"]) {
        await fetch(url, { method: "POST", mode, headers, body: "SET forged 1\r\n" }).catch(String);
      }
    }, `${origin}/ui/api/commands`);
  }
  assert.equal(redis("exists forged"), "0");
});
