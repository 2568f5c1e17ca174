//! Runs that depend on election timers, which a search fires at will and so cannot judge.

use raftkv_raft::Role;
use raftkv_test_raft::explore::Model;
use raftkv_test_raft::search::{At, Input, Step};
use raftkv_types::Term;

use crate::run::{Checked, Run};

/// How many election timeouts a working leader must last, and a cut-off leader may last.
pub(crate) const TIMEOUTS: u32 = 3;

/// The role and the term of each server that was connected at one moment.
#[derive(Default)]
pub(crate) struct Roles(Vec<(At, Role, Term)>);

impl Roles {
    pub(crate) fn of(run: &Run<'_>) -> Self {
        Self(run.connected().map(|at| (at, run.raft(at).role(), run.raft(at).term())).collect())
    }

    pub(crate) fn expect_unchanged(&self, run: &Run<'_>) -> Checked {
        for &(at, old_role, old_term) in &self.0 {
            let (id, role, term) = (run.id(at), run.raft(at).role(), run.raft(at).term());
            if (role, term) == (old_role, old_term) {
                continue;
            }
            return Err(if old_role == Role::Leader {
                ("Check-Quorum", format!("{id} steps down, although it reaches a majority"))
            } else {
                let how = format!("{id} becomes {role} in term {term}, although the leader works");
                ("Stability", how)
            });
        }
        Ok(())
    }
}

/// Lets time pass, and checks that no connected server changes its role or its term.
fn expect_stability(run: &mut Run<'_>) -> Checked {
    let roles = Roles::of(run);
    for _ in 0..run.ticks(TIMEOUTS) {
        for ticking in run.model.positions() {
            run.exchange(&[(ticking, Input::Tick)])?;
            roles.expect_unchanged(run)?;
        }
    }
    Ok(())
}

/// Ticks a server until its next tick would end its election timeout.
fn approach_timeout(run: &mut Run<'_>, at: At) -> Checked {
    for _ in 0..run.ticks(1) {
        if !run.raft(at).is_about_to_time_out() {
            run.exchange(&[(at, Input::Tick)])?;
        }
    }
    Ok(())
}

pub(crate) fn leader_stays(run: &mut Run<'_>) -> Checked {
    run.settle(None)?;
    run.scene(|| "More time passes.".into());
    expect_stability(run)
}

pub(crate) fn follower_is_cut_off(run: &mut Run<'_>) -> Checked {
    let leader = run.settle(None)?;
    let (follower, term) = (usize::from(leader == 0), run.raft(leader).term());
    run.settle(Some(follower))?;
    run.scene(|| "More time passes.".into());
    expect_stability(run)?;
    let leader = run.settle(None)?;
    if run.raft(leader).term() != term {
        let how =
            format!("the return of {} ends term {term}, whose leader works", run.id(follower));
        return Err(("Stability", how));
    }
    Ok(())
}

/// Lets time pass, and checks that a leader without a majority steps down.
fn expect_step_down(run: &mut Run<'_>, leader: At) -> Checked {
    (0..run.ticks(TIMEOUTS)).try_for_each(|_| run.tick())?;
    expect_no_leader_at(run, leader)
}

/// Fails if a leader that has had no majority for [`TIMEOUTS`] election timeouts still leads.
pub(crate) fn expect_no_leader_at(run: &Run<'_>, leader: At) -> Checked {
    if run.raft(leader).role() == Role::Leader {
        let id = run.id(leader);
        let how = format!("{id} still leads after {TIMEOUTS} election timeouts without a majority");
        return Err(("Check-Quorum", how));
    }
    Ok(())
}

pub(crate) fn leader_is_cut_off(run: &mut Run<'_>) -> Checked {
    let leader = run.settle(None)?;
    let id = run.id(leader);
    run.scene(|| format!("{id} is cut off, and time passes."));
    run.isolate(Some(leader));
    expect_step_down(run, leader)?;
    run.settle(Some(leader))?;
    run.settle(None).map(drop)
}

pub(crate) fn leader_barely_lacks_a_majority(run: &mut Run<'_>) -> Checked {
    let leader = run.settle(None)?;
    let count = run.model.positions().len().div_ceil(2);
    let lost = Vec::from_iter(run.connected().filter(|at| *at != leader).take(count));
    let names = Vec::from_iter(lost.iter().map(|at| run.id(*at).to_string()));
    run.scene(|| format!("The leader loses contact with {}, and time passes.", names.join(", ")));
    lost.iter().for_each(|at| run.model.isolate(&mut run.world, *at));
    expect_step_down(run, leader)?;
    run.settle(None).map(drop)
}

pub(crate) fn votes_are_split(run: &mut Run<'_>) -> Checked {
    run.scene(|| "n3 is cut off, and the election timeouts of n1 and n2 fire together.".into());
    run.isolate(Some(2));
    approach_timeout(run, 0)?;
    approach_timeout(run, 1)?;
    // A correct timer may also fire a few ticks late.
    run.exchange(&[(0, Input::Tick), (1, Input::Tick)].repeat(4))?;
    run.settle(Some(2)).map(drop)
}

pub(crate) fn voter_waits_for_the_winner(run: &mut Run<'_>) -> Checked {
    run.scene(|| "n2's election timeout is about to fire.".into());
    approach_timeout(run, 1)?;
    run.scene(|| "n1's election timeout fires. n2 is cut off as soon as it has voted.".into());
    approach_timeout(run, 0)?;
    run.model.apply(&mut run.world, Step::Timeout { at: 0, has_all_expired: false })?;
    while !run.world.in_flight.is_empty() && run.raft(1).term() == 0 {
        run.step(Step::Deliver)?;
    }
    run.isolate(Some(1));
    run.exchange(&[])?;
    run.scene(|| "Half an election timeout passes on n2.".into());
    let ticks = run.model.servers.launch.options.election_ticks.start / 2;
    (0..ticks).try_for_each(|_| run.exchange(&[(1, Input::Tick)]))?;
    if run.raft(1).role() != Role::Follower {
        let how = "n2 campaigns right after its vote, so the vote has not restarted its timer";
        return Err(("Stability", how.into()));
    }
    Ok(())
}

pub(crate) fn leader_hands_over(run: &mut Run<'_>) -> Checked {
    let old = run.settle(None)?;
    let id = run.id(old);
    run.input(old, Input::Transfer)?;
    if !run.connected().any(|at| at != old && run.raft(at).role() == Role::Leader) {
        return Err(("Leadership Transfer", format!("no server takes over from {id}")));
    }
    run.settle(None).map(drop)
}

pub(crate) fn follower_serves_a_read(run: &mut Run<'_>) -> Checked {
    let leader = run.settle(None)?;
    let (follower, term) = (usize::from(leader == 0), run.raft(leader).term());
    run.input(follower, Input::Read(run.world.safety.unused_read()))?;
    // After one more tick, the follower would give up and refuse the read.
    let ticks = run.model.servers.launch.options.election_ticks.start - 1;
    (0..ticks).try_for_each(|_| run.tick())?;
    run.world.safety.unanswered_read(term).map_or(Ok(()), |read| {
        let (leader, follower) = (run.id(leader), run.id(follower));
        let missing =
            format!("{leader} has not given {follower} the read index for read #{}", read.0);
        Err(("Liveness", format!("after an election timeout, {missing}")))
    })
}

pub(crate) fn next_leader_serves_a_learner(run: &mut Run<'_>) -> Checked {
    let leader = run.settle(None)?;
    let follower = 1 << usize::from(leader == 0);
    run.input(leader, Input::Change { add: 0, promote: 0, remove: follower })?;
    run.input(leader, Input::Change { add: follower, promote: 0, remove: 0 })?;
    let leader = run.settle(None)?;
    run.input(leader, Input::StepDown)?;
    run.settle(None).map(drop)
}
