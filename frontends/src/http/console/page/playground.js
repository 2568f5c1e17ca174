// The Playground view of `raftkv dev`: injects faults, and explains what the nodes then report.

import { call, callJson } from "./api.js";
import { formatSize, preview } from "./bytes.js";
import { allLinks, hasLink } from "./diagram/diagram.js";
import { StatusLine, button, card, form, html, patch } from "./dom.js";
import { Timeline, followEvents } from "./events.js";
import { condition } from "./nodes.js";
import { logsCard } from "./raft.js";
import { localKey } from "./shards.js";
import { Traffic } from "./diagram/traffic.js";

/** @import { NodeEvent } from "./events.js" */
/** @import { Node, Nodes, State } from "./nodes.js" */
/** @import { Command, Reply } from "./resp.js" */

/** @type {Record<string, string>} What follows "Node A" when an action is done. */
const ACTIONS = {
  kill: "was killed with SIGKILL, and keeps only what it had written to its files.",
  restart: "was restarted, and recovers its term, vote and log from disk.",
  pause: "was paused with SIGSTOP, so it neither sends nor answers, like a frozen machine.",
  resume: "was resumed, and learns from its peers whether its term is outdated.",
  isolate: "was isolated: clients still reach it, but its Raft messages are dropped.",
  reconnect: "was reconnected, and adopts the newest term from its peers.",
};
const STALE_WRITE =
  "was sent a write, which it appends to its log but cannot commit without a majority.";
const SNAPSHOT_HINT = "To see InstallSnapshot, kill a follower, compact, and restart it.";
const LEADER_TIMEOUT_MS = 10_000;
/** A node always keeps this many bytes of entries after a snapshot. */
const TRAILING_BYTES = 1 << 20;
const FILLER = { bytes: 256 << 10, totalBytesMax: 256 << 20, key: "playground:filler" };

/**
 * Returns one sentence about a log line, or null if the line needs none.
 * @param {NodeEvent} event
 * @param {string | undefined} oldRole
 * @returns {string | null}
 */
function explain({ node, fields }, oldRole) {
  const { message, role, term, leader } = fields;
  if (role === "leader") {
    return `${node} won the election for term ${term}: a majority found its log up to date.`;
  }
  if (role === "pre_candidate" && oldRole !== role) {
    return `${node} hears from no leader, and asks in a pre-vote whether it could win.`;
  }
  if (role === "candidate")
    return `${node} starts an election for term ${term} and asks for votes.`;
  if (role && oldRole === "leader") {
    return `${node} stepped down, because it lost its majority or saw a newer term.`;
  }
  if (role && leader !== "none") return `${node} follows ${leader} in term ${term}.`;
  if (message.startsWith("replaced uncommitted entries")) {
    const range = `from index ${fields.first} on`;
    return `${node} replaced its entries ${range} with the leader's: they were never committed.`;
  }
  if (message === "wrote snapshot") {
    return `${node} wrote a snapshot up to index ${parseInt(fields.last)} and compacted its log.`;
  }
  if (message === "installed snapshot") {
    const cause = "because the leader's log no longer has the entries that it lacked";
    return `${node} installed a snapshot up to index ${parseInt(fields.snapshot)}, ${cause}.`;
  }
  if (message.includes("node of higher priority")) {
    return `${node} transfers leadership to ${fields.to}, which has a higher priority.`;
  }
  return null;
}

/**
 * @param {Nodes} nodes
 * @param {string[]} ids the nodes that `raftkv dev` controls
 * @param {AbortSignal} ended
 * @returns {HTMLElement}
 */
export function playgroundView(nodes, ids, ended) {
  const story = new Timeline("Explanations");
  story.element.ariaLive = "polite";
  /** @type {Map<string, string>} */
  const roles = new Map();
  nodes.addEventListener("change", () => {
    // A killed leader restarts as a follower, without having stepped down.
    for (const node of nodes.all()) if (condition(node) === "stopped") roles.delete(node.id);
  });
  followEvents(nodes, (event) => {
    const { role, term, leader } = event.fields;
    // Other lines may name a role too; a role change has all three fields.
    if (role && !(term && leader)) return;
    const sentence = explain(event, roles.get(event.node));
    if (role) roles.set(event.node, role);
    if (sentence)
      story.add(event.time_us / 1000, role === "leader" ? "good" : "", `Node ${sentence}`);
  });

  const status = new StatusLine();
  if (ids.length > 2) status.show(SNAPSHOT_HINT);
  /** @type {(ends: string[]) => Promise<void>} */
  const toggleLink = (ends) =>
    status.run(async () => {
      const [time, cut] = [Date.now(), !hasLink(traffic.cut, ends)];
      traffic.catchUp();
      await callJson("/ui/api/link", { nodes: ends, cut });
      const result = cut ? "cut, and drops Raft messages in both directions" : "healed";
      story.add(time, "action", `The link between ${ends.join(" and ")} was ${result}.`);
    });
  const traffic = new Traffic(nodes, toggleLink, ended);
  const controlled = nodes.all().filter((node) => ids.includes(node.id));
  const faults = html(
    "section",
    { class: "card", "aria-label": "Faults" },
    ...controlled.map((node) => nodeRow(nodes, node, story, status)),
    ids.length > 1 && linkRow(ids, traffic, toggleLink),
  );
  const client = html(
    "section",
    { class: "card", "aria-label": "Client" },
    clientForm(nodes, ids, traffic, status),
    status.element,
  );
  const messages = card("Messages, without heartbeats and reads", traffic.messages);
  const controls = html("div", { class: "stack" }, faults, client, messages);
  // Slow motion shows the effects of an action next, however far behind it was.
  const catchUp = (/** @type {Event} */ { target }) =>
    target instanceof HTMLButtonElement && traffic.catchUp();
  controls.addEventListener("click", catchUp, { capture: true });
  return html(
    "div",
    { class: "stack" },
    html("div", { class: "columns stage" }, traffic.element, controls),
    html(
      "div",
      { class: ids.length > 3 ? "stack" : "columns wide-first" },
      logsCard(nodes, 12),
      card("What happened", story.element),
    ),
  );
}

/**
 * @param {Nodes} nodes
 * @param {Node} node
 * @param {Timeline} story
 * @param {StatusLine} status
 * @returns {HTMLElement}
 */
function nodeRow(nodes, node, story, status) {
  const isIsolated = () => Boolean(node.state?.isolated) && condition(node) !== "stopped";
  /** @type {Array<() => string>} The next action of each button. */
  const choices = [
    () => (condition(node) === "stopped" ? "restart" : "kill"),
    () => (condition(node) === "paused" ? "resume" : "pause"),
    () => (isIsolated() ? "reconnect" : "isolate"),
  ];
  /** @type {(action: string) => Promise<void>} */
  const control = async (action) => {
    const time = Date.now();
    const { stale_write } = await callJson("/ui/api/control", { node: node.id, action });
    story.add(time, "action", `Node ${node.id} ${ACTIONS[action]}`);
    if (stale_write) story.add(time, "action", `Node ${node.id} ${STALE_WRITE}`);
    await nodes.poll(node);
  };
  const buttons = choices.map((choice) => button("", () => status.run(() => control(choice()))));
  const title = html("h3");
  const update = () => {
    const role = html("span", { class: `badge ${condition(node)}` }, condition(node));
    const link = isIsolated() && html("span", { class: "badge stopped" }, "isolated");
    patch(title, `Node ${node.id} `, role, " ", link);
    buttons.forEach((element, position) => {
      const action = choices[position]();
      const label = action[0].toUpperCase() + action.slice(1);
      patch(element, label);
      element.ariaLabel = `${label} ${node.id}`;
      element.ariaDisabled = String(position > 0 && condition(node) === "stopped");
    });
  };
  update();
  nodes.addEventListener("change", update);
  const frame = { class: "row fault-row", "aria-label": `Node ${node.id}` };
  return html("section", frame, title, ...buttons);
}

/**
 * @param {string[]} ids
 * @param {Traffic} traffic
 * @param {(ends: string[]) => unknown} toggle
 * @returns {HTMLElement}
 */
function linkRow(ids, traffic, toggle) {
  const buttons = allLinks(ids).map((ends) => {
    const element = button("", () => toggle(ends));
    const update = () => {
      const isCut = element.classList.toggle("cut", hasLink(traffic.cut, ends));
      patch(element, `${isCut ? "Heal" : "Cut"} ${ends.join("–")}`);
    };
    update();
    traffic.addEventListener("change", update);
    return element;
  });
  const frame = { class: "row fault-row", "aria-label": "Links" };
  return html("section", frame, html("h3", {}, "Links"), ...buttons);
}

/**
 * Waits until a leader has noticed which nodes are down. Until then it keeps its log for them.
 * @param {Nodes} nodes
 * @param {string[][]} cut
 * @returns {Promise<State>} the leader's state
 */
async function waitForLeader(nodes, cut) {
  const isUp = (/** @type {string} */ id) =>
    !hasLink(cut, [id, nodes.bestView()?.cluster.leader ?? ""]) &&
    nodes.live().some((node) => node.id === id && !node.state.isolated);
  for (const deadline = Date.now() + LEADER_TIMEOUT_MS; Date.now() < deadline;) {
    const view = nodes.bestView();
    if (view?.role === "leader" && view.active_peers.every(isUp)) return view;
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  throw new Error("There is no leader. Restart, resume or reconnect a majority of the nodes.");
}

/**
 * Writes until the leader can drop the entries that a stopped node lacks, and takes a snapshot.
 * @param {Nodes} nodes
 * @param {Traffic} traffic
 * @param {StatusLine} status
 * @returns {Promise<string>}
 */
async function compact(nodes, traffic, status) {
  status.show("Waiting for the leader…");
  const { used_memory } = await waitForLeader(nodes, traffic.cut);
  // The leader keeps those entries until they exceed its snapshot, which is smaller than the data.
  const needed = TRAILING_BYTES + 1.25 * used_memory;
  if (needed > FILLER.totalBytesMax) {
    const limit = formatSize(FILLER.totalBytesMax);
    throw new Error(`Not compacted: with this much data, that takes more than ${limit} of writes.`);
  }
  const [filler, entries] = [localKey(FILLER.key), Math.floor(needed / FILLER.bytes) + 1];
  status.show(`Writing ${formatSize(entries * FILLER.bytes)}, then taking a snapshot…`);
  for (let entry = 0; entry < entries; entry++) {
    await call(0, ["SET", filler, new Uint8Array(FILLER.bytes).fill(entry), "EX", 10]);
  }
  await call(0, ["DEL", filler]);
  await call(0, ["SAVE"]);
  return "The leader has compacted its log, so a node that is down now will need its snapshot.";
}

/**
 * @param {Nodes} nodes
 * @param {string[]} ids
 * @returns {string} the leader of the newest term, or else a running node that is not isolated
 */
function defaultNode(nodes, ids) {
  const isDown = (/** @type {Node} */ node) => ["stopped", "paused"].includes(condition(node));
  const running = nodes.all().filter((node) => ids.includes(node.id) && !isDown(node));
  const connected = running.filter((node) => !node.state?.isolated);
  const view = nodes.bestView();
  const node = connected.find((it) => it.state === view) ?? connected[0] ?? running[0];
  if (!node) throw new Error("Nothing was sent, because no node is running.");
  return node.id;
}

/**
 * @param {Nodes} nodes
 * @param {string[]} ids
 * @param {Traffic} traffic
 * @param {StatusLine} status
 * @returns {HTMLElement}
 */
function clientForm(nodes, ids, traffic, status) {
  const key = html("input", { value: localKey("greeting"), required: true, spellcheck: "false" });
  const value = html("input", { value: "hello", spellcheck: "false" });
  const options = ids.map((id) => html("option", {}, id));
  const choice = html("select", {}, html("option", { value: "" }, "leader"), ...options);
  /** @type {(command: Command, report: (reply: Reply) => string) => Promise<void>} */
  const send = (command, report) =>
    status.run(async () => {
      const node = choice.value || defaultNode(nodes, ids);
      status.show(`Sending ${command[0]} to node ${node}…`);
      const reply = await call(0, command, { node }).catch((error) => {
        error.message = `Sent to node ${node}. ${error.message}`;
        throw error;
      });
      return `Sent to node ${node}. ${report(reply)}`;
    });
  const write = () =>
    send(["SET", key.value, value.value], () => "OK: a majority has the write on disk.");
  const read = () =>
    send(["GET", key.value], ({ type, bytes }) =>
      type === "_" ? "The key does not exist." : `The value is "${preview(bytes, 200)}".`,
    );
  return form(
    write,
    { class: "row client-form" },
    html("label", { class: "inline" }, "Key", key),
    html("label", { class: "inline" }, "Value", value),
    html("label", { class: "inline" }, "Send to", choice),
    html("button", { class: "primary" }, "Write"),
    button("Read", read),
    button("Compact the leader's log", () => status.run(() => compact(nodes, traffic, status))),
  );
}
