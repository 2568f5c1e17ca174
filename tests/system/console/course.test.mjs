// The Course view, which plays the recorded scenarios.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";

import { checkLayouts, go, press, screenshot, see, start } from "./harness.mjs";

const cluster = await start("--nodes=1");
after(() => cluster.stop());

const open = (t, place, options) => cluster.open(t, `${cluster.link}#course/${place}`, options);
const log = (page, node) =>
  page.getByRole("row", { name: node }).locator(".entry b").allTextContents();

test("the arrow keys show each scene alike in both directions, on a phone", async (t) => {
  const viewport = { width: 360, height: 740 };
  const page = await open(t, "1", { viewport, reducedMotion: "reduce" });
  const steps = await page.evaluate(async () => (await fetch("/ui/diagram/course.json")).json());
  assert.equal(steps.length, 12);
  const picture = () => page.locator(".stage").innerHTML();
  for (const [step, { scenes }] of steps.entries()) {
    // Each step loads anew, because browsers limit how often a page may change its address.
    await page.goto(`${cluster.link}?${step}#course/${step + 1}`);
    const pictures = [];
    for (const [scene, [sentence]] of scenes.entries()) {
      await see(page, sentence);
      assert.equal(await page.evaluate("location.hash"), `#course/${step + 1}/${scene + 1}`);
      assert.equal(await page.locator("html").evaluate((it) => it.scrollWidth), viewport.width);
      pictures.unshift(await picture());
      await page.keyboard.press("ArrowRight");
    }
    for (const expected of pictures.slice(step === steps.length - 1 ? 1 : 0)) {
      await page.keyboard.press("ArrowLeft");
      assert.equal(await picture(), expected);
    }
  }
});

test("the first step defines a term before it uses the word, and names its code", async (t) => {
  const page = await open(t, "1");
  await see(page, "quorum_reached in src/raft/membership/quorum.rs.");
  const text = await page.locator(".course").innerText();
  assert.match(text.slice(text.search(/\bterm\b/i)), /^term is a numbered period/);
});

test("each step shows its source, and its run without the rule ends in a violation", async (t) => {
  const page = await open(t, "1");
  for (let step = 1; step <= 12; step++) {
    await page.goto(`${cluster.link}?${step}#course/${step}/99/without`);
    await see(page, /is violated: .+\. .+ must /);
    const excerpt = page.locator(".excerpt").first();
    const file = (await excerpt.locator("p").innerText()).split(" in ")[1];
    const source = readFileSync(new URL(`../../../${file}`, import.meta.url), "utf8");
    const shown = await excerpt.locator("pre").innerText();
    assert.match(shown, /\bfn \w+/);
    assert.ok(source.replace(/\s/g, "").includes(shown.replace(/\s/g, "")), shown);
  }
  await checkLayouts(page, "course-without-rule");
});

test("the switch plays the run with two leaders, and returns to the correct run", async (t) => {
  const page = await open(t, "3/2", { reducedMotion: "reduce" });
  const without = page.getByRole("switch", { name: "Without this rule" });
  await without.check();
  await see(page, "+ let free = true;");
  await see(page, "Election Safety is violated: n1 and n2 both lead term 2.");
  assert.equal(await page.getByRole("img", { name: /^n\d: leader, term 2/ }).count(), 2);
  await page.keyboard.press("ArrowLeft");
  await page.getByText("is violated").waitFor({ state: "hidden" });
  await without.uncheck();
  await page.waitForURL(/#course\/3\/1$/);
  await page.getByText("+ let free = true;").waitFor({ state: "hidden" });
});

test("a link opens Figure 8, in which an entry on a majority is overwritten", async (t) => {
  const page = await open(t, "5/7", { colorScheme: "dark" });
  await page.getByRole("img", { name: "s1: leader, term 4" }).waitFor();
  assert.deepEqual(await log(page, "s3"), ["T1", "T2"]);
  assert.equal(await page.getByTitle("2@2, uncommitted").count(), 3);
  await screenshot(page, "course-dark");
  await page.getByRole("slider").press("End");
  await page.reload();
  await page.getByRole("img", { name: "s5: leader, term 5" }).waitFor();
  assert.deepEqual(await log(page, "s3"), ["T1", "T3", "T5"]);
});

test("Play sends a snapshot across the diagram, and stops at the step's end", async (t) => {
  const page = await open(t, "9/4");
  await press(page, "Play");
  await see(page.locator(".flight"), "InstallSnapshot");
  await page.getByRole("row", { name: "n3 snapshot" }).waitFor();
  await screenshot(page, "course");
  await page.getByRole("button", { name: "Play", exact: true }).waitFor();
  await see(page, "7 of 7");
});

test("a node serves the course, and a bad address opens the nearest scene", async (t) => {
  const page = await cluster.open(t, `${cluster.url("A")}/ui#course/99/<img src=x>`);
  await page.waitForURL(/#course\/12\/1$/);
  await page.getByRole("combobox", { name: "Step" }).selectOption("3. RequestVote");
  await go(page, "Raft");
  await go(page, "Course");
  await page.waitForURL(/#course\/3\/1$/);
  await page.evaluate('location.hash = "#course/8/4"');
  await see(page, "n2 crashes.");
});

test("markup in a trace is shown as text", async (t) => {
  const page = await open(t, "1");
  const text = "<img src=x onerror=alert(1)>";
  const state = { role: text, term: 1, commit: 0, snapshot: 0, log: [`1@1 ${text}`] };
  const frame = { nodes: { a: state, b: state }, messages: [["a", "b", 1, text, false]] };
  const json = [
    { title: text, definitions: text, text: [["Rule", text]], scenes: [[text, [frame]]] },
  ];
  await page.route("**/course.json", (route) => route.fulfill({ json }));
  await page.reload();
  await see(page, `a@1 → b ${text}`);
  assert.equal(await page.locator("main img").count(), 0);
});

test("a label covers no node or caption at any point of its message's trip", async (t) => {
  const page = await open(t, "1", { viewport: { width: 360, height: 740 } });
  const covered = await page.locator(".diagram").evaluate(async (place) => {
    const { Diagram, allLinks } = await import("/ui/diagram/diagram.js");
    const diagram = new Diagram();
    place.replaceWith(diagram.element);
    const boxes = (selector) =>
      [...diagram.element.querySelectorAll(selector)].map((it) => it.getBoundingClientRect());
    const overlap = (a, b) =>
      a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
    return ["abc", "abcde", "abcdefg"].flatMap(([...ids]) => {
      diagram.drawCluster(
        ids.map((id) => ({ id, role: "follower", term: 1, detail: "voted for a" })),
        [],
      );
      return allLinks(ids).filter(([from, to]) =>
        [0, 0.5, 1].some((progress) => {
          diagram.drawMessages([{ message: { from, to, text: "AppendEntries" }, progress }]);
          return boxes(".server :is(text, .body)").some((it) =>
            overlap(it, boxes(".flight text")[0]),
          );
        }),
      );
    });
  });
  assert.deepEqual(covered, []);
});

test("an elected leader is not drawn with its RequestVotes still in flight", async (t) => {
  const page = await open(t, "5/2");
  await page.getByRole("img", { name: "s5: leader, term 3" }).waitFor();
  assert.equal(await page.locator(".flight").count(), 0);
});
