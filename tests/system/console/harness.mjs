// Starts `raftkv dev` and headless Chromium for the console's tests. See .ci/console.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

// Unlike an import, `require` searches NODE_PATH.
const { chromium } = createRequire(import.meta.url)("playwright-core");
const TIMEOUT_MS = 60_000;

/** Returns the first of fifteen free ports, below those of the Rust tests. */
export async function freePorts() {
  for (;;) {
    const first = 12_000 + 20 * randomInt(250);
    const probes = Array.from({ length: 15 }, (_, offset) => {
      const server = createServer().listen(first + offset, "127.0.0.1");
      return once(server, "listening").then(() => once(server.close(), "close"));
    });
    if ((await Promise.allSettled(probes)).every((it) => it.status === "fulfilled")) return first;
  }
}

/** Starts a cluster of three nodes, or up to five with `--nodes`, and a browser. */
export async function start(...flags) {
  const [dir, port] = [mkdtempSync(join(tmpdir(), "raftkv-console-")), await freePorts()];
  const ports = [`--resp-port=${port}`, `--http-port=${port + 5}`, `--grpc-port=${port + 10}`];
  // A long election timeout keeps a busy machine from causing elections of its own.
  const env = { ...process.env, RAFTKV_ELECTION_TIMEOUT_MS: "1000" };
  const args = ["dev", `--data-dir=${dir}`, "--console-port=0", ...ports, ...flags];
  const stdio = ["ignore", "pipe", "inherit"];
  const dev = spawn(process.env.RAFTKV, args, { env, stdio, timeout: 10 * 60_000 });
  const exited = once(dev, "exit");
  const output = [];
  const link = await new Promise((resolve, reject) => {
    createInterface(dev.stdout).on("line", (line) => {
      output.push(line);
      if (line.startsWith("ready:")) resolve(/http:\S+\/ui/.exec(output.join("\n"))[0]);
    });
    exited.then(() => reject(new Error(output.join("\n"))));
  });
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM });
  return {
    link,
    /** The base URL of node A, B or C. */
    url: (node) => `http://127.0.0.1:${port + 5 + "ABC".indexOf(node)}`,
    /** The Redis port of node A, B or C. */
    port: (node) => port + "ABC".indexOf(node),
    /** Runs redis-cli. `input` becomes the last argument. */
    redis(words, input) {
      const last = input === undefined ? [] : ["-x"];
      const options = { input, maxBuffer: 64 << 20, stdio: "pipe" };
      const reply = execFileSync("redis-cli", ["-c", "-p", port, ...last, ...words], options);
      return reply.subarray(0, -1);
    },
    /** Opens a page. `test` fails if a script throws, or breaks the security policy. */
    async open(test, url, options = {}) {
      const viewport = { width: 1360, height: 820 };
      const page = await browser.newPage({ viewport, ...options });
      page.setDefaultTimeout(TIMEOUT_MS);
      const faults = [];
      page.on("pageerror", (error) => faults.push(error.stack));
      page.on("console", (line) => /Policy|Trusted/.test(line.text()) && faults.push(line.text()));
      test.after(async () => {
        if (test.error && !page.isClosed()) {
          test.diagnostic(`The page:\n${await page.locator("body").innerText()}`);
          test.diagnostic(`The last output of raftkv dev:\n${output.slice(-30).join("\n")}`);
        }
        await page.close();
        assert.deepEqual(faults, []);
      });
      await page.goto(url);
      return page;
    },
    async stop() {
      await browser.close();
      dev.kill();
      const [status] = await exited;
      rmSync(dir, { recursive: true });
      assert.equal(status, 0, output.join("\n"));
    },
  };
}

/** Starts a lone node S, once `prepare` has filled its directory and returned its flags. */
export async function startNode(test, prepare) {
  const [cwd, port] = [mkdtempSync(join(tmpdir(), "raftkv-console-")), await freePorts()];
  const ports = ["http", "resp", "grpc"].map((name, at) => `--${name}-port=${port + at}`);
  const common = ["--node-id=S", "--host=127.0.0.1", "--data-dir=data"];
  const args = ["serve", ...common, ...ports, ...prepare(cwd)];
  const node = spawn(process.env.RAFTKV, args, { cwd, stdio: "ignore", timeout: 5 * 60_000 });
  const exited = once(node, "exit").then(() => rmSync(cwd, { recursive: true }));
  test.after(() => node.kill("SIGKILL") && exited);
  const url = `http://127.0.0.1:${port}`;
  await until(async () => {
    assert.equal(node.exitCode ?? node.signalCode, null);
    return (await fetch(`${url}/readyz`).catch(String)).ok;
  });
  return { node, url, cwd };
}

/** Waits until a condition outside the page holds. */
export async function until(holds) {
  for (const deadline = Date.now() + TIMEOUT_MS; !(await holds()); await sleep(100)) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${holds}`);
  }
}

/** Pastes text into a field through the clipboard. */
export async function paste(field, text) {
  await field.page().context().grantPermissions(["clipboard-write"]);
  await field.focus();
  await field.evaluate((_, it) => globalThis.navigator.clipboard.writeText(it), text);
  await field.press("ControlOrMeta+V");
}

/** Waits until some visible element has the text. */
export function see(scope, text) {
  return scope.getByText(text).filter({ visible: true }).first().waitFor();
}

export function press(scope, name) {
  return scope.getByRole("button", { name, exact: true }).click();
}

export function go(page, name) {
  return page.getByRole("link", { name, exact: true }).click();
}

/** Saves a screenshot, if SCREENSHOTS names a directory. */
export async function screenshot(page, name) {
  if (!process.env.SCREENSHOTS) return;
  mkdirSync(process.env.SCREENSHOTS, { recursive: true });
  await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
}

/** Presses Tab until the target has the focus. */
export async function tabTo(target) {
  await target.waitFor();
  for (let left = 60; !(await target.evaluate((it) => it.matches(":focus"))); left--) {
    assert.ok(left > 0, `Tab does not reach ${target}`);
    await target.page().keyboard.press("Tab");
  }
}

/** Checks that the page fits a desktop and a phone in both themes, and takes screenshots. */
export async function checkLayouts(page, name) {
  for (const [device, viewport] of [
    ["phone", { width: 375, height: 740 }],
    ["desktop", page.viewportSize()],
  ]) {
    await page.setViewportSize(viewport);
    for (const colorScheme of ["dark", "light"]) {
      await page.emulateMedia({ colorScheme });
      await screenshot(page, `${name}-${device}-${colorScheme}`);
      const width = await page.locator("html").evaluate((it) => it.scrollWidth);
      assert.ok(width <= viewport.width, `${name} is ${width} pixels wide on a ${device}`);
    }
  }
}
