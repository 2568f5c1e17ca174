//! Adds the requests that a correct leader may send, but raftkv's leader does not.
//!
//! raftkv's leader sends only what a follower needs, which hides several mistakes of followers.

use raftkv_raft::{Envelope, Message};
use raftkv_test_raft::search::At;

use crate::run::Run;

/// Lets a search deliver any snapshot that the leader could have, and short parts of its log.
pub(crate) fn hold_all(run: &mut Run<'_>, leader: At) {
    let from = run.id(leader);
    run.scene(|| {
        format!("{from} sends snapshots and parts of its log, as a leader may. They are delayed.")
    });
    let (raft, image) = (run.raft(leader), &run.world.servers[leader].node.image);
    let (term, commit, first) = (raft.term(), raft.committed(), raft.snapshot().index);
    let snapshots = (first.max(1)..=raft.applied()).map(|index| raft.snapshot_meta(index));
    let mut requests = Vec::from_iter(snapshots.map(|meta| Message::InstallSnapshot { meta }));
    for prev in (first..).map_while(|index| image.id_at(index)) {
        for count in 0..=2 {
            let entries = image.entries_above(prev.index).iter().take(count).cloned().collect();
            requests.push(Message::AppendEntries { prev, entries, commit });
        }
    }
    for message in requests {
        for at in run.model.positions().filter(|at| *at != leader) {
            let envelope = Envelope { from, to: run.id(at), term, message: message.clone() };
            run.model.hold(&mut run.world, &envelope);
        }
    }
}
