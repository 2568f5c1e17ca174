// The playground, as a new user would try it. The tests share one cluster, and run in order.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, test } from "node:test";

import { go, press, screenshot, see, start } from "./harness.mjs";

const cluster = await start();
after(() => cluster.stop());

const role = (page, node, name) => see(page.getByRole("region", { name: `Node ${node}` }), name);

async function write(page, key, value) {
  await page.getByLabel("Key", { exact: true }).fill(key);
  await page.getByLabel("Value").fill(value);
  await press(page, "Write");
  await see(page, "OK: a majority");
}

test("a key survives a kill of the leader", async (t) => {
  const page = await cluster.open(t, cluster.link);
  await see(page, "Leader A");
  await write(page, "greeting", "hello");
  await page.locator(".logs").getByText("set greeting").nth(2).waitFor();
  await press(page, "Kill A");
  await see(page, /Leader [BC]/);
  await see(page, /Node [BC] won the election/);
  await press(page, "Read");
  await see(page, 'The value is "hello"');
  await press(page, "Restart A");
  await see(page, "Leader A");
  await see(page, /Node [BC] stepped down/);
  await see(page, /Node A follows [BC]/);
  assert.equal(await page.getByText("Node A stepped down").count(), 0);
});

test("an isolated leader's entries are replaced", async (t) => {
  const page = await cluster.open(t, cluster.link);
  await see(page, "Leader A");
  await press(page, "Isolate A");
  await see(page, /Leader [BC]/);
  await write(page, "lock:report", "worker-1");
  await write(page, "jobs:done", "42");
  await see(page, "Node A was sent a write,");
  await page.locator(".entry.stale", { hasText: "playground:stale" }).waitFor();
  await see(page.locator(".logs"), "set jobs:done");
  await screenshot(page, "playground");
  await press(page, "Reconnect A");
  await see(page, "Node A replaced its entries");
  await see(page, "Leader A");
  assert.equal(await page.locator(".logs").getByText("playground:stale").count(), 0);
  assert.equal(String(cluster.redis(["exists", "playground:stale"])), "0");
});

test("a paused leader is replaced, and a stopped node catches up by snapshot", async (t) => {
  const page = await cluster.open(t, cluster.link, { colorScheme: "dark" });
  await press(page, "Pause A");
  await see(page, /Leader [BC]/);
  await press(page, "Resume A");
  await see(page, "Leader A");
  // The leader keeps more of its log for a stopped node when it has more data.
  cluster.redis(["set", "ballast"], randomBytes(3 << 20));
  await see(page.locator(".logs"), "large write");
  await press(page, "Kill C");
  await role(page, "C", "stopped");
  await press(page, "Compact the leader's log");
  await see(page, "The leader has compacted its log");
  await press(page, "Restart C");
  await see(page, "Node C installed a snapshot");
  await screenshot(page, "playground-dark");
});

test("a request goes to the chosen node, or else names the node that got it", async (t) => {
  const page = await cluster.open(t, cluster.link);
  await see(page, "Leader A");
  for (const link of ["A–B", "A–C"]) await press(page, `Cut ${link}`);
  await see(page, /Leader [BC]/);
  await write(page, "C:\\new", "majority");
  await see(page, /Sent to node [BC]\. OK/);
  await role(page, "A", "pre-candidate");
  await page.getByLabel("Send to").selectOption("A");
  await page.getByLabel("Value").fill("minority");
  await press(page, "Write");
  await see(page, "Sent to node A. The cluster has no leader");
  for (const link of ["A–B", "A–C"]) await press(page, `Heal ${link}`);
  await see(page, "Leader A");
  await press(page, "Read");
  await see(page, 'Sent to node A. The value is "majority"');
  assert.equal(String(cluster.redis(["get", "C:\\new"])), "majority");
});

test("the page reloads, and restarts the nodes, after all were killed", async (t) => {
  const page = await cluster.open(t, cluster.link);
  for (const node of "ABC") {
    await press(page, `Kill ${node}`);
    await role(page, node, "stopped");
  }
  await page.reload();
  await see(page, "No node answers");
  await press(page, "Write");
  await see(page, "no node is running");
  for (const node of "ABC") await press(page, `Restart ${node}`);
  await see(page, "Leader A");
  await go(page, "Keys");
  await see(page, "greeting");
  // Stopping the cluster must also work with a paused node.
  await go(page, "Playground");
  await press(page, "Pause B");
  await role(page, "B", "paused");
});
