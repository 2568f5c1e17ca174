// The table of all shards, and the notes that a view covers only one of them.

import { callJson } from "../api.js";
import { card, html, patch, table } from "../dom.js";
import { consoleUrl, groupUrl, sharding } from "../shards.js";

/** @import { Child } from "../dom.js" */
/** @import { Group, ShardMap } from "../shards.js" */

const POLL_INTERVAL_MS = 1000;

/**
 * Adds the table and the notes to the views, and keeps them current. Does nothing without shards.
 * @param {Record<string, {element: HTMLElement}>} views
 * @param {AbortSignal} ended
 * @returns {Promise<void>}
 */
export async function showShards(views, ended) {
  if (!sharding.map) return;
  const list = html("div", { class: "scroll", tabindex: 0 });
  const covered = Object.entries(views).filter(([name]) => !["Activity", "Course"].includes(name));
  const notes = covered.map(([name, { element }]) => {
    const note = html("p", { class: "shard-note muted" });
    element.prepend(note);
    return { note, name };
  });
  views.Cluster.element.prepend(card("Shards", list));
  for (let isCurrent = true; !ended.aborted;) {
    const rows = sharding.map.shards.map((group) => groupRow(group, isCurrent));
    patch(list, table(["Shard", "Slots", "Leader", "Live", "Members"], rows));
    for (const { note, name } of notes) patch(note, ...scopeNote(sharding.map, name));
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
    if (document.hidden || ended.aborted) continue;
    /** @type {{shards?: ShardMap}} */
    const { shards } = await callJson("/ui/api/session").catch(() => ({}));
    isCurrent = shards !== undefined;
    if (shards) sharding.map = shards;
  }
}

/**
 * @param {ShardMap} map
 * @param {string} view
 * @returns {Child[]}
 */
function scopeNote({ shard, count, shards }, view) {
  const links = shards.flatMap((group) => {
    const url = groupUrl(group);
    const link = { href: `${url}#${view.toLowerCase()}`, "aria-label": `Shard ${group.shard}` };
    return url && group.shard !== shard ? [" ", html("a", link, group.shard)] : [];
  });
  const scope = html("b", {}, `Everything below covers only shard ${shard} of ${count}`);
  return [scope, `, with slots ${shards[shard].slots.join("–")}. Other shards:`, ...links];
}

/**
 * @param {Group} group
 * @param {boolean} isCurrent
 * @returns {Child[]}
 */
function groupRow({ shard, slots, leader, members }, isCurrent) {
  const live = members.filter((member) => member.live).length;
  const tone = !leader ? "error" : live < members.length ? "warn" : "good";
  const state = [leader ?? "no leader", `${live} of ${members.length}`];
  const links = members.flatMap((it) => [html("a", { href: consoleUrl(it) }, it.id), " "]);
  return [
    html("b", {}, shard, shard === sharding.map?.shard && " (shown here)"),
    slots.join("–"),
    ...state.map((text) => (isCurrent ? html("span", { class: tone }, text) : "unknown")),
    html("span", {}, ...links),
  ];
}
