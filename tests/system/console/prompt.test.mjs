// The command prompt, on a follower.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { after, test } from "node:test";

import { checkLayouts, go, paste, press, see, start, tabTo, until } from "./harness.mjs";

const cluster = await start();
after(() => cluster.stop());
const redis = (line) => String(cluster.redis(line.split(" ")));
const openPrompt = (t) => cluster.open(t, `${cluster.url("C")}/ui#prompt`);

async function run(page, line, reply) {
  await page.getByLabel("Command", { exact: true }).fill(line);
  await page.keyboard.press("Enter");
  const last = page.getByRole("log").locator("pre").last();
  await last.filter({ hasNotText: /^…$/ }).waitFor();
  assert.ok((await last.textContent()).includes(reply), `${line}: ${await last.textContent()}`);
}

test("the prompt quotes like redis-cli, and keeps a database and a transaction", async (t) => {
  const page = await openPrompt(t);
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
    await run(page, line, reply);
  }
  assert.equal(redis("-n 2 get n"), "1");
});

test("blocking commands run on every node", async (t) => {
  for (const node of "ABC") {
    const page = await cluster.open(t, `${cluster.url(node)}/ui#prompt`);
    redis(`rpush queue ${node}`);
    await run(page, "blpop queue 1", `2) "${node}"`);
    await run(page, "xread block 10 streams none $", "(nil)");
  }
});

test("HELP and completion know commands, subcommands and keywords", async (t) => {
  const page = await openPrompt(t);
  await run(page, "help", "@hash");
  await run(page, "help @hash", "HSET key field value [field value ...]");
  await run(page, "help nosuch", "no such command");
  await run(page, "help config get", "CONFIG GET parameter");
  await run(page, "help expire", "EXPIRE key seconds [NX | XX | GT | LT]");
  const input = page.getByLabel("Command", { exact: true });
  for (const [typed, keys, line] of [
    ["hgeta", ["Tab"], "HGETALL "],
    ["config g", ["Tab"], "config GET "],
    ['set "a b" 1 kee', ["Tab"], 'set "a b" 1 KEEPTTL '],
    ["hincr", ["ArrowDown", "ArrowDown", "Enter"], "HINCRBYFLOAT "],
    ["hincr", ["Escape", "ArrowUp", "ArrowUp"], "help config get"],
    ["set kee", ["Tab"], "set kee"],
  ]) {
    await input.fill(typed);
    for (const key of keys) await page.keyboard.press(key);
    assert.equal(await input.inputValue(), line);
  }
  await input.fill("zrange");
  await see(page.locator("#syntax"), "ZRANGE key start stop");
  await checkLayouts(page, "prompt");
  await tabTo(page.getByRole("button", { name: "Run" }));
});

test("a flush runs only after a confirmation", async (t) => {
  redis("set precious 1");
  const page = await openPrompt(t);
  // Playwright dismisses a dialog that has no listener.
  for (const line of ["flushall", "FlushDB async", '"\\x66lushall"', "function flush"]) {
    await run(page, line, "Cancelled.");
  }
  await run(page, `eval "redis.call('FLUSHALL')" 0`, "Cancelled.");
  await run(page, "ft.dropindex products DD", "Cancelled.");
  await run(page, "multi", "OK");
  await run(page, "flushdb", "Cancelled.");
  await run(page, "exec", "(empty array)");
  assert.equal(redis("exists precious"), "1");
  page.once("dialog", (dialog) => dialog.accept());
  await run(page, "flushdb", "OK");
  assert.equal(redis("exists precious"), "0");
});

test("a command that disturbs other clients runs only after a confirmation", async (t) => {
  redis("set precious 1");
  const page = await openPrompt(t);
  const lines = ["SHUTDOWN", "swapdb 0 1", "failover", "client kill type normal", "acl deluser a"];
  for (const line of [...lines, "client pause 9000", `eval "redis.call('SWAPDB', 0, 1)" 0`]) {
    await run(page, line, "Cancelled.");
  }
  await run(page, "exists precious", "(integer) 1");
});

test("pasted lines are not joined into one command", async (t) => {
  redis("mset a 1 b 2");
  const page = await openPrompt(t);
  const input = page.getByLabel("Command", { exact: true });
  await paste(input, "DEL a\nGET b");
  assert.match(await input.evaluate((it) => it.validationMessage), /several lines/);
  assert.equal(await input.inputValue(), "");
  await paste(input, "MGET a b\r\n");
  await page.keyboard.press("Enter");
  await see(page, '1) "1" 2) "2"');
});

test("a blocking command is cancelled, with the lines that were typed ahead", async (t) => {
  const blocked = () => /blocked_clients:(\d+)/.exec(redis("info clients"))[1];
  for (const [url, cancel] of [
    [`${cluster.url("A")}/ui`, (page) => page.keyboard.press("Control+C")],
    [cluster.link, (page) => press(page, "Cancel")],
  ]) {
    const page = await cluster.open(t, `${url}#prompt`);
    for (const line of ["blpop nothing 0", "set ahead 1"]) {
      await page.getByLabel("Command", { exact: true }).fill(line);
      await page.keyboard.press("Enter");
    }
    await until(() => blocked() === "1");
    const began = Date.now();
    await cancel(page);
    await see(page, "(unknown) Cancelled.");
    await until(() => blocked() === "0");
    assert.ok(Date.now() - began < 20_000, "the command has only timed out");
    await run(page, "exists ahead", "(integer) 0");
  }
});

test("CLIENT LIST shows a line for each of many clients", async (t) => {
  const clients = Array.from({ length: 100 }, () => connect(cluster.port("C"), "127.0.0.1"));
  t.after(() => clients.forEach((client) => client.destroy()));
  clients.forEach((client) => client.write("CLIENT SETNAME crowd\r\n"));
  await Promise.all(clients.map((client) => once(client, "data")));
  const page = await openPrompt(t);
  await run(page, "client list", "name=crowd");
  const reply = await page.getByRole("log").locator("pre").textContent();
  assert.equal(reply.match(/^id=.* name=crowd /gm).length, 100);
});

test("unquoted JSON is refused, not stored without its quotes", async (t) => {
  const page = await openPrompt(t);
  await run(page, 'set json {"a":1}', "a closing quote must end its word");
  await run(page, `mset json '{"a":1}'  "" ''`, "OK");
  assert.equal(redis("get json"), '{"a":1}');
});

test("only ASCII spaces separate words", async (t) => {
  await run(await openPrompt(t), "rpush names a\u3000b\u00a0", "(integer) 1");
  assert.equal(redis("lindex names 0"), "a\u3000b\u00a0");
});

test("DISCARD runs nothing, even if the node would refuse MULTI", async (t) => {
  const page = await openPrompt(t);
  await run(page, "multi", "OK");
  await run(page, "set discarded 1", "QUEUED");
  redis("acl setuser default -multi");
  t.after(() => redis("acl setuser default +@all"));
  await run(page, "discard", "");
  assert.equal(redis("exists discarded"), "0");
});

test("the newest reply is still in view after a visit to another view", async (t) => {
  const page = await openPrompt(t);
  await run(page, "info", "# Server");
  await go(page, "Raft");
  await see(page, "Raft logs");
  await go(page, "Prompt");
  const below = (it) => it.scrollHeight - it.scrollTop - it.clientHeight;
  assert.ok((await page.getByRole("log").evaluate(below)) <= 1);
});
