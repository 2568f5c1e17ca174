// The page that `cargo lab check` writes: it plays the run in which the learner's code has failed.

import { Player, expand } from "../../../frontends/src/http/console/page/diagram/player.js";
import { card, html, patch } from "../../../frontends/src/http/console/page/dom.js";

/** @import { Mode, Trace } from "../../../frontends/src/http/console/page/diagram/player.js" */

/** @type {Trace & {headline: string, how: string, rule: string}} */
const failure = JSON.parse(document.getElementById("trace")?.textContent ?? "");
const { scenes } = expand(failure);
const isMarked = Object.values(scenes[scenes.length - 1].end.nodes).some((it) => it.offending);
const player = new Player("Your code, with scripted clocks and network.", show);
const outcome = html("div", { "aria-live": "polite" });

/**
 * @param {number} scene
 * @param {Mode} mode
 * @returns {void}
 */
function show(scene, mode) {
  if (!scenes[scene]) return;
  player.show(scenes, scene, mode);
  const isLast = scene === scenes.length - 1;
  const text = ` ${failure.how}.${isMarked ? " The logs mark the entries in red." : ""}`;
  patch(outcome, isLast && html("p", { class: "notice" }, html("b", {}, "Failure:"), text));
}

const bar = html("div", { class: "row diagram-bar" }, ...player.controls);
document.title = `${failure.headline} · raftkv lab`;
document
  .getElementById("main")
  ?.append(
    html(
      "div",
      { class: "stack course" },
      card(failure.headline, html("p", {}, failure.rule)),
      html("section", { class: "card", "aria-label": "Player" }, bar, player.sentence, outcome),
      player.stage,
    ),
  );
show(scenes.length - 1, "jump");
// A long log is wider than its card.
document.querySelector(".offending")?.scrollIntoView({ block: "nearest", inline: "center" });
scrollTo(0, 0);
