// The console of a follower: its cluster, the key tree and strings.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";

import { checkLayouts, go, press, screenshot, see, start, tabTo } from "./harness.mjs";
import { MARKUP, rows, search, select } from "./keys.mjs";

const cluster = await start();
after(() => cluster.stop());
const redis = (line) => String(cluster.redis(line.split(" ")));
const openKeys = (t) => cluster.open(t, `${cluster.url("B")}/ui#keys`);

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
  const page = await openKeys(t);
  for (const [key, row] of [
    ["hash", "size large"],
    ["set", "green"],
    ["stream", "1-1 event: login"],
    ["zset", "99 member99 99.5"],
    ["list", "99 item99"],
  ]) {
    await select(page, key);
    await page.getByRole("row", { name: new RegExp(`^${row} (Edit|Remove)`) }).waitFor();
  }
  await press(page, "Next");
  await page.getByRole("row", { name: "100 item100" }).waitFor();
  await page.getByLabel("Find").fill("249");
  await press(page, "Go");
  await page.getByRole("row", { name: "249 item249" }).waitFor();
});

test("a string is created, edited, expired and deleted by keyboard", async (t) => {
  const page = await openKeys(t);
  const enter = async (target, text = "") => {
    await tabTo(target);
    await page.keyboard.type(text);
    await page.keyboard.press("Enter");
  };
  const named = (name) => page.getByRole("button", { name, exact: true });
  await enter(named("New key"));
  await page.keyboard.type("note");
  await tabTo(page.getByLabel("Value"));
  await page.keyboard.type("one");
  await enter(named("Create"));
  await see(page, "Created.");
  await enter(page.getByRole("searchbox"), "note");
  await see(page, /^1 key$/);
  await enter(page.locator(".keys a"));
  await enter(page.getByLabel("TTL in seconds"), "500");
  await see(page, "TTL set.");
  await tabTo(page.getByLabel("Value"));
  await page.keyboard.press("End");
  await page.keyboard.type(" two");
  await enter(named("Save"));
  await see(page, "Saved.");
  assert.equal(redis("get note"), "one two");
  assert.ok(Number(redis("ttl note")) > 0);

  redis("set note theirs");
  await enter(named("Save"));
  await see(page, "Not saved: the key has changed");
  page.once("dialog", (dialog) => dialog.accept());
  await enter(named("Delete"));
  await see(page, "Deleted.");
  assert.equal(redis("exists note"), "0");
});

test("markup, binary data and large values stay text, and are saved unchanged", async (t) => {
  cluster.redis(["set", MARKUP, MARKUP]);
  const page = await openKeys(t);
  await select(page, "<script>", MARKUP);
  assert.equal(await page.getByLabel("Value").inputValue(), MARKUP);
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
  redis("append large !");
  await page.locator("input[type=file]").setInputFiles({ ...file, buffer: everyByte });
  await see(page, "Not saved: the key has changed");
});

test("many keys are grouped, sorted, filtered and read a page at a time", async (t) => {
  const users = Array.from({ length: 10_000 }, (_, number) => `user:${number}`).sort();
  redis(`-n 3 mset ${users.join(" 1 ")} 1 config/b 1 config/a 1 zebra 1 only:child 1`);
  redis("-n 3 sadd user:99:roles admin");
  const page = await openKeys(t);
  await see(page, /^(No|\d+) keys?$/);
  let requests = 0;
  page.on("request", (request) => (requests += request.url().includes("db=3")));
  await page.getByLabel("Database").selectOption("3");
  await see(page, "10,005 keys");
  assert.deepEqual(await rows(page), ["config/", "only:child", "user:", "zebra"]);
  await press(page, "user:");
  await press(page, "Show more");
  await page.getByRole("link", { name: users[199], exact: true }).waitFor();
  assert.deepEqual((await rows(page)).slice(3, -1), users.slice(0, 200));
  assert.equal(requests, 3);

  for (const [query, expected] of [
    ["user:777", users.filter((key) => key.startsWith("user:777"))],
    ["user:[1-9]?77", users.filter((key) => /:..77$/.test(key))],
    ["conf", ["config/", "config/a", "config/b"]],
    ["ebr", ["zebra"]],
    ["missing", []],
  ]) {
    await search(page, query);
    assert.deepEqual(await rows(page), expected);
  }
  await page.getByLabel("Type").selectOption("set");
  await search(page, "");
  assert.deepEqual(await rows(page), ["user:99:roles"]);
  await page.getByLabel("Type").selectOption("string");
  await see(page.getByRole("button", { name: "user:", exact: true }), "100+ keys");
});

test("the arrow keys walk the tree, and the back button returns to a key", async (t) => {
  redis("-n 4 mset cache:page:home 1 cache:page:pricing 2 cache:version 7 session:a 1 session:b 1");
  redis("-n 4 hset user:1001 name Ada email ada@example.com plan pro");
  redis("-n 4 zadd user:ranking 12 ada");
  redis("-n 4 xadd orders * item book");
  const page = await cluster.open(t, `${cluster.url("B")}/ui#keys?db=4&key=user:1001`);
  await tabTo(page.getByRole("button", { name: "cache:" }));
  await page.keyboard.press("ArrowRight");
  await page.getByRole("link", { name: "cache:version" }).waitFor();
  for (const key of ["ArrowDown", "ArrowDown", "Enter"]) await page.keyboard.press(key);
  assert.equal(await page.getByLabel("Value").inputValue(), "7");
  await page.goBack();
  await see(page, "ada@example.com");
  await see(page.locator(".keys [aria-current]"), "1001");
  await checkLayouts(page, "keys");
  for (const key of ["ArrowLeft", "ArrowLeft"]) await page.keyboard.press(key);
  assert.deepEqual((await rows(page)).slice(0, 2), ["cache:", "orders"]);
});

test("the link to a key restores any bytes", async (t) => {
  const names = ["", " +&key=#?%41\\x41", "\xff\0:\n", MARKUP, "\xfe".repeat(60_000)];
  const keys = names.map((name) => Buffer.from(name, "latin1")).sort(Buffer.compare);
  const set = "redis.call('set', ARGV[2], ARGV[1])";
  keys.forEach((key, at) => cluster.redis(["-n", "5", "eval", set, "0", at], key));
  const page = await cluster.open(t, `${cluster.url("B")}/ui#keys?db=5&key=missing`);
  await see(page, "The key does not exist.");
  await see(page, "5 keys");
  for (const at of keys.keys()) {
    await page.locator(".keys a").nth(at).click();
    await page.reload();
    assert.equal(await page.getByLabel("Value").inputValue(), String(at));
    if (at === 3) await checkLayouts(page, "long-key");
  }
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

for (const [what, key, query, shown] of [
  ["a backslash", "App\\Models", "App\\Mod", "App\\Models"],
  ["a backslash before n", "D:\\new\\temp", "D:\\new\\t", "D:\\new\\temp"],
  ["a backslash in a pattern", "\\\\host\\root", "*\\host\\r*", "\\\\host\\root"],
  ["a line break", "two\nlines", "two\\x0al", "two\\x0alines"],
  ["the text of an escape", "E:\\x86", "E:\\x5cx8", "E:\\x5cx86"],
  ["a question mark", "page?a[0]=1", "page?a[0]=1", "page?a[0]=1"],
  ["a star", "rate*2", "rate\\*", "rate*2"],
  ["outer spaces", " a b ", " a", "\\x20a b\\x20"],
  ["a final no-break space", "pasted\u00a0", "pasted", "pasted\\xc2\\xa0"],
  ["only two quotes", '""', '"', '\\x22"'],
]) {
  test(`a name with ${what} is found and shown`, async (t) => {
    cluster.redis(["set", key, "1"]);
    const page = await openKeys(t);
    await search(page, query);
    assert.deepEqual(await rows(page), [shown]);
  });
}

test("on a phone, the selected key's value scrolls into view", async (t) => {
  redis(`-n 6 mset ${[..."abcdefghijklmnopqrst"].join(" 1 ")} 1`);
  const viewport = { width: 360, height: 740 };
  const page = await cluster.open(t, `${cluster.url("B")}/ui#keys?db=6&key=t`, { viewport });
  await see(page, "20 keys");
  for (const step of [() => {}, () => select(page, "", "a")]) {
    await step();
    const { y, height } = await page.getByLabel("Value").boundingBox();
    assert.ok(y >= 0 && y + height <= viewport.height, `the value is at ${y}`);
  }
});

test("a long value does not wrap the names, IDs and scores beside it", async (t) => {
  const [long, short] = ["x".repeat(900), "1700000000000"];
  redis(`hset wide-hash ${short} ${long}`);
  redis(`zadd wide-zset ${short} ${long}`);
  redis(`xadd wide-stream ${short} field ${long}`);
  const page = await openKeys(t);
  for (const type of ["hash", "zset", "stream"]) {
    await select(page, `wide-${type}`);
    const lines = await page.getByText(short).evaluate((it) => {
      const range = it.ownerDocument.createRange();
      range.selectNodeContents(it);
      return range.getClientRects().length;
    });
    assert.equal(lines, 1, type);
  }
  await checkLayouts(page, "wide");
});

test("on a phone, three logs fit side by side", async (t) => {
  redis(`set ${"long-key:".repeat(20)} 1`);
  const viewport = { width: 360, height: 740 };
  const page = await cluster.open(t, `${cluster.url("B")}/ui#raft`, { viewport });
  await page.locator(".logs").getByText("set long-key").nth(2).waitFor();
  await checkLayouts(page, "raft");
  const { x, width } = await page.locator(".logs").boundingBox();
  assert.ok(x + width <= viewport.width, `the logs end at ${x + width}`);
});
