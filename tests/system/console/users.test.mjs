// The console of a cluster with TLS, a password and a restricted user.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { go, press, screenshot, see, start } from "./harness.mjs";
import { field, rows, search, select } from "./keys.mjs";

const cluster = await start("--tls", "--requirepass=sésame", "--routing=forward");
after(() => cluster.stop());
const redis = (line) => cluster.redis(["--tls", "--insecure", "-a", "sésame", ...line.split(" ")]);

async function logIn(page, user, password) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await press(page, "Log in");
}

test("a user without scripts, transactions, GET or INFO edits its own hash", async (t) => {
  redis("acl setuser editor on >e ~team:a:* %R~team:b +@hash +scan +type");
  for (const key of ["a:1", "a:2", "b", "c:1", "c:2"]) redis(`hset team:${key} name old`);
  const url = cluster.url("B").replace("http", "https");
  const page = await cluster.open(t, url, { ignoreHTTPSErrors: true });
  await logIn(page, "editor", "e");
  await see(page, /The cluster's state is hidden.*Other nodes: A C$/);
  await go(page, "Keys");
  await see(page.getByRole("button", { name: "team:", exact: true }), "3 keys");
  assert.deepEqual(await rows(page), ["team:", "team:a:", "team:b"]);
  for (const [key, result, value] of [
    ["team:a:1", "Saved.", "new"],
    ["team:b", "no permission", "old"],
  ]) {
    await select(page, key);
    await press(page, "Edit field name");
    await field(page, "Value").fill("new");
    await press(page, "Save");
    await see(page, result);
    assert.equal(String(redis(`hget ${key} name`)), value);
  }

  redis("acl setuser editor -scan");
  await press(page, "Cancel");
  await search(page, "team:a:2");
  await go(page, "Open the key with this name");
  await see(page.locator(".name"), "team:a:2");
  await see(page, "hash, 1 element");
});

test("a user without INFO sees the nodes as unknown, and logs out", async (t) => {
  redis("acl setuser blind on >b ~* +get");
  const page = await cluster.open(t, cluster.link);
  await logIn(page, "blind", "b");
  for (const id of "ABC") await see(page.getByRole("region", { name: `Node ${id}` }), "unknown");
  assert.doesNotMatch(await page.locator("main").textContent(), /unreachable/);
  await press(page, "Log out");
  await page.getByRole("button", { name: "Log in" }).waitFor();
  assert.equal(await page.locator("main").textContent(), "");
});

test("a restricted user sees only its own keys, and has no controls", async (t) => {
  redis("acl setuser reader on >r ~app:* +@read +info");
  redis("mset app:name demo secret:token hidden");
  redis("set secret:other hidden");
  const page = await cluster.open(t, cluster.link);
  await logIn(page, "reader", "wrong");
  await see(page, "Wrong user or password.");
  await screenshot(page, "login");
  await logIn(page, "reader", "r");
  await see(page.locator(".logs"), "mset");
  await press(page, "Kill A");
  await see(page, "the playground needs an admin user");
  assert.doesNotMatch(await page.content(), /secret:/);

  await go(page, "Keys");
  await see(page, /^1 key$/);
  assert.doesNotMatch(await page.content(), /secret:/);
  await go(page, "app:name");
  await press(page, "Save");
  await see(page, /no permissions to run the 'set' command. Log in as another user/);

  redis("acl deluser reader");
  await page.getByRole("button", { name: "Log in" }).waitFor();
  assert.doesNotMatch(await page.content(), /app:name/);

  await logIn(page, "default", "sésame");
  await go(page, "Playground");
  await see(page, "set secret:other");
  await press(page, "Kill A");
  await see(page, /Leader [BC]/);
});

test("a node serves the console over TLS", async (t) => {
  const url = cluster.url("B").replace("http", "https");
  const page = await cluster.open(t, url, { ignoreHTTPSErrors: true });
  await logIn(page, "default", "sésame");
  await page.getByRole("row", { name: /^C (leader|follower) healthy/ }).waitFor();
  await see(page.getByRole("region", { name: "Certificates" }), /\d+ (days|years) left/);
});

test("an administrator logs in after all nodes were killed, and restarts them", async (t) => {
  const page = await cluster.open(t, cluster.link);
  await logIn(page, "default", "sésame");
  for (const node of "BC") await press(page, `Kill ${node}`);
  await see(page, "No node answers");
  await page.reload();
  await logIn(page, "default", "wrong");
  await see(page, "No node can confirm this login");
  for (const node of "AB") {
    await page.reload();
    await logIn(page, "default", "sésame");
    await press(page, `Restart ${node}`);
    await see(page, `Node ${node} was restarted`);
  }
  await see(page, /Leader [AB]/);
});
