//! Describes this node to `raftkv cluster promote-site` and `rejoin-site`.

use raftkv_frontends::backend::{LogEnd, SiteState};
use raftkv_replica::Replica;
use raftkv_storage::members::MemberStatus;
use raftkv_storage::types::EntryId;

use super::members::Members;

pub(super) fn state(replica: &Replica, members: &Members) -> SiteState {
    let (raft, roster, view) = (replica.raft(), replica.roster(), members.status(replica));
    let end = |EntryId { term, index }, time_ms| LogEnd { term, index, time_ms };
    let unfit = match () {
        () if raft.last().index == 0 => Some("its log is empty"),
        () if replica.diverged_at().is_some() => Some("it has diverged"),
        () if roster.site(raft.id()).is_none() => Some("its log does not record its site"),
        () => None,
    };
    let former = roster.predecessor.iter().flat_map(|it| it.members.keys()).filter_map(|id| {
        let (record, mut row) = (roster.former(*id)?, MemberStatus::default());
        (row.id, row.addresses) =
            (id.to_string(), members.moved(*id).unwrap_or(&record.addresses).clone());
        row.site = record.site.map(|site| site.to_string());
        Some(row)
    });
    SiteState {
        log: end(raft.last(), replica.logged_time_ms()),
        unfit: unfit.map(str::to_owned),
        fenced: replica.timeline().guard.state().is_replaced(),
        serving: raft.leader().is_some() && !replica.timeline().is_suspended,
        reaches_voters: replica.timeline().guard.reaches_voters(&replica.timeline_view()),
        candidate: None,
        promoted_from: roster.predecessor.as_ref().map(|it| end(it.last, it.time_ms)),
        former: former.collect(),
        view,
    }
}
