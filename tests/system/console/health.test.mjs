// The Cluster view: its verdict and gauges, in health and during an outage.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { renameSync, writeFileSync } from "node:fs";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { checkLayouts, go, press, see, start, startNode, tabTo, until } from "./harness.mjs";

const cluster = await start();
after(() => cluster.stop());
const redis = (line) => cluster.redis(line.split(" "));
const verdict = (page, text) => see(page.getByLabel("Verdict"), text);
const gauge = (page, name, text) => see(page.getByRole("region", { name }), text);

/** Lets `change` edit or delay each node's report. */
function intercept(page, change) {
  return page.route(/api\/node/, async (route) => {
    const json = await (await fetch(route.request().url())).json();
    if (!json.error) await change(json);
    await route.fulfill({ json, status: json.error ? 503 : 200 });
  });
}

/** Replaces some resources in node B's reports, and gives the other nodes an empty disk. */
function report(page, resources) {
  return intercept(page, (json) => {
    const disk = { disk_total_bytes: 100 * 2 ** 30, disk_available_bytes: 90 * 2 ** 30 };
    Object.assign(json.resources ?? {}, disk, json.cluster.reported_by === "B" && resources);
  });
}

test("the proxy of raftkv dev is listed with its address, version and clients", async (t) => {
  const page = await cluster.open(t, cluster.url("A"));
  await gauge(page, "Proxies", /127\.0\.0\.1\s*\d+\.\d+\.\d+\s*0/);
});

test("a healthy cluster needs no action, until a resource nears its limit", async (t) => {
  const page = await cluster.open(t, cluster.url("C"));
  await gauge(page, "Disk", /\d [MGT]iB on node/);
  await report(page, {});
  await verdict(page, "Serving. The cluster tolerates 1 failure. No action is needed.");
  await gauge(page, "Last backup", "None known");
  await page.locator("main :is(.error, .notice)").first().waitFor({ state: "detached" });
  await checkLayouts(page, "cluster");
  await tabTo(page.getByRole("region", { name: "Members" }).locator(".scroll"));
  for (const [resources, name, value, step] of [
    [{ disk_available_bytes: 2 ** 30 }, "Disk", /^1 GiB free/, "B is low on disk space"],
    [{ backup_age_s: 3 * 86_400 }, "Last backup", "3 days ago", "run raftkv backup"],
    [{ certificate_left_s: -7200 }, "Certificates", "Expired 2 hours ago", "Renew"],
    [{ archive_lag_ms: 4000 }, "Archive", "4 seconds behind", "No action"],
  ]) {
    await report(page, resources);
    await gauge(page, name, value);
    await verdict(page, step);
  }
});

test("a gauge is red, and not reassuring, under its own alarms only", async (t) => {
  const page = await cluster.open(t, cluster.url("A"));
  const red = page.locator(".gauges .card:has(b.error)");
  for (const [code, resources, expected] of [
    ["disk_hung", {}, /^$/],
    ["disk_full", { disk_available_bytes: 0 }, /^Disk0 B freeof .* on node \w$/],
    ["backup_failed", { backup_age_s: null }, /^Last backupNone knownScheduled backups fail/],
    ["archive_failed", { archive_lag_ms: null }, /^ArchiveFailing/],
    ["archive_gap", { archive_lag_ms: 0 }, /^ArchiveIncomplete/],
    ["archive_lagging", { archive_lag_ms: 40_000 }, /^Archive40 seconds behind/],
  ]) {
    await intercept(page, (json) => {
      Object.assign(json.resources, resources);
      for (const member of json.cluster.members) member.alarms = [{ code, message: code }];
    });
    await gauge(page, "Alarms", code);
    await until(async () => expected.test(await red.allTextContents()));
    assert.ok((await red.count()) <= 1, code);
  }
});

test("the gauges show a node's failing backups and archive, and its old certificate", async (t) => {
  const { url, cwd } = await startNode(t, (cwd) => {
    execFileSync(process.env.RAFTKV, ["certs", "--out=.", "--days=3", "S=localhost"], { cwd });
    const tls = ["cert-file=S.pem", "key-file=S.key", "ca-cert-file=ca.pem", "mode=mixed"];
    const stores = ["--backup-dir=backups", "--backup-interval=1s", `--archive=${cwd}/archive`];
    return [...tls.map((flag) => `--tls-${flag}`), ...stores];
  });
  const page = await cluster.open(t, url);
  const red = (name, text) => see(page.getByRole("region", { name }).locator("b.error"), text);
  await red("Certificates", "3 days left");
  await gauge(page, "Archive", "Up to date");
  await gauge(page, "Last backup", "From node S");
  for (const dir of ["backups", "archive"]) {
    renameSync(`${cwd}/${dir}`, `${cwd}/${dir}.moved`);
    writeFileSync(`${cwd}/${dir}`, "");
  }
  const headers = { "Content-Type": "application/json" };
  assert.ok((await fetch(`${url}/kv/k`, { method: "PUT", headers, body: '{"value":"1"}' })).ok);
  await red("Last backup", /\d seconds? ago/);
  await gauge(page, "Last backup", "Scheduled backups fail");
  await red("Archive", /\d seconds? behind/);
  assert.equal(await page.locator(".gauges b.error").count(), 3);
  assert.doesNotMatch(await page.getByLabel("Verdict").innerText(), /No action is needed/);
});

test("a node that knows no leader is not called the leader", async (t) => {
  const page = await cluster.open(t, cluster.url("A"));
  await intercept(page, ({ cluster: { members, leader } }) => {
    const not_ready = { code: "no_leader", message: "no leader is known" };
    for (const it of members) if (it.id === leader) Object.assign(it, { ready: false, not_ready });
  });
  await verdict(page, "Not serving.");
  assert.equal(await page.getByLabel("Verdict").innerText(), "Not serving. No leader is known.");
});

test("a leader that is slow to answer is not charted as idle", async (t) => {
  const page = await cluster.open(t, "about:blank");
  let committed = 0;
  await intercept(page, async (json) => {
    json.cluster.commit_index = committed += 100;
    if (json.role === "leader") await sleep(2000);
  });
  await page.goto(cluster.url("A"));
  await gauge(page, "Throughput", /log entries\s*[1-9]/);
  const chart = page.getByRole("region", { name: "Throughput" });
  for (let sample = 0; sample < 10; sample++) {
    assert.doesNotMatch(await chart.innerText(), /log entries\s*0\/s/);
    await sleep(300);
  }
});

test("a full cache is healthy, and shows its evictions and settings", async (t) => {
  const page = await cluster.open(t, cluster.url("B"));
  await report(page, {});
  const prefixes = `<b>page</b>: ${"long".repeat(30)}`;
  cluster.redis(["config", "set", "cache-prefixes", prefixes]);
  redis("config set maxmemory 1mb");
  t.after(() => ["config set maxmemory 0", "config set cache-prefixes "].forEach(redis));
  for (let key = 0; key < 40; key++) redis(`setrange <b>page</b>:${key} 30000 x`);
  await gauge(page, "Cache", prefixes);
  const cells = page.getByRole("region", { name: "Cache" }).locator("td");
  await cells
    .nth(2)
    .filter({ hasText: /^[1-9]/ })
    .waitFor();
  await gauge(page, "Memory", "0% of maxmemory, without the cache");
  await verdict(page, "No action is needed.");
  await checkLayouts(page, "cache");
});

test("a cluster above maxmemory says what it still serves", async (t) => {
  ["setrange big 2000000 x", "sadd small a", "config set maxmemory 1mb"].forEach(redis);
  t.after(() => redis("config set maxmemory 0"));
  const page = await cluster.open(t, `${cluster.url("B")}/ui#keys?key=small`);
  await press(page, "Add member");
  await press(page, "Save");
  await see(page, "Delete keys, or raise maxmemory.");
  await go(page, "Cluster");
  await verdict(page, "Serving only reads and deletes.");
  await gauge(page, "Memory", "of 1 MiB");
});

test("a single node shows its backups and archive, and its own end", async (t) => {
  const flags = (cwd) => ["--backup-dir=backups", `--archive=${cwd}/archive`];
  const { node, url } = await startNode(t, flags);
  const page = await cluster.open(t, url);
  await verdict(page, "Serving. The cluster tolerates no failure.");
  await gauge(page, "Last backup", /\d seconds? ago/);
  await gauge(page, "Archive", "Up to date");
  node.kill("SIGKILL");
  await verdict(page, /State unknown. The node at \S+ does not answer/);
});

test("a node that is cut off is blamed, and never the others", async (t) => {
  const split = await start();
  const page = await split.open(t, split.link);
  const own = await split.open(t, split.url("C"));
  t.after(() => split.stop());
  await verdict(own, "The cluster tolerates 1 failure.");
  await press(page, "Isolate C");
  await go(page, "Cluster");
  for (const it of [page, own]) {
    await verdict(it, /Serving\..*Node C is not ready: it is cut off|Not serving on node C/);
    await see(it, /no quorum/);
    assert.doesNotMatch(await it.locator("main").innerText(), /repair those|raftkv recover/);
  }
  await verdict(page, "Node C is not ready: it is cut off");
});

test("a lost quorum is explained in every view", async (t) => {
  const playground = await cluster.open(t, cluster.link);
  const page = await cluster.open(t, cluster.url("A"));
  await press(playground, "Kill C");
  await verdict(page, "Serving. The cluster tolerates no failure. Node C is unreachable; start it");

  await press(playground, "Kill B");
  await verdict(page, /Not serving on node A.*A cannot reach B and C/);
  await verdict(page, "If node A is only cut off, the others may still be serving.");
  await see(page, /Node A.*no quorum.*B: unreachable, C: unreachable/);
  await see(page, "no: no leader");
  await see(page, /peer unreachable \(peer=C\): .*; (start|check)/);
  await checkLayouts(page, "outage");
  assert.doesNotMatch(await page.locator("main").innerText(), /healthy|\bh2\b|os error/);

  await go(page, "Keys");
  await see(page.getByLabel("Outage"), "There is no quorum");
  await see(page, "The cluster has no leader, so nothing was done.");
  await checkLayouts(page, "outage-keys");
  await go(page, "Prompt");
  await see(page.getByLabel("Outage"), "There is no quorum");
  await page.getByLabel("Command", { exact: true }).fill("set a 1");
  await press(page, "Run");
  await see(page, "(error) The cluster has no leader, so nothing was done.");
});

test("without its own node, a console calls the others unknown, and links to them", async (t) => {
  const playground = await cluster.open(t, cluster.link);
  await press(playground, "Restart B");
  const page = await cluster.open(t, cluster.url("A"));
  await page.getByRole("row", { name: /^B (leader|follower) healthy/ }).waitFor();
  await press(playground, "Kill A");
  await verdict(page, /State unknown.*Other nodes: B C$/);
  await page.getByRole("row", { name: /^B unknown unknown/ }).waitFor();
  await see(page.locator("#summary"), "State unknown");
  await go(page, "Node B");
  await verdict(page, "Not serving on node B");
});

test("a cluster whose links are all cut has no quorum and no healthy peer", async (t) => {
  const split = await start();
  const page = await split.open(t, split.link);
  t.after(() => split.stop());
  await go(page, "Cluster");
  await verdict(page, "The cluster tolerates 1 failure.");
  await go(page, "Playground");
  for (const link of ["A–B", "A–C", "B–C"]) await press(page, `Cut ${link}`);
  await go(page, "Cluster");
  await verdict(page, /Not serving\. There is no quorum: node \w cannot reach \w and \w\./);
});
