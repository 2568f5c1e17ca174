// The page that `cargo lab check` writes, in headless Chromium and without a server:
//
//   .ci/console target/debug/raftkv-lab tests/lab/tests/page.test.mjs

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { pathToFileURL } from "node:url";

import { checkLayouts, press, see } from "../../system/console/harness.mjs";

const { chromium } = createRequire(import.meta.url)("playwright-core");
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM });
const parent = mkdtempSync(join(tmpdir(), "raftkv-lab-"));
after(async () => {
  await browser.close();
  rmSync(parent, { recursive: true });
});

/** Checks the real code with one edit, and opens the page of its failure. */
async function openFailure(t, old, wrong) {
  const dir = mkdtempSync(join(parent, "copy-"));
  const lab = (...words) => spawnSync(process.env.RAFTKV, [...words, "--dir", dir]);
  assert.equal(lab("start", "3").status, 0);
  assert.equal(lab("solve").status, 0);
  const file = join(dir, "src/election/mod.rs");
  writeFileSync(file, readFileSync(file, "utf8").replace(old, wrong));
  const { status, stdout, stderr } = lab("check");
  assert.equal(status, 1, `${stdout}${stderr}`);

  // The page must not need the files beside it.
  renameSync(join(dir, "failure.html"), `${dir}.html`);
  const url = pathToFileURL(`${dir}.html`).href;
  const page = await browser.newPage({ viewport: { width: 1360, height: 820 }, offline: true });
  page.setDefaultTimeout(120_000);
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("console", (line) => line.type() === "error" && faults.push(line.text()));
  page.on("request", (it) => it.url() === url || /^data:/.test(it.url()) || faults.push(it.url()));
  t.after(() => assert.deepEqual(faults, []));
  await page.goto(url);
  const sentences = [...String(stdout).matchAll(/^ +\d+\. (.*)$/gm)].map((match) => match[1]);
  return { page, sentences, report: String(stdout) };
}

test("the page opens at the failure, and plays the schedule that was printed", async (t) => {
  const old = "last >= self.log.last()";
  const wrong = "last.index >= self.log.last().index";
  const { page, sentences, report } = await openFailure(t, old, wrong);
  await see(page, "The Vote Rule is violated");
  assert.ok(sentences.length > 2);
  assert.equal(await page.locator(".scene-sentence").textContent(), sentences.at(-1));
  const [, voter, own] = /violated: (n\d)@.* its own, (\d+@\d+)/.exec(report);
  const log = page.locator(".log-grid tr", { hasText: voter });
  assert.equal(await log.locator(`.offending[title^="${own} "]`).count(), 1);
  const [, next, match] = /nextIndex=\[(.*)\] matchIndex=\[(.*)\]/.exec(report);
  const rows = next.split(" ").map((it, at) => [...it.split(":"), match.split(/[ :]/)[2 * at + 1]]);
  assert.deepEqual(await page.locator(".peer-indexes td").allTextContents(), rows.flat());

  await page.getByRole("slider").press("Home");
  await page.getByRole("slider").blur();
  assert.equal(await page.locator(".offending").count(), 0);
  for (const [at, sentence] of sentences.entries()) {
    if (at > 0) await page.keyboard.press("ArrowRight");
    await see(page, `${at + 1} of ${sentences.length}`);
    assert.equal(await page.locator(".scene-sentence").textContent(), sentence);
    assert.equal(await page.locator(".notice").count(), at === sentences.length - 1 ? 1 : 0);
  }
  await see(page.locator(".messages"), "RequestVote");
  await see(page.locator(".log-grid"), "no-op");
  await checkLayouts(page, "lab");

  await press(page, "Back");
  await page.locator(".notice").waitFor({ state: "detached" });
  await press(page, "Play");
  await see(page.locator(".notice"), "is less up-to-date");
});

test("the message of a panic stays text", async (t) => {
  const markup = "</script><img src=x>";
  const { page } = await openFailure(t, "granted.insert(from);", `panic!("${markup}");`);
  await see(page.locator(".notice"), markup);
  assert.equal(await page.locator("img").count(), 0);
});
