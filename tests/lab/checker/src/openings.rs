//! Fixed beginnings of runs. They reach the states in which the rules of §5.3 and §7 matter, so
//! that a search need not spend its bound on getting there.

use raftkv_raft::{Envelope, Message, Role};
use raftkv_test_raft::search::{At, Input, Step};

use crate::run::{Checked, Run};

const N1: At = 0;
const N2: At = 1;
const N3: At = 2;

/// Takes an action while one server or none is cut off, and delivers all messages that it causes.
fn act(run: &mut Run<'_>, action: Step, isolated: Option<At>) -> Checked {
    run.step(action)?;
    isolated.into_iter().try_for_each(|at| run.step(Step::Isolate(at)))?;
    while !run.world.in_flight.is_empty() {
        run.step(Step::Deliver)?;
    }
    Ok(())
}

fn elect(run: &mut Run<'_>, at: At, isolated: Option<At>) -> Checked {
    act(run, Step::Timeout { at, has_all_expired: false }, isolated)?;
    if run.raft(at).role() != Role::Leader {
        let how = format!("{} has no rival and an up-to-date log, but is not elected", run.id(at));
        return Err(("Liveness", how));
    }
    Ok(())
}

/// n1 has two uncommitted writes of term 1, and does not know that n2 has begun term 2.
pub(crate) fn logs_conflict(run: &mut Run<'_>) -> Checked {
    elect(run, N1, None)?;
    act(run, Step::Input(N1, Input::Propose), Some(N1))?;
    act(run, Step::Input(N1, Input::Propose), Some(N1))?;
    elect(run, N2, Some(N1))
}

/// n3 lacks an entry that the leader, n1, has discarded.
pub(crate) fn snapshot_is_needed(run: &mut Run<'_>) -> Checked {
    elect(run, N1, None)?;
    act(run, Step::Input(N1, Input::Propose), Some(N3))?;
    act(run, Step::Input(N1, Input::Snapshot), None)
}

/// As [`logs_conflict`], and the leader, n2, has a snapshot that all servers have passed.
///
/// raftkv's leader sends only what a follower needs, which hides several mistakes of followers. So
/// this opening adds the other requests that a correct leader may send.
pub(crate) fn requests_overlap(run: &mut Run<'_>) -> Checked {
    elect(run, N1, None)?;
    act(run, Step::Input(N1, Input::Propose), None)?;
    act(run, Step::Input(N2, Input::Snapshot), None)?;
    act(run, Step::Input(N1, Input::Propose), Some(N1))?;
    elect(run, N2, Some(N1))?;
    act(run, Step::Input(N2, Input::Propose), Some(N1))?;
    run.scene(|| {
        "n2 sends its snapshot and parts of its log again, as a leader may. These requests are delayed."
            .into()
    });
    let (term, commit) = (run.raft(N2).term(), run.raft(N2).committed());
    let image = run.world.servers[N2].node.image.clone();
    let snapshot = image.recovered.snapshot.clone();
    let mut requests = Vec::from_iter(snapshot.map(|meta| Message::InstallSnapshot { meta }));
    for prev in (run.raft(N2).snapshot().index..).map_while(|index| image.id_at(index)) {
        for count in [0, 1] {
            let entries = image.entries_above(prev.index).iter().take(count).cloned().collect();
            requests.push(Message::AppendEntries { prev, entries, commit });
        }
    }
    for message in requests {
        for to in [N1, N3].map(|at| run.id(at)) {
            let envelope = Envelope { from: run.id(N2), to, term, message: message.clone() };
            run.model.hold(&mut run.world, &envelope);
        }
    }
    Ok(())
}
