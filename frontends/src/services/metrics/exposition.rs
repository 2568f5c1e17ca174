//! The Prometheus text format (version 0.0.4) of a node's metrics, for `GET /metrics`.
//!
//! Every label value is a constant, a command of the table, the place of a panic, a current member
//! or its site, so the number of series is bounded.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeGaugeValue, MetricEncoder, NoLabelSet, text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use raftkv_storage::health::{Alarm, Health};
use raftkv_storage::keyspace::panics;
use raftkv_storage::platform;

use super::Metrics;
use super::commands::Calls;
use super::histogram::Buckets;
use crate::cluster::status::{NodeStatus, PeerStatus, Status};
use crate::cluster::{Cluster, Role};

/// The media type of [`Scrape::encode`].
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Debug)]
pub(crate) struct Scrape {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) node: NodeStatus,
    pub(crate) is_ready: bool,
    pub(crate) watchers: usize,
}

/// The metrics that `/readyz` also reveals, and that therefore need no login.
#[derive(Debug)]
pub(crate) struct Readiness {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) is_ready: bool,
}

impl Readiness {
    fn write(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        out.flag("loading", "Whether the node is loading its data.", self.cluster.loading)?;
        out.flag("ready", "Whether the node can serve, forward or redirect.", self.is_ready)?;
        out.flag("has_leader", "Whether the node knows a leader.", self.cluster.leader.is_some())
    }
}

impl Collector for Readiness {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.write(&mut MetricWriter(encoder))
    }
}

pub(crate) fn encode(collector: impl Collector) -> String {
    let (mut registry, mut encoded) = (Registry::with_prefix("raftkv"), String::new());
    registry.register_collector(Box::new(collector));
    text::encode_registry(&mut encoded, &registry).expect("writing to a String cannot fail");
    encoded
}

impl Scrape {
    fn node(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let (metrics, cluster) = (&self.metrics, &self.node.cluster);
        let labels = [("version", env!("CARGO_PKG_VERSION")), ("node", cluster.node.as_str())];
        let mut info =
            out.describe("build_info", "The version and the node id.", MetricType::Gauge)?;
        info.encode_family(&labels)?.encode_gauge(&1_u64)?;
        out.gauge("start_timestamp_seconds", "When the process started.", metrics.started_s)?;
        Readiness { cluster: Arc::clone(cluster), is_ready: self.is_ready }.write(out)?;
        let roles = [Role::Leader, Role::Follower, Role::Candidate, Role::PreCandidate];
        let roles = roles.map(|role| (role.as_str(), u64::from(role == cluster.role)));
        out.gauges("role", "1 for the node's Raft role, 0 for the others.", "role", roles)?;
        out.gauge("term", "The current Raft term.", cluster.term)?;
        out.optional("voters", "The voting members.", metrics.voters.get())?;
        out.counter(
            "elections_total",
            "Terms in which this node was a candidate.",
            metrics.elections.total(),
        )?;
        out.counter(
            "leader_changes_total",
            "Terms in which this node has seen a leader.",
            metrics.leader_changes.total(),
        )?;
        out.optional(
            "certificate_expiry_timestamp_seconds",
            "When the first certificate in the node's TLS chain or CA file expires.",
            metrics.certificate_expiry_s.get(),
        )
    }

    fn panics(out: &mut MetricWriter<'_>) -> fmt::Result {
        let help = "Panics that the node has contained, by command and place in the source.";
        let mut family = out.describe("command_panics_total", help, MetricType::Counter)?;
        panics::sites().iter().try_for_each(|site| {
            let place = site.panic.place().replace(['"', '\\'], "/");
            let labels = [("command", site.command.as_str()), ("place", &place)];
            family.encode_family(&labels)?.encode_gauge(&site.count)
        })
    }

    fn process(out: &mut MetricWriter<'_>) -> fmt::Result {
        let process = platform::process();
        let resident = process.resident_memory().map(|memory| memory.current);
        out.optional("memory_resident_bytes", "The process's resident set size.", resident)?;
        let Some(time) = process.cpu_time() else { return Ok(()) };
        let mut cpu =
            out.describe("cpu_seconds_total", "The process's CPU time.", MetricType::Counter)?;
        cpu.encode_gauge(&(time.user + time.system).as_secs_f64())
    }

    fn log(status: &Status, out: &mut MetricWriter<'_>) -> fmt::Result {
        out.gauge("commit_index", "The last entry known to be committed.", status.commit_index)?;
        out.gauge("applied_index", "The last applied entry.", status.applied_index)?;
        out.gauge("last_log_index", "The last entry of the log.", status.last_log_index)?;
        out.gauge(
            "snapshot_index",
            "The last entry in the newest snapshot.",
            status.snapshot_index,
        )?;
        out.gauge(
            "log_bytes",
            "The size of the log after that snapshot.",
            status.log_bytes as u64,
        )?;
        out.flag("recovering", "Whether the node is fetching lost entries.", status.recovering)?;
        out.gauge("keys", "The keys in all databases.", status.keys as u64)?;
        out.gauge("expiring_keys", "The keys that have a TTL.", status.expiring_keys as u64)
    }

    fn peers(&self, peers: &[PeerStatus], out: &mut MetricWriter<'_>) -> fmt::Result {
        let health_of = |peer: &PeerStatus| self.node.health.as_ref()?.peers.get(&peer.id).copied();
        // A follower's `live` comes from the last leader, and is stale during an outage.
        let is_up = |peer: &PeerStatus| match self.node.cluster.role {
            Role::Leader => peer.live,
            _ => health_of(peer).is_some_and(|health| health.is_reachable),
        };
        let up = peers.iter().map(|peer| (peer.id.as_str(), u64::from(is_up(peer))));
        out.gauges("peer_up", "Whether the peer answers this node.", "peer", up)?;
        let lag = peers.iter().filter_map(|peer| Some((peer.id.as_str(), peer.behind?)));
        out.gauges(
            "peer_lag_entries",
            "The entries that a follower lacks; only on the leader.",
            "peer",
            lag,
        )?;
        let skews = peers.iter().filter_map(|peer| {
            Some((peer.id.as_str(), health_of(peer)?.clock_skew_ms? as f64 / 1e3))
        });
        out.gauges(
            "clock_skew_seconds",
            "How far the peer's clock is ahead of this node's.",
            "peer",
            skews,
        )
    }

    fn health(health: &Health, out: &mut MetricWriter<'_>) -> fmt::Result {
        out.gauge(
            "memory_used_bytes",
            "The data that counts toward maxmemory.",
            health.used_memory_dataset,
        )?;
        out.gauge("memory_cache_bytes", "The data that can be evicted.", health.used_memory_cache)?;
        out.gauge("cache_keys", "The keys that can be evicted.", health.cache_keys)?;
        out.gauge("memory_limit_bytes", "The value of maxmemory; 0 for none.", health.maxmemory)?;
        out.gauge("feature_level", "The cluster's feature level.", health.feature_level.into())?;
        out.flag("diverged", "Whether the keyspace differs from the majority's.", health.diverged)?;
        if let Some(readiness) = &health.readiness {
            out.flag("has_quorum", "Whether a majority of the voters works.", readiness.quorum)?;
            out.gauge(
                "failures_tolerated",
                "How many more voters may fail without an outage.",
                readiness.failures_tolerated.into(),
            )?;
        }
        if !health.standby_lag_ms.is_empty() {
            let help =
                "How long ago a standby member was last known to have every committed entry.";
            let mut lags = out.describe("standby_lag_seconds", help, MetricType::Gauge)?;
            for ((site, id), lag_ms) in &health.standby_lag_ms {
                let labels = [("member", id.as_str()), ("site", site.as_str())];
                lags.encode_family(&labels)?.encode_gauge(&(*lag_ms as f64 / 1e3))?;
            }
        }
        let is_raised = |code| health.alarms.iter().any(|alarm| alarm.code == code);
        let alarms = Alarm::CODES.iter().map(|code| (*code, u64::from(is_raised(*code))));
        out.gauges("alarm", "Whether the alarm is raised.", "alarm", alarms)
    }

    fn storage(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let metrics = &*self.metrics;
        out.optional(
            "disk_available_bytes",
            "The free space for the data directory.",
            metrics.disk_available_bytes.get(),
        )?;
        out.optional(
            "disk_total_bytes",
            "The size of the data directory's file system.",
            metrics.disk_total_bytes.get(),
        )?;
        out.histogram(
            "fsync_duration_seconds",
            "The time to write and sync a batch of the log.",
            &metrics.fsync.buckets(),
        )?;
        out.histogram(
            "commit_duration_seconds",
            "The time from a log entry's proposal to its commit.",
            &metrics.commit.buckets(),
        )?;
        let snapshots = [
            ("taken", metrics.snapshot.buckets().count()),
            ("installed", metrics.snapshots_installed.total()),
            ("sent", metrics.snapshots_sent.total()),
        ];
        out.counters("snapshots_total", "Completed snapshots.", "kind", snapshots)?;
        out.counter(
            "snapshot_failures_total",
            "Snapshots that could not be written.",
            metrics.snapshot_failures.total(),
        )?;
        out.histogram(
            "snapshot_duration_seconds",
            "The time to write a snapshot, including throttling.",
            &metrics.snapshot.buckets(),
        )?;
        out.gauge(
            "last_snapshot_timestamp_seconds",
            "The time of the newest snapshot, or else of the node's start.",
            self.node.saves.last_save_s,
        )?;
        out.optional(
            "last_backup_timestamp_seconds",
            "The time of the last complete backup from this node.",
            metrics.last_backup_s.get(),
        )?;
        out.counter(
            "backup_failures_total",
            "Failed scheduled backups.",
            metrics.backup_failures.total(),
        )
    }

    fn archive(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let metrics = &*self.metrics;
        let Some(lag_ms) = metrics.archive_lag_ms.get() else { return Ok(()) };
        let help = "The age of the oldest committed entry that the log archive lacks.";
        let mut lag = out.describe("archive_lag_seconds", help, MetricType::Gauge)?;
        lag.encode_gauge(&(lag_ms as f64 / 1e3))?;
        out.optional(
            "archived_index",
            "The highest index that can be restored from the log archive.",
            metrics.archived_index.get(),
        )?;
        out.counter(
            "archive_failures_total",
            "Failed attempts to extend or prune the log archive.",
            metrics.archive_failures.total(),
        )
    }

    fn clients(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let metrics = &*self.metrics;
        let clients = [("resp", metrics.resp_clients.get()), ("http", metrics.http_clients.get())];
        out.gauges("connected_clients", "Open client connections.", "protocol", clients)?;
        out.gauge(
            "blocked_clients",
            "Clients that wait in a blocking command.",
            metrics.blocked_clients.get(),
        )?;
        out.counters(
            "defences_total",
            "The actions of each defence; all are zero on a healthy cluster.",
            "defence",
            metrics.defences.totals(),
        )?;
        out.gauge("watchers", "Open streams of GET /watch.", self.watchers as u64)
    }

    fn requests(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let metrics = &*self.metrics;
        let called = metrics.commands.called();
        let by_command = |count: fn(&Calls) -> u64| {
            called.iter().map(move |(name, calls)| (*name, count(calls))).filter(|(_, n)| *n > 0)
        };
        out.counters(
            "commands_total",
            "Redis commands that ran, including the calls of scripts.",
            "command",
            by_command(|calls| calls.done.total()),
        )?;
        out.counters(
            "commands_failed_total",
            "Redis commands that ran and returned an error.",
            "command",
            by_command(|calls| calls.failed.total()),
        )?;
        out.counters(
            "commands_rejected_total",
            "Redis commands that were refused or redirected.",
            "command",
            by_command(|calls| calls.rejected.total()),
        )?;
        out.counter("http_requests_total", "HTTP requests.", metrics.http_requests.total())?;
        out.counter(
            "slow_commands_total",
            "Entries added to the slow log.",
            metrics.slowlog.added.total(),
        )?;
        out.counter(
            "keyspace_hits_total",
            "Reads of existing keys.",
            metrics.keyspace_hits.total(),
        )?;
        out.counter(
            "keyspace_misses_total",
            "Reads of missing keys.",
            metrics.keyspace_misses.total(),
        )?;
        out.counter(
            "expired_keys_total",
            "Expired keys that this node has removed as the leader.",
            metrics.expired_keys_as_leader.total(),
        )?;
        out.counter(
            "evicted_keys_total",
            "Cache keys that this node has evicted as the leader.",
            metrics.evicted_keys_as_leader.total(),
        )?;
        let totals = metrics.totals();
        out.histogram(
            "command_duration_seconds",
            "The duration of Redis commands and HTTP key requests.",
            &totals.command,
        )?;
        out.histogram(
            "read_duration_seconds",
            "The duration of commands in batches that only read.",
            &totals.read,
        )
    }
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut MetricWriter(encoder);
        self.node(out)?;
        Self::panics(out)?;
        Self::process(out)?;
        if let NodeStatus { status, is_partial: false, .. } = &self.node {
            Self::log(status, out)?;
            self.peers(&status.peers, out)?;
        }
        if let Some(health) = &self.node.health {
            Self::health(health, out)?;
        }
        self.storage(out)?;
        self.archive(out)?;
        self.clients(out)?;
        self.requests(out)
    }
}

/// Writes one metric family per call.
///
/// The library writes OpenMetrics, where a counter's `TYPE` line lacks the `_total` of its samples.
/// The text format needs one name in both, so counters have their full name, and their samples are
/// written like those of gauges.
struct MetricWriter<'a>(DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    fn describe<'s>(
        &'s mut self,
        name: &'s str,
        help: &str,
        kind: MetricType,
    ) -> Result<MetricEncoder<'s>, fmt::Error> {
        self.0.encode_descriptor(name, help, None, kind)
    }

    fn gauge(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        let value = i64::try_from(value).unwrap_or(i64::MAX);
        self.describe(name, help, MetricType::Gauge)?.encode_gauge(&value)
    }

    fn flag(&mut self, name: &str, help: &str, is_set: bool) -> fmt::Result {
        self.gauge(name, help, is_set.into())
    }

    fn optional(&mut self, name: &str, help: &str, value: Option<u64>) -> fmt::Result {
        value.map_or(Ok(()), |value| self.gauge(name, help, value))
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.describe(name, help, MetricType::Counter)?.encode_gauge(&value)
    }

    fn gauges<'v, V: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        series: impl IntoIterator<Item = (&'v str, V)>,
    ) -> fmt::Result {
        write_series(self.describe(name, help, MetricType::Gauge)?, label, series)
    }

    fn counters<'v>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        series: impl IntoIterator<Item = (&'v str, u64)>,
    ) -> fmt::Result {
        write_series(self.describe(name, help, MetricType::Counter)?, label, series)
    }

    fn histogram(&mut self, name: &str, help: &str, buckets: &Buckets) -> fmt::Result {
        let bounds = buckets.bounds_ns.iter().map(|ns| *ns as f64 / 1e9).chain([f64::INFINITY]);
        let counts: Vec<_> = bounds.zip(buckets.counts.iter().copied()).collect();
        let mut family = self.describe(name, help, MetricType::Histogram)?;
        let sum = buckets.sum_us as f64 / 1e6;
        family.encode_histogram::<NoLabelSet>(sum, buckets.count(), &counts, None)
    }
}

/// Label values are not escaped: node ids and command names have no quotes or backslashes.
fn write_series<'v, V: EncodeGaugeValue>(
    mut family: MetricEncoder<'_>,
    label: &str,
    series: impl IntoIterator<Item = (&'v str, V)>,
) -> fmt::Result {
    series
        .into_iter()
        .try_for_each(|(key, value)| family.encode_family(&[(label, key)])?.encode_gauge(&value))
}
