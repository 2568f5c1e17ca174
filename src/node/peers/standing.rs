//! The wire form of a node's [`Standing`].

use raftkv_proto::report::v1 as proto;
use raftkv_replica::timeline::{
    Origin, Purpose, Seat, Standing, State, Timeline, VersionFloor, parse_cluster_id,
};
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::types::{ClusterId, EntryId, INDEX_LIMIT};

const STATES: [(State, proto::State); 6] = [
    (State::Empty, proto::State::Empty),
    (State::Candidate { holds_request: false }, proto::State::Candidate),
    (State::Candidate { holds_request: true }, proto::State::CandidateWithRequest),
    (State::Serving, proto::State::Serving),
    (State::Replaced { is_witness: false }, proto::State::Replaced),
    (State::Replaced { is_witness: true }, proto::State::ReplacedWitness),
];

fn parse_all(ids: &[String]) -> Vec<ClusterId> {
    ids.iter().filter_map(|id| parse_cluster_id(id)).collect()
}

pub(super) fn encode(standing: &Standing, floor: VersionFloor) -> proto::Standing {
    let seat = |Seat { id, grpc, site }: &Seat| proto::Seat {
        node: id.to_string(),
        grpc_address: grpc.clone(),
        site: site.map(|site| site.to_string()).unwrap_or_default(),
    };
    let [version_floor, served_revision] = floor.revisions();
    proto::Standing {
        serving: standing.is_serving,
        awaited: standing.awaited.iter().map(ToString::to_string).collect(),
        origin: standing.origin.map(|origin| proto::Origin {
            voter: origin.voter.to_string(),
            last_term: origin.last.term,
            last_index: origin.last.index,
            payload_hash: origin.payload_hash.to_be_bytes().into_iter().collect(),
        }),
        chosen: standing.chosen.map(|id| id.to_string()).unwrap_or_default(),
        state: STATES.iter().find(|it| it.0 == standing.state).map_or(0, |it| it.1.into()),
        timeline: standing.timeline.as_ref().map(|timeline| proto::Timeline {
            cluster: timeline.cluster.to_string(),
            shard: timeline.shard.map_or(0, |shard| shard.index().into()),
            shards: timeline.shard.map_or(0, |shard| shard.count().into()),
            purpose: timeline.purpose as u32,
            replaces: timeline.replaces.iter().map(ToString::to_string).collect(),
            sources: timeline.sources.iter().map(ToString::to_string).collect(),
            requested_ms: timeline.requested_ms,
            ancestors: timeline.ancestors.iter().map(ToString::to_string).collect(),
            rank_ms: timeline.rank_ms,
        }),
        seats: standing.seats.iter().map(seat).collect(),
        version_floor,
        served_revision,
    }
}

/// Decodes a node's standing. Returns `None` if the node's release is too old to report a state.
/// Malformed parts count as absent.
pub(super) fn decode(
    wire: Option<&proto::Standing>,
    invitation: Option<(ClusterId, EntryId)>,
    cluster: Option<ClusterId>,
) -> Option<Standing> {
    let wire = wire?;
    let &(state, _) = STATES.iter().find(|it| it.1 == wire.state())?;
    let origin = |wire: &proto::Origin| {
        let last = EntryId { term: wire.last_term, index: wire.last_index };
        Some(Origin {
            cluster: cluster?,
            voter: wire.voter.parse().ok()?,
            last: Some(last).filter(|last| last.term.max(last.index) < INDEX_LIMIT)?,
            payload_hash: u128::from_be_bytes(wire.payload_hash[..].try_into().ok()?),
        })
    };
    let timeline = |wire: &proto::Timeline| {
        Some(Timeline {
            cluster: parse_cluster_id(&wire.cluster)?,
            shard: Shard::new(wire.shard.try_into().ok()?, wire.shards.try_into().ok()?),
            purpose: Purpose::from_number(wire.purpose).unwrap_or(Purpose::Copy),
            replaces: parse_all(&wire.replaces),
            sources: parse_all(&wire.sources),
            requested_ms: wire.requested_ms,
            ancestors: parse_all(&wire.ancestors),
            rank_ms: wire.rank_ms,
        })
    };
    let seat = |proto::Seat { node, grpc_address, site }: &proto::Seat| {
        Some(Seat { id: node.parse().ok()?, grpc: grpc_address.clone(), site: site.parse().ok() })
    };
    Some(Standing {
        state,
        is_serving: wire.serving,
        timeline: wire.timeline.as_ref().and_then(timeline),
        invitation,
        seats: wire.seats.iter().filter_map(seat).collect(),
        awaited: wire.awaited.iter().filter_map(|id| id.parse().ok()).collect(),
        origin: wire.origin.as_ref().and_then(origin),
        chosen: parse_cluster_id(&wire.chosen),
    })
}

pub(super) fn version_floor(wire: Option<&proto::Standing>) -> VersionFloor {
    VersionFloor::from_revisions(&wire.map_or([0; 2], |it| [it.version_floor, it.served_revision]))
}

pub(super) fn of_poll(wire: &proto::ReportRequest, cluster: Option<ClusterId>) -> Standing {
    let invitation = wire.invitation.as_ref().and_then(|it| {
        Some((parse_cluster_id(&it.cluster)?, EntryId { term: it.last_term, index: it.last_index }))
    });
    decode(wire.standing.as_ref(), invitation, cluster).unwrap_or_else(Standing::unknown)
}
