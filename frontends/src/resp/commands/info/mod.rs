//! INFO and ROLE: node state and statistics, under the field names that Redis tools expect.

mod commands;
mod key_sizes;
pub(super) mod memory;

use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::time::Instant;

use raftkv_storage::health::Health;
use raftkv_storage::keyspace::profile::DatabaseProfile;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::platform;
use raftkv_storage::types::{DatabaseSize, Index};

use super::{cluster, version};
use crate::backend::topology::{GroupView, Topology};
use crate::cluster::status::{NodeStatus, Status};
use crate::cluster::{Cluster, Member, Role};
use crate::resp::shared::blocked_keys::count_keys;
use crate::resp::shared::registry::{Client, ClientInfo};
use crate::resp::shared::{ServerState, barrier};
use crate::services::subscriptions::Topic;

/// Returns whether the node presents itself as a Redis master.
pub(super) fn is_primary(shared: &ServerState, cluster: &Cluster, is_standalone: bool) -> bool {
    (is_standalone || cluster.role == Role::Leader)
        && !Topology::new(&shared.backend.services, cluster).is_replaced()
}

fn role_name(is_primary: bool) -> &'static str {
    if is_primary { "master" } else { "slave" }
}

pub(super) fn mode_name(is_standalone: bool) -> &'static str {
    if is_standalone { "standalone" } else { "cluster" }
}

/// The inputs of all sections.
struct Sources<'a> {
    shared: &'a ServerState,
    node: NodeStatus,
    level: FeatureLevel,
    /// See [`ServerState::looks_standalone`].
    is_standalone: bool,
    /// The key counts, if they are not to be those of `node`.
    counts: Option<KeyCounts>,
    /// Empty unless [`KEY_SIZES`] is shown.
    profiles: Vec<DatabaseProfile>,
}

/// Each database, with its number of hashes that have field TTLs.
type KeyCounts = Vec<(DatabaseSize, usize)>;

type Section = (&'static str, fn(&Sources<'_>, &mut String) -> fmt::Result);

/// The sections that are shown only on request.
const OPTIONAL: [&str; 2] = ["Commandstats", "Latencystats"];

/// This section takes a pass over the keys, so it is shown only if it is named.
const KEY_SIZES: &str = "Keysizes";

/// All sections in the order they are shown in.
const SECTIONS: [Section; 15] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory::write_section),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", modules),
    ("Commandstats", |sources, text| commands::write_calls(sources.shared, text)),
    ("Errorstats", error_stats),
    ("Latencystats", |sources, text| commands::write_percentiles(sources.shared, text)),
    ("Cluster", |sources, text| {
        write!(text, "cluster_enabled:{}\r\n", u8::from(!sources.is_standalone))
    }),
    ("Keyspace", keyspace),
    (KEY_SIZES, |sources, text| key_sizes::write_section(&sources.profiles, text)),
    ("Raftkv", raftkv),
];

/// INFO [section ...]. `all` and `everything` select every section but `keysizes`; `default`, or no
/// argument, also omits the optional ones. Unknown sections are empty.
pub(super) async fn run(shared: &ServerState, client: &Client, args: &[&[u8]]) -> Reply {
    // A primary's key counts include every acknowledged write.
    if shared.looks_standalone(client) && (shows_keyspace(args) || is_shown(KEY_SIZES, args)) {
        barrier::catch_up(&shared.backend, client).await;
    }
    describe(shared, shared.looks_standalone(client), None, args).await
}

/// As [`run`], with the key counts from the command's place in a pipeline.
pub(crate) async fn with_counts(shared: &ServerState, counts: KeyCounts, args: &[&[u8]]) -> Reply {
    describe(shared, shared.is_standalone(), Some(counts), args).await
}

pub(super) fn shows_keyspace(args: &[&[u8]]) -> bool {
    is_shown("Keyspace", args)
}

fn is_shown(section: &str, args: &[&[u8]]) -> bool {
    let asks = |name: &str| args.iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let is_default = (args.is_empty() || asks("default")) && !OPTIONAL.contains(&section);
    asks(section) || (section != KEY_SIZES && (is_default || asks("all") || asks("everything")))
}

async fn describe(
    shared: &ServerState,
    is_standalone: bool,
    counts: Option<KeyCounts>,
    args: &[&[u8]],
) -> Reply {
    shared.scripts.collect_calls(&shared.metrics);
    let mut profiles = Vec::new();
    if is_shown(KEY_SIZES, args) {
        match shared.backend.profile_databases(None).await {
            Ok(measured) => profiles = measured,
            Err(error) => {
                return Reply::error(format!("TRYAGAIN cannot measure the keys: {error}"));
            }
        }
    }
    let node = shared.backend.status().await;
    let level = shared.backend.store.feature_level();
    let sources = Sources { shared, node, level, is_standalone, counts, profiles };
    let mut text = String::new();
    for (name, write) in SECTIONS {
        if !is_shown(name, args) {
            continue;
        }
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        text.push_str("# ");
        text.push_str(name);
        text.push_str("\r\n");
        write(&sources, &mut text).expect("writing to a String cannot fail");
    }
    Reply::Verbatim(text.into())
}

fn modules(sources: &Sources<'_>, text: &mut String) -> fmt::Result {
    version::modules(sources.level).try_for_each(|(name, version)| {
        write!(
            text,
            "module:name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]\r\n"
        )
    })
}

fn server(sources: &Sources<'_>, text: &mut String) -> fmt::Result {
    let shared = sources.shared;
    let uptime = shared.started.elapsed().as_secs();
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    write!(
        text,
        "redis_version:{}\r\n\
         redis_git_sha1:{}\r\n\
         redis_git_dirty:0\r\n\
         redis_build_id:0\r\n\
         redis_mode:{}\r\n\
         os:{} {}\r\n\
         arch_bits:{}\r\n\
         multiplexing_api:tokio\r\n\
         process_id:{}\r\n\
         run_id:{}\r\n\
         tcp_port:{}\r\n\
         server_time_usec:{}\r\n\
         uptime_in_seconds:{uptime}\r\n\
         uptime_in_days:{}\r\n\
         hz:10\r\n\
         configured_hz:10\r\n\
         executable:\r\n\
         config_file:\r\n\
         io_threads_active:{}\r\n",
        version::text(sources.level),
        raftkv_support::commit::get().unwrap_or("00000000"),
        mode_name(sources.is_standalone),
        std::env::consts::OS,
        std::env::consts::ARCH,
        usize::BITS,
        std::process::id(),
        cluster::node_id(sources.node.cluster.node),
        shared.port,
        now.unwrap_or_default().as_micros(),
        uptime / 86_400,
        u8::from(shared.backend.services.io_threads > 0),
    )
}

fn clients(sources: &Sources<'_>, text: &mut String) -> fmt::Result {
    let clients = sources.shared.clients.all();
    let count = |is_one: fn(&ClientInfo) -> bool| {
        clients.iter().filter(|client| is_one(&client.info())).count()
    };
    let blocked: Vec<_> = clients.iter().filter_map(|it| it.info().blocked_keys.clone()).collect();
    let (stats, now) = (&sources.shared.stats, Instant::now());
    write!(
        text,
        "connected_clients:{}\r\n\
         cluster_connections:0\r\n\
         maxclients:{}\r\n\
         blocked_clients:{}\r\n\
         tracking_clients:{}\r\n\
         pubsub_clients:{}\r\n\
         watching_clients:{}\r\n\
         total_watched_keys:{}\r\n\
         clients_in_timeout_table:{}\r\n\
         total_blocking_keys:{}\r\n\
         total_blocking_keys_on_nokey:{}\r\n\
         client_recent_max_input_buffer:{}\r\n\
         client_recent_max_output_buffer:{}\r\n",
        clients.len(),
        sources.shared.options.max_connections,
        count(|info| info.blocked_keys.is_some()) + sources.shared.pause.waiting(),
        sources.shared.tracking.sizes().clients,
        count(ClientInfo::is_subscribed),
        count(|info| info.watched > 0),
        clients.iter().map(|client| client.info().watched).sum::<usize>(),
        blocked.iter().filter(|keys| keys.has_timeout).count(),
        count_keys(blocked.iter()),
        count_keys(blocked.iter().filter(|keys| keys.needs_keys)),
        stats.input_peak.recent(now),
        stats.output_peak.recent(now),
    )
}

fn cpu(_: &Sources<'_>, text: &mut String) -> fmt::Result {
    let Some(time) = platform::process().cpu_time() else { return Ok(()) };
    let (system, user) = (time.system.as_secs_f64(), time.user.as_secs_f64());
    write!(
        text,
        "used_cpu_sys:{system:.6}\r\n\
         used_cpu_user:{user:.6}\r\n\
         used_cpu_sys_children:0.000000\r\n\
         used_cpu_user_children:0.000000\r\n"
    )
}

fn persistence(sources: &Sources<'_>, text: &mut String) -> fmt::Result {
    let saves = &sources.node.saves;
    let seconds = |duration_s: Option<u64>| duration_s.map_or(-1, i128::from);
    write!(
        text,
        "loading:{}\r\n\
         async_loading:0\r\n\
         rdb_changes_since_last_save:{}\r\n\
         rdb_bgsave_in_progress:{}\r\n\
         rdb_last_save_time:{}\r\n\
         rdb_last_bgsave_status:{}\r\n\
         rdb_saves:{}\r\n\
         rdb_last_bgsave_time_sec:{}\r\n\
         rdb_current_bgsave_time_sec:{}\r\n\
         rdb_last_cow_size:0\r\n\
         aof_enabled:1\r\n\
         aof_rewrite_in_progress:0\r\n\
         aof_rewrite_scheduled:0\r\n\
         aof_last_bgrewrite_status:ok\r\n\
         aof_last_write_status:ok\r\n\
         aof_last_rewrite_time_sec:-1\r\n\
         aof_current_rewrite_time_sec:-1\r\n\
         aof_last_cow_size:0\r\n\
         module_fork_in_progress:0\r\n\
         module_fork_last_cow_size:0\r\n",
        u8::from(sources.node.cluster.loading),
        sources.node.status.unsaved_changes,
        u8::from(saves.in_progress),
        saves.last_save_s,
        if saves.has_failed { "err" } else { "ok" },
        saves.saves,
        seconds(saves.last_duration_s),
        seconds(saves.current_duration_s),
    )
}

fn stats(sources: &Sources<'_>, text: &mut String) -> fmt::Result {
    let (stats, tracking) = (&sources.shared.stats, sources.shared.tracking.sizes());
    let ServerState { broker, metrics, monitors, .. } = sources.shared;
    let processed = stats.commands_processed.value() + metrics.script_calls.value();
    // As in Redis, only a primary counts expired and evicted keys.
    let [expired, expired_fields, evicted] = match sources.is_standalone {
        true => [&metrics.expired_keys, &metrics.expired_fields, &metrics.evicted_keys],
        false => [
            &metrics.expired_keys_as_leader,
            &metrics.expired_fields_as_leader,
            &metrics.evicted_keys_as_leader,
        ],
    };
    let [channels, patterns, shards] =
        broker.with_table(|table| Topic::ALL.map(|topic| table.names(topic).len()));
    write!(
        text,
        "total_connections_received:{}\r\n\
         total_commands_processed:{}\r\n\
         instantaneous_ops_per_sec:{}\r\n\
         total_net_input_bytes:{}\r\n\
         total_net_output_bytes:{}\r\n\
         rejected_connections:{}\r\n\
         sync_full:0\r\n\
         sync_partial_ok:0\r\n\
         sync_partial_err:0\r\n\
         expired_subkeys:{}\r\n\
         expired_keys:{}\r\n\
         evicted_keys:{}\r\n\
         keyspace_hits:{}\r\n\
         keyspace_misses:{}\r\n\
         pubsub_channels:{channels}\r\n\
         pubsub_patterns:{patterns}\r\n\
         pubsubshard_channels:{shards}\r\n\
         client_output_buffer_limit_disconnections:{}\r\n\
         migrate_cached_sockets:0\r\n\
         tracking_total_keys:{}\r\n\
         tracking_total_items:{}\r\n\
         tracking_total_prefixes:{}\r\n\
         total_error_replies:{}\r\n\
         total_batches:{}\r\n",
        stats.connections_received.value(),
        processed,
        stats.commands_per_second(processed, Instant::now()),
        stats.input_bytes.value(),
        stats.output_bytes.value(),
        stats.connections_rejected.value(),
        expired_fields.value(),
        expired.value(),
        evicted.value(),
        metrics.keyspace_hits.value(),
        metrics.keyspace_misses.value(),
        broker.disconnections() as u64 + monitors.disconnections.value(),
        tracking.keys,
        tracking.items,
        tracking.prefixes,
        stats.error_replies.value(),
        stats.batches.value(),
    )?;
    write_io_stats(sources.shared, text)?;
    let mut denials = sources.shared.access.log.totals();
    denials.try_for_each(|(reason, count)| write!(text, "acl_access_denied_{reason}:{count}\r\n"))
}

/// The constants count what raftkv never does: fork, evict clients, or serve writable replicas.
fn write_io_stats(shared: &ServerState, text: &mut String) -> fmt::Result {
    write!(
        text,
        "total_reads_processed:{}\r\n\
         total_writes_processed:{}\r\n\
         latest_fork_usec:0\r\n\
         total_forks:0\r\n\
         evicted_clients:0\r\n\
         slave_expires_tracked_keys:0\r\n\
         unexpected_error_replies:0\r\n",
        shared.stats.reads.value(),
        shared.stats.writes.value(),
    )
}

fn error_stats(sources: &Sources<'_>, text: &mut String) -> fmt::Result {
    for (word, count) in sources.shared.stats.errors() {
        // Scripts choose their own error prefixes, which must not forge INFO fields.
        let word = String::from_utf8_lossy(&word);
        let word = word.replace(|c: char| !c.is_ascii_graphic() || "#:".contains(c), "_");
        write!(text, "errorstat_{word}:count={count}\r\n")?;
    }
    Ok(())
}

/// ROLE: a primary lists its replicas, and a replica names its primary.
pub(super) async fn role(shared: &ServerState, client: &Client) -> Reply {
    let NodeStatus { cluster, status, .. } = shared.backend.status().await;
    let group = Topology::new(&shared.backend.services, &cluster).own();
    let offset = |index: Index| Reply::Integer(i64::try_from(index).unwrap_or(i64::MAX));
    let is_primary = is_primary(shared, &cluster, shared.looks_standalone(client));
    let name = Reply::bulk(role_name(is_primary));
    if is_primary {
        let replicas = live_replicas(&group, &status).map(|(member, index)| {
            let parts = [member.resp_host.clone(), member.resp_port.to_string(), index.to_string()];
            Reply::Array(parts.into_iter().map(Reply::bulk).collect())
        });
        return Reply::Array(vec![
            name,
            offset(status.applied_index),
            Reply::Array(replicas.collect()),
        ]);
    }
    let (host, port) = primary_address(&group);
    let link = if is_linked(&cluster, &group) { "connected" } else { "connect" };
    Reply::Array(vec![
        name,
        Reply::bulk(host),
        Reply::Integer(port.into()),
        Reply::bulk(link),
        offset(status.applied_index),
    ])
}

/// Returns the primary's address, which is empty if it is unknown or this node was the last leader.
fn primary_address(group: &GroupView) -> (&str, u16) {
    let master = group.master().filter(|member| member.id != group.cluster.node);
    master.map_or(("", 0), |member| (member.resp_host.as_str(), member.resp_port))
}

/// Returns whether this node itself hears a leader that serves.
fn is_linked(local: &Cluster, group: &GroupView) -> bool {
    local.leader.is_some() && group.cluster.leader.is_some()
}

/// Returns the other members that serve, with their match indexes. A follower does not know those,
/// and reports its own applied index for each.
fn live_replicas<'a>(
    group: &'a GroupView,
    status: &'a Status,
) -> impl Iterator<Item = (&'a Member, Index)> {
    group.replicas_of(group.cluster.node).filter(|member| group.serves(member)).map(|member| {
        let peer = status.peers.iter().find(|peer| peer.id == member.id);
        (member, peer.and_then(|peer| peer.match_index).unwrap_or(status.applied_index))
    })
}

fn replication(sources: &Sources<'_>, text: &mut String) -> fmt::Result {
    let (cluster, status) = (&sources.node.cluster, &sources.node.status);
    let group = &Topology::new(&sources.shared.backend.services, cluster).own();
    let is_primary = is_primary(sources.shared, cluster, sources.is_standalone);
    write!(text, "role:{}\r\n", role_name(is_primary))?;
    let offset = status.applied_index;
    if is_primary {
        write!(text, "connected_slaves:{}\r\n", live_replicas(group, status).count())?;
        for (number, (member, offset)) in live_replicas(group, status).enumerate() {
            let (host, port) = (&member.resp_host, member.resp_port);
            write!(
                text,
                "slave{number}:ip={host},port={port},state=online,offset={offset},lag=0\r\n"
            )?;
        }
    } else {
        let (host, port) = primary_address(group);
        let link = if is_linked(cluster, group) { "up" } else { "down" };
        write!(
            text,
            "master_host:{host}\r\n\
             master_port:{port}\r\n\
             master_link_status:{link}\r\n\
             master_last_io_seconds_ago:0\r\n\
             master_sync_in_progress:0\r\n\
             slave_read_repl_offset:{offset}\r\n\
             slave_repl_offset:{offset}\r\n\
             slave_priority:100\r\n\
             slave_read_only:1\r\n\
             replica_announced:1\r\n\
             connected_slaves:0\r\n"
        )?;
    }
    write!(
        text,
        "master_failover_state:no-failover\r\n\
         master_replid:{}\r\n\
         master_replid2:0000000000000000000000000000000000000000\r\n\
         master_repl_offset:{offset}\r\n\
         second_repl_offset:-1\r\n\
         repl_backlog_active:1\r\n\
         repl_backlog_size:{}\r\n\
         repl_backlog_first_byte_offset:{}\r\n\
         repl_backlog_histlen:{}\r\n",
        cluster::shard_id(cluster),
        status.log_bytes,
        status.snapshot_index,
        status.last_log_index.saturating_sub(status.snapshot_index),
    )
}

fn keyspace(sources: &Sources<'_>, text: &mut String) -> fmt::Result {
    let counts = sources.counts.clone().unwrap_or_else(|| key_counts(&sources.node));
    for (DatabaseSize { db, keys, expiring }, hashes) in counts {
        write!(text, "db{db}:keys={keys},expires={expiring},avg_ttl=0,subexpiry={hashes}\r\n")?;
    }
    Ok(())
}

fn key_counts(node: &NodeStatus) -> KeyCounts {
    let Status { keys, expiring_keys: expiring, .. } = node.status;
    let only = [DatabaseSize { db: 0, keys, expiring }];
    let reported = node.health.as_ref().map(|health| &health.databases[..]);
    let databases = reported.filter(|databases| !databases.is_empty()).unwrap_or(&only);
    let hashes = |db| node.health.as_ref()?.expiring_hashes.get(&db).copied();
    let databases = databases.iter().filter(|size| size.keys > 0);
    databases.map(|size| (*size, hashes(size.db).unwrap_or(0))).collect()
}

fn raftkv(sources: &Sources<'_>, text: &mut String) -> fmt::Result {
    let (cluster, status) = (&sources.node.cluster, &sources.node.status);
    let leader = cluster.leader.as_ref().map_or("", |leader| leader.as_str());
    let identity = cluster.cluster.map(|identity| identity.to_string()).unwrap_or_default();
    write!(
        text,
        "raftkv_version:{}\r\n\
         node:{}\r\n\
         cluster:{identity}\r\n\
         raft_role:{}\r\n\
         term:{}\r\n\
         leader:{leader}\r\n\
         members:{}\r\n\
         commit_index:{}\r\n\
         applied_index:{}\r\n\
         last_log_index:{}\r\n\
         snapshot_index:{}\r\n",
        sources.shared.options.version,
        cluster.node,
        cluster.role.as_str(),
        cluster.term,
        cluster.members.len(),
        status.commit_index,
        status.applied_index,
        status.last_log_index,
        status.snapshot_index,
    )?;
    let unanswered = sources.shared.peers.unanswered();
    if !unanswered.is_empty() {
        write!(text, "unanswered_members:{unanswered}\r\n")?;
    }
    if let Some(health) = &sources.node.health {
        write!(text, "recovering:{}\r\n", u8::from(status.recovering))?;
        write_health(health, text)?;
    }
    let Some(lease) = status.lease else { return write!(text, "read_mode:read-index\r\n") };
    write!(
        text,
        "read_mode:lease\r\n\
         lease_held:{}\r\n\
         lease_reads:{}\r\n\
         lease_reads_too_late:{}\r\n",
        u8::from(lease.held),
        lease.reads,
        lease.reads_too_late,
    )
}

fn write_health(health: &Health, text: &mut String) -> fmt::Result {
    let alarms: BTreeSet<&str> = health.alarms.iter().map(|alarm| alarm.code).collect();
    write!(
        text,
        "feature_level:{}\r\n\
         supported_feature_level:{}\r\n\
         priority:{}\r\n\
         diverged:{}\r\n\
         clock_quorum:{}\r\n\
         clock_skew_ms:{}\r\n\
         clock_offset_ms:{}\r\n\
         log_time_ahead_ms:{}\r\n\
         alarms:{}\r\n",
        health.feature_level,
        health.supported_feature_level,
        health.priority,
        u8::from(health.diverged),
        u8::from(health.clock_quorum),
        health.clock_skew_ms,
        health.clock_offset_ms,
        health.log_time_ahead_ms,
        Vec::from_iter(alarms).join(","),
    )?;
    let Some(readiness) = &health.readiness else { return Ok(()) };
    write!(
        text,
        "ready:{}\r\nnot_ready:{}\r\nquorum:{}\r\nfailures_tolerated:{}\r\n",
        u8::from(readiness.ready),
        readiness.not_ready.as_ref().map_or("", |reason| reason.code),
        u8::from(readiness.quorum),
        readiness.failures_tolerated,
    )
}
