// The Cluster view: the verdict, resources, members, proxies, the cache, alarms, charts and events.

import { formatSize } from "../bytes.js";
import { card, html, patch, table } from "../dom.js";
import { explainPeerError } from "../errors.js";
import { Timeline, followEvents } from "../events.js";
import { condition, knowsData } from "../nodes.js";
import { consoleUrl } from "../shards.js";
import { Chart } from "./chart.js";
import { gauges } from "./resources.js";
import { verdict } from "./verdict.js";

/** @import { Child } from "../dom.js" */
/** @import { Histogram, Member, Node, Nodes, State } from "../nodes.js" */
/** @import { Gauge } from "./resources.js" */
/** @import { Verdict } from "./verdict.js" */

const HEADINGS = ["Role", "Health", "Ready", "Lag", "Term", "Applied", "Keys", "Memory"];
const UNKNOWN = "unknown";
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/**
 * @param {Nodes} nodes
 * @param {AbortSignal} ended
 * @returns {HTMLElement}
 */
export function clusterView(nodes, ended) {
  const headline = html("div", { role: "status", "aria-label": "Verdict" });
  const resources = html("div", { class: "gauges" });
  const members = html("div", { class: "scroll", tabindex: 0 });
  const alarms = html("div", { role: "alert" });
  const alarmsCard = card("Alarms", alarms);
  const proxies = html("div", { class: "scroll", tabindex: 0 });
  const proxiesCard = card("Proxies", proxies);
  const cache = html("div", { class: "scroll", tabindex: 0 });
  const cacheCard = card("Cache", cache);
  const update = () => {
    const [judged, current] = [nodes.judgement?.cluster.members ?? [], verdict(nodes)];
    const { tone } = current;
    patch(headline, verdictLine(current, nodes));
    patch(resources, ...gauges(nodes).map(gaugeCard));
    const rows = nodes.all().map((node) => memberRow(node, judged));
    const site = judged.some((member) => member.site) ? ["Site"] : [];
    patch(members, table(["Node", ...site, ...HEADINGS, "Redis", "HTTP", "Version"], rows));
    patch(alarms, ...nodes.troubles().map((text) => html("p", { class: `notice ${tone}` }, text)));
    alarmsCard.hidden = !alarms.hasChildNodes();
    patch(proxies, ...proxyTable(nodes));
    proxiesCard.hidden = !proxies.hasChildNodes();
    patch(cache, cacheTable(nodes));
    cacheCard.hidden = !cache.hasChildNodes();
    details.hidden = tone === "muted";
  };

  const events = new Timeline("Log lines of all nodes");
  followEvents(nodes, ({ node, time_us, level, fields }) => {
    // Red is for present trouble, and a logged error may be over.
    const tone = level === "INFO" ? "" : "warn";
    events.add(time_us / 1000, tone, `${node}: ${formatLine(fields)}`);
  });

  const details = html(
    "div",
    { class: "stack" },
    resources,
    alarmsCard,
    card("Members", members),
    proxiesCard,
    cacheCard,
    html("div", { class: "columns" }, ...charts(nodes, ended)),
    card("Recent events", events.element),
  );
  nodes.addEventListener("change", update);
  update();
  return html("div", { class: "stack" }, headline, details);
}

/**
 * Returns the verdict for other views, while it is red. Their requests wait for a leader before
 * they fail, and would leave the user without a reason for that long.
 * @param {Nodes} nodes
 * @returns {HTMLElement}
 */
export function outageBanner(nodes) {
  const banner = html("div", { class: "outage", role: "status", "aria-label": "Outage" });
  nodes.addEventListener("change", () => {
    const current = verdict(nodes);
    patch(banner, current.tone === "error" && verdictLine(current, nodes));
  });
  return banner;
}

/**
 * @param {Verdict} verdict
 * @param {Nodes} nodes
 * @returns {HTMLElement}
 */
function verdictLine({ tone, title, text }, nodes) {
  const isUnknown = !nodes.judgement && nodes.all().some((node) => node.problem);
  const links = (isUnknown ? nodes.others() : []).flatMap((member) => {
    const href = consoleUrl(member);
    return href ? [" ", html("a", { href, "aria-label": `Node ${member.id}` }, member.id)] : [];
  });
  const others = links.length > 0 ? [" Other nodes:", ...links] : [];
  return html("p", { class: `verdict ${tone}` }, html("b", {}, title), " ", text, ...others);
}

/**
 * @param {Gauge} gauge
 * @returns {HTMLElement}
 */
function gaugeCard({ name, value, detail, fraction, tone }) {
  const meter = { class: tone, value: fraction?.toFixed(2), role: "meter", "aria-label": name };
  const bar = fraction !== undefined && html("progress", meter);
  return card(name, html("b", { class: tone }, value), bar, html("small", {}, detail));
}

/**
 * Returns the proxies of the node that knows the most. Each proxy probes all nodes.
 * @param {Nodes} nodes
 * @returns {Child[]}
 */
function proxyTable(nodes) {
  const states = nodes.live().map(({ state }) => state);
  const [state] = states.sort((one, other) => (other.proxy_count ?? 0) - (one.proxy_count ?? 0));
  const rows = (state?.proxies ?? []).map(({ host, address, version, clients }) => [
    host ?? UNKNOWN,
    address,
    version,
    clients?.toLocaleString() ?? UNKNOWN,
  ]);
  if (rows.length === 0) return [];
  const more = (state.proxy_count ?? 0) - rows.length;
  return [
    table(["Host", "Address", "Version", "Clients"], rows),
    more > 0 && html("p", { class: "muted" }, `raftkv cluster status lists ${more} more.`),
  ];
}

/**
 * Returns the cache's size and settings on the most current node, if a cache is declared.
 * @param {Nodes} nodes
 * @returns {Child}
 */
function cacheTable(nodes) {
  const states = nodes.live().map(({ state }) => state);
  const [state] = states.sort((one, other) => other.applied_index - one.applied_index);
  if (!state?.cache_prefixes && !state?.cache_databases) return false;
  // Every node counts the same evictions, from its own start.
  const evicted = Math.max(...states.map((it) => it.resources?.evicted_keys ?? 0));
  const setting = (text = "") => (text ? html("code", {}, text) : "not set");
  const columns = {
    Size: formatSize(state.used_memory_cache ?? 0),
    Keys: state.cache_keys?.toLocaleString(),
    "Evicted keys": evicted.toLocaleString(),
    "cache-databases": setting(state.cache_databases),
    "cache-prefixes": setting(state.cache_prefixes),
  };
  return table(Object.keys(columns), [Object.values(columns)]);
}

/**
 * @param {Record<string, string>} line
 * @returns {string}
 */
function formatLine({ message, ...fields }) {
  if (message === "role") {
    const { role, term, leader } = fields;
    const following =
      role === "follower" ? (leader === "none" ? ", no leader" : ` of ${leader}`) : "";
    return `${role.replace("_", "-")}${following}, term ${term}`;
  }
  const { reason, error, ...others } = fields;
  const cause = fields.peer && (reason ?? error);
  if (cause) return `${formatLine({ message, ...others })}: ${explainPeerError(cause)}`;
  const details = Object.entries(fields).map(([name, value]) => `${name}=${value}`);
  return details.length > 0 ? `${message} (${details.join(", ")})` : message;
}

/**
 * @param {Node} node
 * @param {Member[]} members
 * @returns {Child[]}
 */
function memberRow(node, members) {
  const member = members.find((member) => member.id === node.id);
  const state = node.problem ? null : node.state;
  const health = member?.health.replace("_", " ") ?? "unknown";
  // A member that the others reach may be slow to describe itself, or too old to do so.
  const isSilent = ["unreachable", UNKNOWN].includes(condition(node)) && health === "healthy";
  const role = isSilent || (state && member?.role === "learner") ? member?.role : condition(node);
  const tone = { healthy: "good", "catching up": "warn", unknown: "muted" }[health] ?? "error";
  const reason = member?.not_ready?.code.replaceAll("_", " ");
  const ready = reason ? `no: ${reason}` : member?.ready ? "yes" : UNKNOWN;
  const data = state && knowsData(state) ? state : null;
  const limit = state?.maxmemory ? ` of ${formatSize(state.maxmemory)}` : "";
  const isStandby = role === "learner" && member?.standby;
  const seconds = member?.lag_seconds?.toFixed(1).concat(" s");
  return [
    html("b", {}, node.id),
    ...(members.some((it) => it.site) ? [member?.site ?? "none"] : []),
    html("span", { class: `badge ${role}` }, isStandby ? "standby" : role),
    html("span", { class: tone }, health),
    html("span", { class: member?.ready ? "good" : reason ? "warn" : "muted" }, ready),
    (member?.standby ? seconds : member?.lag?.toLocaleString()) ?? UNKNOWN,
    state?.cluster.term ?? UNKNOWN,
    state?.applied_index.toLocaleString() ?? UNKNOWN,
    data?.keys.toLocaleString() ?? UNKNOWN,
    data ? formatSize(data.used_memory) + limit : UNKNOWN,
    member?.resp,
    member?.http,
    member?.version ?? UNKNOWN,
  ];
}

/**
 * Returns two charts of the nodes' counters, summed over the cluster.
 * @param {Nodes} nodes
 * @param {AbortSignal} ended
 * @returns {HTMLElement[]}
 */
function charts(nodes, ended) {
  const throughput = new Chart(["commands", "log entries"], (rate) => `${compact.format(rate)}/s`);
  const latency = new Chart(
    ["write median", "write p99", "read median", "read p99"],
    (ms) => `${compact.format(ms)} ms`,
  );
  let before = nodes.live();
  /** @type {Array<{id: string, state: State, old: State, seconds: number}>} */
  let changes = [];
  const timer = setInterval(() => {
    const now = nodes.live();
    changes = now.flatMap(({ id, state, time }) => {
      const old = before.find((node) => node.id === id);
      // A restart resets the counters. A hidden page does not poll.
      if (!old || state.commands < old.state.commands || document.hidden) return [];
      // A node that is slow to answer keeps its last rates, so that it does not count as idle.
      if (time === old.time) return changes.filter((change) => change.id === id);
      return [{ id, state, old: old.state, seconds: (time - old.time) / 1000 }];
    });
    before = now;
    const commands = changes.map((it) => (it.state.commands - it.old.commands) / it.seconds);
    const entries = changes
      .filter((it) => it.state.role === "leader" && it.old.role === "leader")
      .map((it) => (it.state.cluster.commit_index - it.old.cluster.commit_index) / it.seconds);
    throughput.add([commands, entries].map((it) => (it.length ? Math.max(0, sum(it)) : null)));
    latency.add([
      ...quantilesMs(changes.map((it) => [it.old.write_latency, it.state.write_latency])),
      ...quantilesMs(changes.map((it) => [it.old.read_latency, it.state.read_latency])),
    ]);
  }, 1000);
  ended.addEventListener("abort", () => clearInterval(timer));
  return [card("Throughput", throughput.element), card("Latency", latency.element)];
}

/**
 * @param {number[]} values
 * @returns {number}
 */
function sum(values) {
  return values.reduce((total, value) => total + value, 0);
}

/**
 * Returns the median and the 99th percentile of the samples that were added to some histograms,
 * interpolated within a bucket.
 * @param {Histogram[][]} pairs each node's histogram before and after
 * @returns {Array<number | null>}
 */
function quantilesMs(pairs) {
  const { bounds_ns: bounds, counts } = pairs[0]?.[1] ?? { bounds_ns: [], counts: [] };
  const added = counts.map((_, bucket) =>
    sum(pairs.map(([old, now]) => Math.max(0, now.counts[bucket] - old.counts[bucket]) || 0)),
  );
  return [0.5, 0.99].map((quantile) => {
    let rank = quantile * sum(added);
    for (const [bucket, count] of added.entries()) {
      if (count > 0 && rank <= count) {
        const low = bounds[bucket - 1] ?? 0;
        return (low + (((bounds[bucket] ?? low) - low) * rank) / count) / 1e6;
      }
      rank -= count;
    }
    return null;
  });
}
