// The Activity view.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { after, test } from "node:test";

import { checkLayouts, go, press, see, start } from "./harness.mjs";

const cluster = await start("--routing=forward", "--requirepass=secret");
after(() => cluster.stop());
const redis = (...words) => cluster.redis(["-a", "secret", ...words]);
const section = (page, name) => page.getByRole("region", { name, exact: true });
const isActivity = (request) => request.url().endsWith("/ui/api/activity");

async function open(t, url, user = "default", password = "secret") {
  const page = await cluster.open(t, url);
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await press(page, "Log in");
  await go(page, "Activity");
  return page;
}

/** Sends inline commands again and again, until the test ends. */
async function repeat(t, name, commands) {
  const socket = connect(cluster.port("B"), "127.0.0.1").resume();
  await once(socket, "connect");
  socket.write(`AUTH secret\r\nCLIENT SETNAME ${name}\r\n`);
  const timer = setInterval(() => socket.write(commands), 100);
  t.after(() => {
    clearInterval(timer);
    socket.destroy();
  });
}

test("names the busy client, the hot keys, the large prefix and the slow script", async (t) => {
  const pairs = Array.from({ length: 50 }, (_, at) => [`report:${at}`, "x".repeat(1000 + at)]);
  redis("mset", ...pairs.flat());
  redis("eval", "for turn = 1, 3e7 do end", "0");
  await repeat(t, "<i>crawler</i>", 'GET "<img src=x>\\x1b\\xff"\r\nINCR hits\r\n');
  const page = await open(t, cluster.link);
  for (const [name, text] of [
    ["Nodes", "leader"],
    ["Databases", "KiB"],
    ["Busiest clients", "<i>crawler</i>"],
    ["Busiest hosts", "127.0.0.1"],
    ["Commands", "incr"],
    ["Most read keys", "<img src=x>\\x1b\\xff"],
    ["Most written keys", "hits"],
    ["Largest prefixes", "report:"],
    ["Largest keys", "report:"],
    ["Slow log", "for turn = 1"],
  ]) {
    await see(section(page, name), text);
  }
  assert.equal(await page.locator("main img, main i").count(), 0);
  await checkLayouts(page, "activity");
});

test("asks only while it is visible and not frozen", async (t) => {
  const page = await open(t, cluster.url("A"));
  const setHidden = (value) =>
    page.evaluate((hidden) => {
      const { document, Event } = globalThis;
      Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);
  const freeze = page.getByLabel("Freeze");
  for (const [stop, resume] of [
    [() => go(page, "Prompt"), () => go(page, "Activity")],
    [() => setHidden(true), () => setHidden(false)],
    [() => freeze.check(), () => freeze.uncheck()],
  ]) {
    await stop();
    // One request may have been under way.
    let requests = 0;
    const count = (request) => (requests += Number(isActivity(request)));
    page.on("request", count);
    await page.waitForTimeout(4000);
    page.off("request", count);
    assert.ok(requests <= 1, `${requests} requests after ${stop}`);
    await Promise.all([page.waitForRequest(isActivity), resume()]);
  }
});

test("says what is hidden from a user", async (t) => {
  redis("acl", "setuser", "reader", "on", ">r", "~*", "+get", "+info");
  const page = await open(t, cluster.url("A"), "reader", "r");
  for (const name of ["Busiest clients", "Most read keys", "Largest keys", "Slow log"]) {
    await see(section(page, name), "because your user lacks a permission");
  }
});

test("marks estimates, a node that does not answer, and figures that are old", async (t) => {
  const page = await open(t, cluster.url("A"));
  await page.route("**/ui/api/activity", async (route) => {
    const json = await (await route.fetch()).json();
    json.nodes.find((node) => node.id === "C").error = "timed out";
    const prefixes = [{ db: 0, prefix: "session:", keys: 900, bytes: 2048 }];
    json.memory = { ...json.memory, is_estimate: true, sampled_keys: 20, prefixes };
    await route.fulfill({ json });
  });
  await see(page, "Node C does not answer, and is left out: timed out");
  await see(page, "~ marks an estimate from 20 keys");
  await see(section(page, "Largest prefixes"), "~2 KiB");
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await page.route("**/ui/api/activity", (route) => route.abort());
  await see(page, "The figures are not current.");
  await page.unrouteAll();
  await page.getByText("The figures are not current.").waitFor({ state: "detached" });
});
