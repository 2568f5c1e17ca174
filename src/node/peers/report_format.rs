//! Converts node reports and polls to and from their messages in `proto/report.proto`.

use raftkv_config::addresses::{parse_host_port, parse_url};
use raftkv_proto::report::v1 as proto;
use raftkv_replica::timeline::{Peer, Standing, VersionFloor, parse_cluster_id};
use raftkv_replica::{ApplyReport, Checkpoint, DiskState, HealthReport, Latencies, Report};
use raftkv_storage::health::Problem;
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::members::{Addresses, Incarnation};
use raftkv_storage::types::{ClusterId, EntryId, Index, NodeId};

use super::contacts::Caller;
use super::standing;

/// This many hints of the largest size fit in a message.
const REPORTED_HINTS_MAX: usize = 16;
/// This many alarms also fit, with messages of at most `PROBLEM_BYTES_MAX`.
const REPORTED_ALARMS_MAX: usize = 16;
const PROBLEM_BYTES_MAX: usize = 600;
const CODE_BYTES_MAX: usize = 40;

/// A replica's report, with the identity of its node.
#[derive(Debug)]
pub(crate) struct NodeReport {
    pub(crate) node: NodeId,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) incarnation: Incarnation,
    pub(crate) report: Report,
    /// Other members' addresses that the log lacks.
    pub(crate) hints: Vec<(NodeId, Addresses)>,
    /// `None` if the node's release is too old to report a state.
    pub(crate) standing: Option<Standing>,
    pub(crate) version_floor: VersionFloor,
    /// See `found_index` in `proto/report.proto`.
    pub(crate) found_index: Option<Index>,
}

impl NodeReport {
    pub(crate) fn peer(&self) -> Peer {
        let standing = self.standing.clone().unwrap_or_else(Standing::unknown);
        Peer {
            members: self.report.members.clone(),
            addresses: self.report.addresses.clone(),
            can_vote: !self.report.is_recovering && !standing.state.is_replaced(),
            ..Peer::new(self.node, self.cluster, standing)
        }
    }
}

pub(super) fn encode(answer: NodeReport) -> proto::Report {
    let NodeReport { node, cluster, incarnation, report, hints, standing, version_floor, .. } =
        answer;
    let hint = |(id, at): (NodeId, Addresses)| proto::Hint {
        node: id.to_string(),
        grpc_address: at.grpc,
        http_url: at.http,
        resp_address: at.resp,
    };
    let checkpoint = |&Checkpoint { index, digest }| proto::Checkpoint {
        index,
        digest_high: (digest >> 64) as u64,
        digest_low: digest as u64,
    };
    let lags = report.lags_ms.iter().map(|&(id, ms)| proto::Lag { node: id.to_string(), ms });
    proto::Report {
        node: node.to_string(),
        cluster: cluster.map(|id| id.to_string()).unwrap_or_default(),
        incarnation,
        supported_level: report.settings.supported_level.0,
        priority: report.settings.priority,
        maxmemory: report.settings.maxmemory,
        node_memory: report.settings.node_memory,
        voters_max: report.settings.voters_max,
        replace_after_ms: report.settings.replace_after_ms,
        site: report.settings.site.map(|site| site.to_string()).unwrap_or_default(),
        required_maxmemory: report.required_maxmemory,
        members: report.members.iter().map(ToString::to_string).collect(),
        value_bytes_max: report.value_bytes_max,
        entry_bytes_max: report.entry_bytes_max as u64,
        wall_ms: report.wall_ms,
        last_term: report.last.term,
        last_index: report.last.index,
        verified_ms: report.verified_ms,
        can_lead: report.can_lead,
        checkpoints: report.checkpoints.iter().map(checkpoint).collect(),
        resp_address: report.addresses.resp,
        http_url: report.addresses.http,
        version: report.version,
        grpc_address: report.addresses.grpc,
        recovering: report.is_recovering,
        reconfigured: report.is_reconfigured,
        recipient_removed: report.is_recipient_removed,
        hints: hints.into_iter().take(REPORTED_HINTS_MAX).map(hint).collect(),
        health: report.health.map(|health| encode_health(*health)),
        disk: encode_disk(report.disk).into(),
        reachable: Some(proto::Nodes {
            ids: report.reachable.iter().map(ToString::to_string).collect(),
        }),
        standing: standing.as_ref().map(|it| standing::encode(it, version_floor)),
        found_index: answer.found_index,
        archived_index: report.archived,
        lags: lags.collect(),
        cache_flags: report.cache_flags,
        apply_lag_ms: report.apply_lag_ms,
        script_delay_ms: report.script_delay_ms,
        latencies: Some(encode_latencies(&report.latencies)),
        apply: Some(encode_apply(report.apply)),
    }
}

fn encode_apply(apply: ApplyReport) -> proto::Apply {
    let ApplyReport { led_terms, reach, is_halted, would_retry, could_skip, culprits, .. } = apply;
    proto::Apply { led_terms, reach, is_halted, would_retry, could_skip, culprits }
}

fn decode_apply(wire: &proto::Apply) -> ApplyReport {
    let mut apply = ApplyReport::default();
    (apply.reach, apply.is_halted, apply.would_retry, apply.could_skip) =
        (wire.reach, wire.is_halted, wire.would_retry, wire.could_skip);
    apply.led_terms = wire.led_terms.iter().take(ApplyReport::TERMS_MAX).copied().collect();
    apply.culprits = wire.culprits.iter().take(ApplyReport::CULPRITS_MAX).copied().collect();
    apply
}

fn encode_latencies(latencies: &Latencies) -> proto::Latencies {
    let round_trip = |(id, &us): (&NodeId, &u64)| proto::RoundTrip { node: id.to_string(), us };
    proto::Latencies {
        sync_us: latencies.sync_us,
        stall_us: latencies.stall_us,
        round_trips: latencies.round_trips_us.iter().map(round_trip).collect(),
        allowed_millicores: latencies.allowed_millicores,
        slow_leaders: latencies.slow_leaders,
    }
}

fn decode_latencies(wire: &proto::Latencies) -> Box<Latencies> {
    let mut latencies = Box::<Latencies>::default();
    (latencies.sync_us, latencies.stall_us) = (wire.sync_us, wire.stall_us);
    latencies.round_trips_us =
        wire.round_trips.iter().filter_map(|it| Some((it.node.parse().ok()?, it.us))).collect();
    latencies.allowed_millicores = wire.allowed_millicores;
    latencies.slow_leaders = wire.slow_leaders;
    latencies
}

fn encode_disk(disk: DiskState) -> proto::Disk {
    match disk {
        DiskState::Healthy => proto::Disk::Healthy,
        DiskState::Full => proto::Disk::Full,
        DiskState::Hung => proto::Disk::Hung,
        _ => proto::Disk::Overloaded,
    }
}

/// A state that only a newer release knows is a fault too.
fn decode_disk(wire: i32) -> DiskState {
    match wire.try_into() {
        Ok(proto::Disk::Healthy) => DiskState::Healthy,
        Ok(proto::Disk::Full) => DiskState::Full,
        Ok(proto::Disk::Hung) => DiskState::Hung,
        Ok(proto::Disk::Overloaded) | Err(_) => DiskState::Overloaded,
    }
}

fn encode_health(mut health: HealthReport) -> proto::Health {
    let problem = |Problem { code, peer, message, detail, .. }| proto::Problem {
        code,
        detail,
        peer: peer.unwrap_or_default(),
        message: printable(&message, PROBLEM_BYTES_MAX),
    };
    // Alarms about peers can be many, and must not displace those about the node itself.
    health.alarms.sort_by_key(|alarm| alarm.peer.is_some());
    proto::Health {
        not_ready: health.not_ready.map(problem),
        alarms: health.alarms.into_iter().take(REPORTED_ALARMS_MAX).map(problem).collect(),
        has_quorum: health.has_quorum,
        failures_tolerated: health.failures_tolerated,
        unserved: health.unserved.iter().map(ToString::to_string).collect(),
    }
}

fn decode_health(wire: &proto::Health) -> HealthReport {
    let problem = |wire: &proto::Problem| Problem {
        code: printable(&wire.code, CODE_BYTES_MAX),
        detail: wire.detail.as_ref().map(|it| printable(it, CODE_BYTES_MAX)),
        peer: wire.peer.parse::<NodeId>().ok().map(|id| id.to_string()),
        message: printable(&wire.message, PROBLEM_BYTES_MAX),
    };
    HealthReport {
        not_ready: wire.not_ready.as_ref().map(problem),
        alarms: wire.alarms.iter().take(REPORTED_ALARMS_MAX).map(problem).collect(),
        has_quorum: wire.has_quorum,
        failures_tolerated: wire.failures_tolerated,
        unserved: wire.unserved.iter().filter_map(|id| id.parse().ok()).collect(),
    }
}

/// Returns the start of a text, without control characters.
fn printable(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].replace(char::is_control, " ")
}

/// Returns `None` for a malformed report. A malformed address only counts as unknown.
pub(super) fn decode(wire: &proto::Report) -> Option<NodeReport> {
    let checkpoint = |wire: &proto::Checkpoint| Checkpoint {
        index: wire.index,
        digest: u128::from(wire.digest_high) << 64 | u128::from(wire.digest_low),
    };
    let mut report = Report::default();
    report.settings.supported_level = FeatureLevel(wire.supported_level);
    report.settings.priority = wire.priority;
    report.settings.maxmemory = wire.maxmemory;
    (report.settings.node_memory, report.settings.voters_max) = (wire.node_memory, wire.voters_max);
    report.settings.replace_after_ms = wire.replace_after_ms;
    report.settings.site = wire.site.parse().ok();
    report.members = wire.members.iter().map(|id| id.parse().ok()).collect::<Option<_>>()?;
    report.required_maxmemory = wire.required_maxmemory;
    report.value_bytes_max = wire.value_bytes_max;
    report.entry_bytes_max = wire.entry_bytes_max.try_into().ok()?;
    report.wall_ms = wire.wall_ms;
    report.last = EntryId { term: wire.last_term, index: wire.last_index };
    report.verified_ms = wire.verified_ms;
    report.can_lead = wire.can_lead;
    report.checkpoints = wire.checkpoints.iter().map(checkpoint).collect();
    report.version = wire.version.chars().filter(char::is_ascii_graphic).take(64).collect();
    report.addresses = checked_addresses(&wire.grpc_address, &wire.http_url, &wire.resp_address);
    report.is_recovering = wire.recovering;
    report.is_reconfigured = wire.reconfigured;
    report.is_recipient_removed = wire.recipient_removed;
    report.disk = decode_disk(wire.disk);
    let reachable = wire.reachable.iter().flat_map(|nodes| &nodes.ids);
    report.reachable = reachable.filter_map(|id| id.parse().ok()).collect();
    report.health = wire.health.as_ref().map(|health| Box::new(decode_health(health)));
    report.archived = wire.archived_index;
    report.lags_ms =
        wire.lags.iter().filter_map(|it| Some((it.node.parse().ok()?, it.ms))).collect();
    report.cache_flags = wire.cache_flags;
    report.apply_lag_ms = wire.apply_lag_ms;
    report.script_delay_ms = wire.script_delay_ms;
    report.latencies = wire.latencies.as_ref().map(decode_latencies).unwrap_or_default();
    report.apply = wire.apply.as_ref().map(decode_apply).unwrap_or_default();
    let (node, cluster) = decode_identity(&wire.node, &wire.cluster)?;
    let hint = |wire: &proto::Hint| {
        let addresses = checked_addresses(&wire.grpc_address, &wire.http_url, &wire.resp_address);
        Some((wire.node.parse().ok()?, addresses))
    };
    let hints = wire.hints.iter().take(REPORTED_HINTS_MAX).filter_map(hint).collect();
    let standing = standing::decode(wire.standing.as_ref(), None, cluster);
    let (incarnation, version_floor) =
        (wire.incarnation, standing::version_floor(wire.standing.as_ref()));
    let found_index = wire.found_index;
    Some(NodeReport {
        node,
        cluster,
        incarnation,
        report,
        hints,
        standing,
        version_floor,
        found_index,
    })
}

pub(super) fn encode_caller(caller: Caller, recipient: NodeId) -> proto::ReportRequest {
    proto::ReportRequest {
        node: caller.id.to_string(),
        cluster: caller.cluster.map(|id| id.to_string()).unwrap_or_default(),
        recipient: recipient.to_string(),
        reconfigured: caller.is_reconfigured,
        grpc_address: caller.addresses.grpc,
        http_url: caller.addresses.http,
        resp_address: caller.addresses.resp,
        incarnation: caller.incarnation.unwrap_or(0),
        incarnation_open: caller.incarnation.is_none(),
        recipient_incarnation: caller.recipient_incarnation,
        steady: false,
        invitation: caller.standing.invitation.map(|(cluster, last)| proto::Invitation {
            cluster: cluster.to_string(),
            last_term: last.term,
            last_index: last.index,
        }),
        standing: Some(standing::encode(&caller.standing, caller.version_floor)),
    }
}

pub(super) fn decode_caller(wire: &proto::ReportRequest) -> Option<Box<Caller>> {
    let (id, cluster) = decode_identity(&wire.node, &wire.cluster)?;
    let addresses = checked_addresses(&wire.grpc_address, &wire.http_url, &wire.resp_address);
    Some(Box::new(Caller {
        id,
        cluster,
        is_reconfigured: wire.reconfigured,
        addresses,
        incarnation: (!wire.incarnation_open).then_some(wire.incarnation),
        standing: standing::of_poll(wire, cluster),
        version_floor: standing::version_floor(wire.standing.as_ref()),
        recipient_incarnation: wire.recipient_incarnation,
    }))
}

fn decode_identity(node: &str, cluster: &str) -> Option<(NodeId, Option<ClusterId>)> {
    let cluster = if cluster.is_empty() { None } else { Some(parse_cluster_id(cluster)?) };
    Some((node.parse().ok()?, cluster))
}

/// Returns received addresses. Malformed and overlong ones become unknown.
pub(crate) fn checked_addresses(grpc: &str, http: &str, resp: &str) -> Addresses {
    let if_valid = |text: &str| parse_host_port(text).map(|_| text.to_owned()).unwrap_or_default();
    let http = parse_url(http).unwrap_or_default();
    Addresses { grpc: if_valid(grpc), http, resp: if_valid(resp) }.or(&Addresses::default())
}
