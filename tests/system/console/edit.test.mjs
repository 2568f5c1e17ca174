// Editing collections and JSON, on a follower in redirect mode.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { checkLayouts, go, paste, press, see, start, tabTo } from "./harness.mjs";
import { MARKUP, field, select } from "./keys.mjs";

const cluster = await start();
after(() => cluster.stop());
const redis = (line) => String(cluster.redis(line.split(" "))).replaceAll("\n", " ");

async function open(t, key) {
  const page = await cluster.open(t, `${cluster.url("B")}/ui#keys?key=${key}`);
  page.on("dialog", (dialog) => dialog.accept());
  return page;
}

async function save(page, values, result = "Saved.") {
  for (const [name, value] of Object.entries(values)) await field(page, name).fill(value);
  await press(page, "Save");
  await see(page, result);
}

/** Calls `handle` for each conditional write, before it is sent. */
function interceptWrites(page, handle) {
  return page.route(/api\/edit/, (route) =>
    route.request().postDataJSON().writes ? handle(route) : route.continue(),
  );
}

for (const [type, label, create, name, read, edited, interfere] of [
  ["hash", "Value", "hset k f 1", "field f", "hgetall k", "f 2", "hset k f 9"],
  ["list", "Element", "rpush k 1", "element 0", "lrange k 0 -1", "2", "lpush k 9"],
  ["set", "Member", "sadd k 1", "member", "smembers k", "2", "smove k other 2"],
  ["sorted set", "Score", "zadd k 1 m", "member m", "zscore k m", "2", "zadd k 9 m"],
]) {
  test(`editing a ${type} keeps its TTL and another client's change`, async (t) => {
    ["del k", create, "expire k 9000"].forEach(redis);
    const page = await open(t, "k");
    const edit = page.getByRole("button", { name: `Edit ${name}` });
    await edit.click();
    await save(page, { [label]: "2" });
    assert.equal(redis(read), edited);
    assert.ok(Number(redis("ttl k")) > 0);

    let theirs;
    await interceptWrites(page, (route) => {
      theirs ??= [interfere, read].map(redis)[1];
      return route.continue();
    });
    await edit.click();
    await save(page, { [label]: "3" }, /Not saved: the \w+ has changed/);
    assert.equal(redis(read), theirs);
  });
}

test("a collection of each type is created, grows and shrinks", async (t) => {
  const page = await open(t, "none");
  for (const [type, noun, label, size] of [
    ["hash", "field", "Field", "hlen"],
    ["list", "element", "Element", "llen"],
    ["set", "member", "Member", "scard"],
    ["zset", "member", "Member", "zcard"],
    ["stream", "entry", "Field", "xlen"],
  ]) {
    await press(page, "New key");
    await field(page, "Name").fill(type);
    await page.locator(".detail").getByLabel("Type").selectOption(type);
    await field(page, label).fill(MARKUP);
    await press(page, "Create");
    await see(page.getByRole("table"), MARKUP);
    await press(page, `Add ${noun}`);
    await save(page, { [label]: "second" }, "Added.");
    assert.equal(redis(`${size} ${type}`), "2");
    await page.getByRole("row", { name: MARKUP }).getByText("Remove").click();
    await see(page, "Removed.");
    await see(page.getByRole("table"), "second");
    assert.equal(redis(`${size} ${type}`), "1");
  }
  await select(page, "hash");
  await press(page, "Add field");
  await save(page, { Field: "second", Value: "other" }, "Not added");
  redis("del hash");
  await save(page, { Field: "third" }, "Not added");
  assert.equal(redis("exists hash"), "0");
});

test("the keyboard removes one of two equal list elements", async (t) => {
  redis("rpush twins a b a c");
  const page = await open(t, "twins");
  await tabTo(page.getByRole("button", { name: "Edit element 0" }));
  for (const key of ["ArrowDown", "ArrowDown", "ArrowRight", "Enter"])
    await page.keyboard.press(key);
  await see(page, "Removed.");
  assert.equal(redis("lrange twins 0 -1"), "a b c");
  assert.equal(await page.locator(":focus").getAttribute("aria-label"), "Remove element 2");
});

test("a field is edited, and keeps its TTL, while other fields keep changing", async (t) => {
  redis('--quoted-input hset busy token old "\\xff" "\\x00\\xfe"');
  redis("hexpire busy 9000 fields 1 token");
  const page = await open(t, "busy");
  await interceptWrites(page, (route) => {
    redis("hincrby busy visits 1");
    return route.continue();
  });
  await press(page, "Edit field token");
  await checkLayouts(page, "edit");
  await save(page, { Value: "new" });
  await press(page, "Edit field \\xff");
  await save(page, { Value: "\\x41" });
  assert.equal(redis('--quoted-input hmget busy token "\\xff"'), "new A");
  assert.ok(Number(redis("httl busy fields 1 token")) > 0);

  await page.route(/api\/commands/, (route) => {
    if (route.request().postData().includes("EVAL")) redis("hset busy token theirs");
    return route.continue();
  });
  await press(page, "Edit field token");
  await save(page, { Value: "mine" }, "Not saved");
  assert.equal(redis("hget busy token"), "theirs");
});

test("JSON is formatted, and an edit keeps its numbers, order and TTL", async (t) => {
  const json = '{"id":9007199254740993,"2":1.0,"1":[],"tags":["<b>\\"{,\u202e"],"name":"old"}';
  redis(`json.set document $ ${json}`);
  redis(`set text ${json.replace("\u202e", "")}`);
  redis(`set line ${redis("get text")}\n`);
  const page = await open(t, "none");
  for (const [key, label, get] of [
    ["text", "Value", "get"],
    ["line", "Value", "get"],
    ["document", "Document", "json.get"],
  ]) {
    redis(`expire ${key} 9000`);
    await select(page, key);
    const [stored, shown] = [redis(`${get} ${key}`), await field(page, label).inputValue()];
    assert.ok(shown.startsWith('{\n  "id": 9007199254740993,\n  "2": 1.0,\n  "1": [],\n'), shown);
    await save(page, { [label]: "{" }, "This is not valid JSON");
    await save(page, { [label]: shown.replace("old", "new") });
    assert.equal(redis(`${get} ${key}`), stored.replace("old", "new"));
    assert.ok(Number(redis(`ttl ${key}`)) > 0);
  }
  await checkLayouts(page, "json");
  redis("json.numincrby document $.id 1");
  await save(page, {}, "Not saved: the document has changed");
});

test("a large document is edited at a path", async (t) => {
  const items = Array.from({ length: 20_000 }, (_, id) => ({ id }));
  cluster.redis(["json.set", "large", "$"], JSON.stringify(items));
  const page = await open(t, "large");
  await see(page, "To edit, open a path");
  for (const [path, result] of [
    ["$.none", "Nothing is at this path."],
    ["$[0:2]", "only one match"],
    ["$[7]", "Format"],
  ]) {
    await field(page, "Path").fill(path);
    await press(page, "Open");
    await see(page, result);
  }
  redis("json.set large $[8] null");
  await save(page, { Document: "true" });
  assert.equal(redis("json.get large $[6:9]"), '[{"id":6},true,null]');
});

test("a slow write is sent once, and a lost reply is not called a failure", async (t) => {
  redis("rpush queue a");
  const page = await open(t, "queue");
  await interceptWrites(page, async (route) => {
    await press(page, "Save");
    await route.fetch();
    await route.abort();
  });
  await press(page, "Add element");
  await save(page, { Element: "b" }, "the outcome is unknown");
  assert.equal(await page.locator("main .error").count(), 0);
  assert.equal(redis("lrange queue 0 -1"), "a b");
});

test("the edit route refuses other commands and malformed calls", async () => {
  const [key, headers] = [btoa("absent"), { "Content-Type": "application/json" }];
  for (const edit of [
    { key, version: "", writes: [["flushall", []]] },
    { key, version: "", writes: [["hset", []]] },
    { key, writes: [["sadd", [key]]] },
    { key: "not base64" },
  ]) {
    const request = { method: "POST", headers, body: JSON.stringify(edit) };
    const response = await fetch(`${cluster.url("B")}/ui/api/edit`, request);
    assert.equal((await response.json()).error, "invalid_body");
  }
});

test("a document cannot be saved under a path that is not open", async (t) => {
  redis('json.set settings $ {"a":1}');
  const page = await open(t, "settings");
  await field(page, "Document").fill('{"a":2}');
  await field(page, "Path").fill("$.a");
  assert.equal(await page.getByRole("button", { name: "Save" }).count(), 0);
  await save(page, { Path: "$" });
  assert.equal(redis("json.get settings"), '{"a":2}');
});

test("an edit does not merge two members of a set", async (t) => {
  redis("sadd pair a b");
  const page = await open(t, "pair");
  await press(page, "Edit member a");
  await save(page, { Member: "b" }, "the set has this member already");
  await save(page, { Member: "a" });
  assert.equal(redis("scard pair"), "2");
});

test("a backslash that starts no escape is saved", async (t) => {
  redis("hset classes a 1");
  const page = await open(t, "classes");
  await press(page, "Add field");
  await save(page, { Field: "App\\Models\\admin", Value: "2" }, "Added.");
  assert.equal(redis("hget classes App\\Models\\admin"), "2");
});

test("a name is stored as typed, unless the user asks for escapes", async (t) => {
  const page = await open(t, "none");
  const create = async (name, prepare) => {
    await press(page, "New key");
    await field(page, "Name").fill(name);
    await prepare?.();
    await press(page, "Create");
    await see(page, "Created.");
  };
  for (const name of ["C:\\new\\temp", "\\\\host\\x86"]) {
    await create(name);
    assert.equal(redis(`exists ${name}`), "1");
  }
  await create("byte\\xff", () => page.getByLabel("as a byte").check());
  assert.equal(redis('--quoted-input exists "byte\\xff"'), "1");
  await create("one", () => paste(field(page, "Name"), "two\nthree"));
  assert.equal(redis("exists one"), "1");
});

test("Save also stores the TTL that was typed, or says why not", async (t) => {
  ["set timed 1", "json.set timed-json $ 1", "hset timed-hash f 1"].forEach(redis);
  const page = await open(t, "none");
  const ttl = page.getByLabel("TTL in seconds");
  for (const [key, label, read] of [
    ["timed-json", "Document", "json.get timed-json"],
    ["timed-hash", "Value", "hget timed-hash f"],
    ["timed", "Value", "get timed"],
  ]) {
    await select(page, key);
    if (key === "timed-hash") await press(page, "Edit field f");
    await ttl.fill("9000");
    await save(page, { [label]: "2" }, "Saved. TTL set.");
    assert.equal(redis(read), "2");
    assert.ok(Number(redis(`ttl ${key}`)) > 8000);
  }
  await ttl.fill("0");
  await save(page, { Value: "3" }, "Saved. Setting the TTL: It must be a whole number");
  await ttl.fill("");
  await save(page, { Value: "4" }, "Saved. TTL removed.");
  assert.deepEqual(["get timed", "ttl timed"].map(redis), ["4", "-1"]);
});

test("an unsaved edit is discarded only after a question", async (t) => {
  ["set draft old", "hset drafts f 1 g 2"].forEach(redis);
  const page = await cluster.open(t, `${cluster.url("B")}/ui#keys?db=0&key=draft`);
  const asks = (step, answer = "dismiss") =>
    Promise.all([page.waitForEvent("dialog").then((dialog) => dialog[answer]()), step()]);
  await field(page, "Value").fill("new");
  await asks(() => go(page, "drafts"));
  await page.waitForURL(/key=draft$/);
  await asks(() => press(page, "Reload"));
  await asks(() => press(page, "New key"));
  await asks(() => page.evaluate(() => globalThis.location.reload()));
  await go(page, "Prompt");
  await see(page, "Command prompt");
  await go(page, "Keys");
  assert.equal(await field(page, "Value").inputValue(), "new");

  await asks(() => go(page, "drafts"), "accept");
  await press(page, "Edit field f");
  await field(page, "Value").fill("new");
  await asks(() => press(page, "Edit field g"));
  await save(page, {});
  assert.deepEqual(["get draft", "hmget drafts f g"].map(redis), ["old", "new 2"]);
});

test("the open key is read again after a visit to another view", async (t) => {
  redis("set visited old");
  const page = await open(t, "visited");
  await see(page, "string, 3 B");
  for (const [change, back, shown] of [
    ["set visited newer", () => page.goBack(), "string, 5 B"],
    ["set visited newest", () => go(page, "Keys"), "string, 6 B"],
    ["del visited", () => go(page, "Keys"), "The key does not exist."],
  ]) {
    await go(page, "Prompt");
    await see(page, "Command prompt");
    redis(change);
    await back();
    await see(page, shown);
  }
});

test("a key shows its version in the HTTP API, also after SWAPDB and after an edit", async (t) => {
  ["hset versioned f 1", "swapdb 0 1", "swapdb 0 1"].forEach(redis);
  const page = await open(t, "versioned");
  const seeVersion = async () => {
    const { items } = await (await fetch(`${cluster.url("A")}/kv?prefix=versioned`)).json();
    await see(page, new RegExp(`^Version ${items[0].version}$`));
  };
  await seeVersion();
  await press(page, "Edit field f");
  await save(page, { Value: "2" });
  await seeVersion();
  await page.getByLabel("TTL in seconds").fill("900");
  await press(page, "Set TTL");
  await see(page, "TTL set.");
  await seeVersion();
});

test("a stream shows its groups, and the pending entries of each in pages", async (t) => {
  const fill = "for i = 1, 120 do redis.call('xadd', KEYS[1], i, 'n', i) end";
  cluster.redis(["eval", fill, 1, "jobs"]);
  ["idle", "workers"].forEach((group) => redis(`xgroup create jobs ${group} 0`));
  cluster.redis(["xreadgroup", "group", "workers", MARKUP, "count", 103, "streams", "jobs", ">"]);
  redis("xack jobs workers 102");
  const page = await open(t, "jobs");
  const groups = page.getByRole("region", { name: "Consumer groups" });
  await groups.getByRole("row", { name: "workers 1 102 17 103-0" }).waitFor();
  await press(groups, "Next");
  await see(groups, "101-0");
  const ids = groups.getByRole("row").filter({ hasText: MARKUP }).locator("td:first-child");
  assert.deepEqual(await ids.allTextContents(), ["101-0", "103-0"]);
  await checkLayouts(page, "stream-groups");
  await press(groups, "idle");
  await see(groups, "Pending entries of idle");
  assert.equal(await ids.count(), 0);
});
