// Memory, disk, backups, the archive and certificates, each judged over all nodes that answer.
// The thresholds are those of docs/monitoring/alerts.yml.

import { formatSize } from "../bytes.js";
import { plural } from "../dom.js";
import { knowsData } from "../nodes.js";

/** @import { Nodes, Resources, State } from "../nodes.js" */
/**
 * @typedef {object} Reading
 * @property {string} value
 * @property {string} detail
 * @property {number} [fraction] the part of a limit that is in use
 * @property {string | false} [advice] the next step, if the value is near its limit
 * @typedef {Reading & {name: string, tone: string}} Gauge
 * @typedef {State & Partial<Resources> & {id: string}} Sample
 */

const HIGH_FRACTION = 0.9;
/** A snapshot needs this much disk space besides the size of the data. */
const DISK_RESERVE_BYTES = 128 << 20;
const BACKUP_AGE_MAX_S = 26 * 3600;
const CERTIFICATE_NOTICE_S = 14 * 86_400;
const UNKNOWN = { value: "Unknown", detail: "No node reports it" };

/**
 * Each gauge, with the codes of its alarms.
 * @type {Array<[string, (samples: Sample[], alarms: string[]) => Reading, RegExp]>}
 */
const GAUGES = [
  ["Memory", memory, /memory/],
  ["Disk", disk, /^disk_full/],
  ["Last backup", backup, /^backup_/],
  ["Archive", archive, /^archive_/],
  ["Certificates", certificates, /^certificate_/],
];

/**
 * @param {Nodes} nodes
 * @returns {Gauge[]}
 */
export function gauges(nodes) {
  const samples = nodes.live().map(({ id, state }) => ({ id, ...state, ...state.resources }));
  return GAUGES.map(([name, read, related]) => {
    const alarms = nodes.alarmCodes().filter((code) => related.test(code));
    /** @type {Reading} */
    const reading = samples.some((it) => it.resources) ? read(samples, alarms) : UNKNOWN;
    // An alarm has its own advice.
    if (alarms.length > 0) return { ...reading, name, tone: "error", advice: false };
    return { ...reading, name, tone: reading.advice ? "warn" : "" };
  });
}

/**
 * Returns the nodes that have a value, with the lowest value first.
 * @param {Sample[]} samples
 * @param {(sample: Sample) => number | null | undefined} measure
 * @returns {Array<Sample & {value: number}>}
 */
function ranked(samples, measure) {
  return samples
    .map((sample) => ({ ...sample, value: measure(sample) ?? NaN }))
    .filter(({ value }) => Number.isFinite(value))
    .sort((one, other) => one.value - other.value);
}

/**
 * @param {number} seconds
 * @returns {string}
 */
function formatDuration(seconds) {
  const units = Object.entries({ year: 365 * 86_400, day: 86_400, hour: 3600, minute: 60 });
  const [unit, size] = units.find(([, size]) => seconds >= 2 * size) ?? ["second", 1];
  return plural(Math.round(seconds / size), unit);
}

/** @type {(samples: Sample[]) => Reading} */
function memory(samples) {
  const limit = (/** @type {Sample} */ it) => it.maxmemory || Number(it.node_memory_bytes);
  // A full cache is healthy. Without maxmemory, nothing is evicted.
  const kept = (/** @type {Sample} */ it) =>
    it.used_memory - (it.maxmemory ? (it.used_memory_cache ?? 0) : 0);
  const node = ranked(samples.filter(knowsData), (it) => kept(it) / limit(it)).at(-1);
  if (!node) return UNKNOWN;
  const [percent, name] = [Math.round(100 * node.value), `node ${node.id}'s memory`];
  const scope = kept(node) < node.used_memory ? ", without the cache" : "";
  const detail = `${percent}% of ${node.maxmemory ? "maxmemory" : name}${scope}`;
  return {
    value: `${formatSize(kept(node))} of ${formatSize(limit(node))}`,
    detail,
    fraction: node.value,
    advice:
      node.value > HIGH_FRACTION && `The data takes ${detail}; delete keys, or raise the limit.`,
  };
}

/** @type {(samples: Sample[]) => Reading} */
function disk(samples) {
  const needed = (/** @type {Sample} */ it) =>
    Math.max(
      Number(it.disk_total_bytes) * (1 - HIGH_FRACTION),
      it.used_memory + DISK_RESERVE_BYTES,
    );
  // Rounding keeps the choice steady among nodes that share a disk.
  const [node] = ranked(samples, (it) =>
    it.disk_total_bytes ? Math.floor((100 * Number(it.disk_available_bytes)) / needed(it)) : null,
  );
  if (!node) return UNKNOWN;
  const [free, total] = [Number(node.disk_available_bytes), Number(node.disk_total_bytes)];
  return {
    value: `${formatSize(free)} free`,
    detail: `of ${formatSize(total)} on node ${node.id}`,
    fraction: 1 - free / total,
    advice:
      free < needed(node) &&
      `Node ${node.id} is low on disk space; free space, or enlarge the volume.`,
  };
}

/** @type {(samples: Sample[], alarms: string[]) => Reading} */
function backup(samples, alarms) {
  const [node] = ranked(samples, (it) => it.backup_age_s);
  if (alarms.length > 0) {
    const value = node ? `${formatDuration(node.value)} ago` : "None known";
    return { value, detail: "Scheduled backups fail, or lack space" };
  }
  if (!node && samples.some((it) => it.cluster.members.length > samples.length)) return UNKNOWN;
  if (!node) return { value: "None known", detail: "Set --backup-dir to schedule backups" };
  const age = formatDuration(node.value);
  return {
    value: `${age} ago`,
    detail: `From node ${node.id}`,
    advice: node.value > BACKUP_AGE_MAX_S && `The last backup is ${age} old; run raftkv backup.`,
  };
}

/** @type {(samples: Sample[], alarms: string[]) => Reading} */
function archive(samples, alarms) {
  if (alarms.includes("archive_gap")) {
    return { value: "Incomplete", detail: "Some writes are missing from the archive" };
  }
  // A node without a leader does not know the latest writes.
  const led = samples.filter((it) => it.cluster.leader);
  if (led.length === 0) return UNKNOWN;
  const all = ranked(led, (it) => it.archive_lag_ms);
  const node = all.find((it) => it.role === "leader") ?? all.at(-1);
  if (alarms.length > 0 && !node?.value) {
    return { value: "Failing", detail: "New writes may not be archived" };
  }
  if (!node) return { value: "Off", detail: "Set --archive for point-in-time recovery" };
  if (node.value === 0) return { value: "Up to date", detail: "Every write is archived" };
  const lag = formatDuration(Math.ceil(node.value / 1000));
  return { value: `${lag} behind`, detail: "Newer writes are not archived yet" };
}

/** @type {(samples: Sample[]) => Reading} */
function certificates(samples) {
  const minutesLeft = (/** @type {Sample} */ it) => Math.ceil((it.certificate_left_s ?? NaN) / 60);
  const [node] = ranked(samples, minutesLeft);
  if (!node) return { value: "No TLS", detail: "Connections are not encrypted" };
  const left = Number(node.certificate_left_s);
  return {
    value: left > 0 ? `${formatDuration(left)} left` : `Expired ${formatDuration(-left)} ago`,
    detail: `The first to expire is on node ${node.id}`,
    advice: left < CERTIFICATE_NOTICE_S && `Renew the certificates of node ${node.id}.`,
  };
}
