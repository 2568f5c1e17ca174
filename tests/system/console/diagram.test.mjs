// The playground's live diagram. The tests share one cluster of five nodes, and run in order.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { go, press, screenshot, see, start } from "./harness.mjs";

const cluster = await start("--nodes=5");
after(() => cluster.stop());

const server = (page, name) => page.getByRole("img", { name }).first();
const listed = (page, text) => see(page.getByRole("list", { name: "Latest messages" }), text);
const drawn = (page, selector) =>
  page.waitForFunction((it) => globalThis.document.querySelector(it), selector);
const recording = async (query = "") =>
  (await fetch(`${cluster.link}/api/recording${query}`)).json();

async function open(t, options) {
  const page = await cluster.open(t, cluster.link, options);
  await server(page, /^A: leader/).waitFor();
  await page.locator(".server.follower .timer").nth(3).waitFor();
  return page;
}

test("a write travels as AppendEntries, and its key is shown only as text", async (t) => {
  const page = await open(t);
  await drawn(page, ".flight.family-heartbeat");
  assert.equal(await page.locator(".server.leader .timer").count(), 0);
  const key = "<img src=x onerror=alert(1)>";
  await page.getByLabel("Key", { exact: true }).fill(key);
  await page.getByLabel("Value").fill(key);
  await page.keyboard.press("Enter");
  const index = await page.locator(".logs tr", { hasText: key }).locator("th").textContent();
  await listed(page, new RegExp(`A@\\d+ → E AppendEntries .*[[ ]${index}@`));
  await listed(page, /E@\d+ → A AppendEntriesResponse/);
  await press(page, "Read");
  await see(page, `The value is "${key}"`);
  assert.equal(await page.locator("main img").count(), 0);
  assert.doesNotMatch(JSON.stringify(await recording("?from=0")), /onerror/);
});

test("a cut link drops only its own messages, outlasts a restart, and heals", async (t) => {
  const page = await open(t, { colorScheme: "dark" });
  await page.getByRole("button", { name: "Cut A–C" }).press("Enter");
  await listed(page, /C@\d+ → A PreVote .* lost/);
  await listed(page, /B@\d+ → C PreVoteResponse refused/);
  await screenshot(page, "diagram-five-dark");
  await press(page, "Kill C");
  await server(page, "C: stopped").waitFor();
  await press(page, "Compact the leader's log");
  await see(page, "The leader has compacted its log");
  await press(page, "Restart C");
  await page.reload();
  await server(page, /^C: pre-candidate/).waitFor();
  await page.locator(".wire.cut").click();
  await listed(page, /A@\d+ → C InstallSnapshot last=/);
  await listed(page, /C@\d+ → A InstallSnapshotResponse/);
  assert.equal(await page.locator(".wire.cut").count(), 0);
});

test("a link that heals while its node is paused works after the node resumes", async (t) => {
  const page = await open(t);
  await press(page, "Cut A–B");
  await server(page, /^B: pre-candidate/).waitFor();
  await press(page, "Pause B");
  await server(page, /^B: paused/).waitFor();
  await press(page, "Heal A–B");
  await see(page, "The link between A and B was healed.");
  await press(page, "Resume B");
  await server(page, /^B: follower/).waitFor();
});

test("slow motion replays an election that the cluster has already finished", async (t) => {
  const page = await open(t);
  await page.getByLabel("Speed").selectOption("Still");
  await press(page, "Kill A");
  await see(page, /Node [B-E] won the election/);
  await see(page, "The nodes and their logs run at full speed.");
  assert.equal(await server(page, /^A: leader/).count(), 1);
  await page.getByLabel("Speed").selectOption("Slow");
  await drawn(page, "svg:has(.server.candidate) .flight.family-vote");
  await server(page, /^[B-E]: leader/).waitFor();
  await listed(page, /RequestVoteResponse granted/);
  await press(page, "Restart A");
  await see(page, /Node [B-E] transfers leadership to A/);
});

test("slow motion waits for each message, and skips idle heartbeats but not a read", async (t) => {
  const exchange = (time_us, round) =>
    [
      ["A", "B", "Heartbeat"],
      ["B", "A", "HeartbeatResponse"],
    ].flatMap(([from, to, name], at) => {
      const message = { from, to, term: 1, text: `${name} round=${round}` };
      return [
        { time_us: time_us + 2 * at, sent: message },
        { time_us: time_us + 2 * at + 1, received: message },
      ];
    });
  const records = [0, 0, 0, 1, 1].flatMap((round, at) => exchange(50_000 * (at + 1), round));
  const page = await cluster.open(t, cluster.link);
  const shown = await page.evaluate(async (records) => {
    const replay = new (await import("/ui/diagram/replay.js")).Replay();
    replay.speed = { rate: 0.1, flightMs: 200 };
    replay.add({ time_us: 1e6, records });
    const frames = Array.from({ length: 100 }, () => {
      replay.advance(100);
      return replay.flights.map(({ message }) => message.text).join();
    });
    return frames.filter(Boolean);
  }, records);
  assert.deepEqual(
    shown,
    [0, 1].flatMap((it) => [`Heartbeat round=${it}`, `HeartbeatResponse round=${it}`]),
  );
});

test("on a phone with reduced motion, the page fits and messages do not move", async (t) => {
  const viewport = { width: 360, height: 740 };
  const page = await open(t, { viewport, reducedMotion: "reduce" });
  await page.getByLabel("Heartbeats", { exact: true }).press("Space");
  const flight = await drawn(page, ".flight");
  const place = await flight.getAttribute("transform");
  await page.waitForFunction((it) => !it.isConnected, flight);
  assert.equal(await flight.getAttribute("transform"), place);
  assert.equal(await page.locator("html").evaluate((it) => it.scrollWidth), viewport.width);
  await screenshot(page, "diagram-phone");
});

test("the recording samples a load, and keeps only its newest records", async () => {
  let chunk;
  do {
    cluster.redis(["-r", "2000", "get", "absent"]);
    chunk = await recording("?from=0");
  } while (chunk.next <= 4096);
  assert.equal(chunk.records.length, 4096);
  assert.ok(chunk.records.some(({ state }) => state?.omitted > 0));
  assert.deepEqual((await recording(`?from=${2 ** 50}`)).records, []);
  assert.equal((await recording("?from=-1")).error, "invalid_query");
});

test("a link must join two nodes, and a node has neither links nor a recording", async () => {
  const cut = async (base, nodes) => {
    const headers = { "Content-Type": "application/json" };
    const body = JSON.stringify({ nodes, cut: true });
    return (await fetch(`${base}/api/link`, { method: "POST", headers, body })).status;
  };
  for (const nodes of ["AA", "AZ", "A", "ABC"])
    assert.equal(await cut(cluster.link, [...nodes]), 400, nodes);
  assert.equal(await cut(`${cluster.url("A")}/ui`, ["A", "B"]), 404);
  assert.equal((await fetch(`${cluster.url("A")}/ui/api/recording`)).status, 404);
});

test("a single node with TLS is recorded, for an administrator only", async (t) => {
  const single = await start("--nodes=1", "--tls", "--requirepass=secret");
  const page = await single.open(t, single.link);
  t.after(() => single.stop());
  single.redis("--tls --insecure -a secret acl setuser reader on >r +info".split(" "));
  const headers = { Authorization: `Basic ${btoa("reader:r")}` };
  assert.equal((await fetch(`${single.link}/api/recording`)).status, 401);
  assert.equal((await fetch(`${single.link}/api/recording`, { headers })).status, 403);
  await page.getByLabel("Password").fill("secret");
  await press(page, "Log in");
  await see(page, "One node is its own majority");
  await go(page, "Course");
  await go(page, "Playground");
  await see(server(page, /^A: leader/), /log \d+, commit \d+/);
  await screenshot(page, "diagram-single");
  await press(page, "Kill A");
  await server(page, "A: stopped").waitFor();
  await press(page, "Restart A");
  await see(server(page, /^A: leader/), /log \d+, commit \d+/);
});
