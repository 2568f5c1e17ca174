// The console's entry point: login, navigation and theme.

import { ActivityView } from "./activity.js";
import { callJson, forgetCredentials, session, setCredentials } from "./api.js";
import { showShards } from "./cluster/shards.js";
import { verdict } from "./cluster/verdict.js";
import { clusterView, outageBanner } from "./cluster/view.js";
import { CourseView } from "./diagram/course.js";
import { describe, html, patch } from "./dom.js";
import { hasCode } from "./errors.js";
import { hasUnsaved, mayDiscard, refuseSeveralLines } from "./fields.js";
import { KeysView } from "./keys/view.js";
import { Nodes } from "./nodes.js";
import { PromptView } from "./prompt/view.js";
import { logsCard } from "./raft.js";
import { sharding } from "./shards.js";

/** @import { Address } from "./nodes.js" */
/** @import { ShardMap } from "./shards.js" */
/**
 * @typedef {object} View
 * @property {HTMLElement} element
 * @property {() => void} [refresh] called when the view appears
 * @property {() => void} [follow] called when only the query in the URL's fragment changes
 */

const RETRY_MS = 1000;

/** @type {(id: string) => HTMLElement} */
const part = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
/** @type {(id: string) => HTMLInputElement} */
const field = (id) => /** @type {HTMLInputElement} */ (part(id));

/** Ends the views of the current login, or the attempt to log in. */
let login = new AbortController();

/** @returns {void} */
function showLogin() {
  login.abort();
  forgetCredentials();
  ["main", "views", "summary", "user"].forEach((id) => part(id).replaceChildren());
  part("log-out").hidden = true;
  part("login").hidden = false;
  part("login-password").focus();
}

/**
 * Opens the console with the current credentials.
 * @returns {Promise<void>}
 */
async function start() {
  login.abort();
  login = new AbortController();
  const ended = login.signal;
  const isSubmitted = !part("login").hidden;
  try {
    /** @type {{playground_nodes: string[], playground_url: string | null}} */
    const mode = await callJson("/ui/mode.json");
    const ids = mode.playground_nodes;
    /** @type {{node: string, user: string | null, members?: Address[], shards?: ShardMap}} */
    const { node, user, members, shards } = await callJson("/ui/api/session").catch((error) => {
      // The playground must open without a running node, to restart one.
      if (error.code === "stopped") return { node: ids[0], user: null };
      throw error;
    });
    const playground = ids.length > 0 && (await import("./playground.js"));
    if (ended.aborted) return;
    sharding.map = shards;
    part("login").hidden = true;
    part("login-error").textContent = field("login-password").value = "";
    part("user").textContent = user;
    part("log-out").hidden = user === null;

    const nodes = new Nodes(playground ? ids : [node], members ?? []);
    ended.addEventListener("abort", () => nodes.stop());
    nodes.addEventListener("change", () => summarize(nodes), { signal: ended });
    /** @type {Record<string, View>} */
    const views = {
      ...(playground && { Playground: { element: playground.playgroundView(nodes, ids, ended) } }),
      Cluster: { element: clusterView(nodes, ended) },
      Activity: new ActivityView(ended),
      Raft: { element: logsCard(nodes, 24) },
      Keys: new KeysView(),
      Prompt: new PromptView(ended),
      Course: new CourseView(ended),
    };
    for (const { element } of [views.Keys, views.Prompt]) element.prepend(outageBanner(nodes));
    guardEdits(views.Keys.element, ended);
    void showShards(views, ended);
    navigate(views, mode.playground_url, ended);
  } catch (error) {
    const isWrong = hasCode(error, "unauthorized");
    if (isSubmitted) {
      part("login-error").textContent = isWrong ? "Wrong user or password." : describe(error);
    } else if (!ended.aborted) {
      patch(part("main"), html("p", { class: "notice" }, `${describe(error)} Retrying…`));
      setTimeout(start, RETRY_MS);
    }
  }
}

/**
 * Asks before a logout or the closing of the page discards an edit, also in a hidden view.
 * @param {HTMLElement} view
 * @param {AbortSignal} signal
 * @returns {void}
 */
function guardEdits(view, signal) {
  part("log-out").addEventListener("click", () => mayDiscard(view) && showLogin(), { signal });
  addEventListener("beforeunload", (it) => hasUnsaved(view) && it.preventDefault(), { signal });
}

/**
 * @param {Nodes} nodes
 * @returns {void}
 */
function summarize(nodes) {
  const cluster = nodes.judgement?.cluster;
  const problems = nodes.troubles().length;
  let text = cluster?.leader ? `Leader ${cluster.leader}, term ${cluster.term}` : "No leader known";
  if (!cluster) text = nodes.areAllDown() ? "No node answers" : "State unknown";
  if (problems > 0) text += problems === 1 ? ", 1 problem" : `, ${problems} problems`;
  if (sharding.map) text = `Shard ${sharding.map.shard}: ${text}`;
  const { tone } = verdict(nodes);
  patch(part("summary"), tone !== "muted" && html("span", { class: `badge ${tone}` }, text));
}

/**
 * Shows the view that the URL's fragment names, now and whenever that changes.
 * @param {Record<string, View>} views
 * @param {string | null} playgroundUrl
 * @param {AbortSignal} ended
 * @returns {void}
 */
function navigate(views, playgroundUrl, ended) {
  const names = Object.keys(views);
  const links = names.map((name) => html("a", { href: `#${name.toLowerCase()}` }, name));
  const external = playgroundUrl ? [html("a", { href: playgroundUrl }, "Playground ↗")] : [];
  part("views").replaceChildren(...links, ...external);
  const show = () => {
    const chosen = Math.max(
      0,
      links.findIndex((link) => link.hash === location.hash.split(/[/?]/)[0]),
    );
    links.forEach((link, position) => (link.ariaCurrent = position === chosen ? "page" : null));
    const view = views[names[chosen]];
    if (view.element.isConnected) return view.follow?.();
    part("main").replaceChildren(view.element);
    document.title = `${names[chosen]} · raftkv`;
    view.refresh?.();
  };
  addEventListener("hashchange", show, { signal: ended });
  show();
}

/** @returns {void} */
function rememberTheme() {
  const choice = field("theme");
  const apply = () => (document.documentElement.dataset.theme = choice.value);
  choice.addEventListener("change", apply);
  try {
    choice.value = localStorage.getItem("theme") ?? "";
    apply();
    choice.addEventListener("change", () => localStorage.setItem("theme", choice.value));
  } catch {
    // Storage is disabled, so the choice lasts until the page is closed.
  }
}

rememberTheme();
session.addEventListener("unauthorized", showLogin);
addEventListener("paste", refuseSeveralLines);
addEventListener("drop", refuseSeveralLines);
part("login").addEventListener("submit", (event) => {
  event.preventDefault();
  setCredentials(field("login-user").value, field("login-password").value);
  void start();
});
void start();
