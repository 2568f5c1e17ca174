//! Openings: fixed beginnings of runs with three voters. They reach the states in which the rules
//! of §5.3, §5.4 and §7 matter, so that a search need not spend its bound on getting there.

use raftkv_raft::Role;

use super::{At, Input, RaftModel, Step, World};
use crate::explore::Model;
use crate::safety::Violation;
use Exchange::{Act, Elect, ElectWithoutAppend};

pub const N1: At = 0;
pub const N2: At = 1;
pub const N3: At = 2;

/// An action with all messages that it causes, while the server in the last field is cut off.
#[derive(Clone, Copy)]
pub enum Exchange {
    Act(Step, Option<At>),
    /// The server's election timeout fires, and it must win.
    Elect(At, Option<At>),
    /// As `Elect`, and the winner is cut off before its first AppendEntries arrives.
    ElectWithoutAppend(At, Option<At>),
}

pub type Opening = &'static [Exchange];

const fn write(at: At, isolated: Option<At>) -> Exchange {
    Act(Step::Input(at, Input::Propose), isolated)
}

const fn snapshot(at: At) -> Exchange {
    Act(Step::Input(at, Input::Snapshot), None)
}

const fn timeout(at: At) -> Step {
    Step::Timeout { at, has_all_expired: false }
}

/// n1 has two uncommitted writes of term 1, and does not know that n2 has begun term 2.
pub const LOGS_CONFLICT: Opening =
    &[Elect(N1, None), write(N1, Some(N1)), write(N1, Some(N1)), Elect(N2, Some(N1))];

/// n1 has an uncommitted write of term 1. The leader of term 2, n2, has a snapshot that all servers
/// have passed.
pub const LOGS_CONFLICT_AFTER_SNAPSHOT: Opening = &[
    Elect(N1, None),
    write(N1, None),
    snapshot(N2),
    write(N1, Some(N1)),
    Elect(N2, Some(N1)),
    write(N2, Some(N1)),
];

/// n3 lacks an entry that the leader, n1, has discarded.
pub const SNAPSHOT_IS_NEEDED: Opening = &[Elect(N1, None), write(N1, Some(N3)), snapshot(N1)];

/// Figure 8 (c): n1 leads term 3, and has committed 3@1 and 4@1. n2 still believes that it leads
/// term 2, and must replace its entries 3@2 and 4@2 by those of an earlier term.
pub const LATER_TERM_CONFLICTS: Opening = &[
    Elect(N1, None),
    write(N1, Some(N1)),
    write(N1, Some(N1)),
    ElectWithoutAppend(N2, Some(N1)),
    write(N2, Some(N2)),
    // n3 refuses this pre-vote, and n1 learns of term 2.
    Act(timeout(N1), Some(N2)),
    Elect(N1, Some(N2)),
];

/// Figure 8 (b): only n1 has 3@1 and 4@1, only n2 has 3@2 and 4@2, and either can win term 3.
pub const FIGURE_8: Opening = LATER_TERM_CONFLICTS.split_last().unwrap().1;

pub const ALL: &[Opening] = &[
    LOGS_CONFLICT,
    LOGS_CONFLICT_AFTER_SNAPSHOT,
    SNAPSHOT_IS_NEEDED,
    LATER_TERM_CONFLICTS,
    FIGURE_8,
];

/// Plays an opening, and appends each step that it takes to `steps`, including one that fails.
pub fn play(
    opening: Opening,
    model: &mut RaftModel,
    world: &mut World,
    steps: &mut Vec<Step>,
) -> Result<(), Violation> {
    for &exchange in opening {
        let (action, mut isolated, winner) = match exchange {
            Act(step, isolated) => (step, isolated, None),
            Elect(at, isolated) | ElectWithoutAppend(at, isolated) => {
                (timeout(at), isolated, Some(at))
            }
        };
        let mut silenced = winner.filter(|_| matches!(exchange, ElectWithoutAppend(..)));
        let mut next = Some(action);
        while let Some(step) = next {
            steps.push(step);
            model.apply(world, step)?;
            let cut = isolated.take().or_else(|| silenced.take_if(|at| leads(world, *at)));
            next = world.in_flight.front().map(|_| cut.map_or(Step::Deliver, Step::Isolate));
        }
        if let Some(at) = winner.filter(|at| !leads(world, *at)) {
            let id = model.servers.ids[at];
            let how = format!("{id} has no rival and an up-to-date log, but is not elected");
            return Err(("Liveness", how));
        }
    }
    Ok(())
}

fn leads(world: &World, at: At) -> bool {
    world.raft(at).role() == Role::Leader
}
