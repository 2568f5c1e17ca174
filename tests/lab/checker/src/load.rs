//! Runs in which the clients never pause, so that code which waits for an idle moment starves.
//!
//! New requests arrive on every tick, and each message travels for one tick. The leader therefore
//! always has requests that are newer than the responses that it receives.

use raftkv_raft::ReadId;
use raftkv_test_raft::safety::Violation;
use raftkv_test_raft::search::{At, Input};

use crate::run::{Checked, Run, TIMEOUTS_MAX};
use crate::scenarios::{Roles, TIMEOUTS, expect_no_leader_at};

/// The requests that the leader gets on each tick.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Requests {
    Writes,
    Reads,
    Both,
}

struct Load {
    leader: At,
    requests: Requests,
    last_read: ReadId,
    /// The roles that the load must not change.
    roles: Roles,
}

impl Load {
    /// Lets the cluster elect a leader, which is then to get the requests.
    fn new(run: &mut Run<'_>, requests: Requests) -> Result<Self, Violation> {
        let leader = run.settle(None)?;
        Ok(Self { leader, requests, last_read: ReadId(0), roles: Roles::of(run) })
    }

    /// Passes one tick. A slow disk syncs the writes of the previous tick, after the new requests.
    fn tick(&mut self, run: &mut Run<'_>) -> Checked {
        let mut inputs = Vec::new();
        if self.requests != Requests::Reads {
            inputs.push((self.leader, Input::Propose));
        }
        if self.requests != Requests::Writes {
            self.last_read.0 += 1;
            inputs.push((self.leader, Input::Read(self.last_read)));
        }
        for at in run.model.positions() {
            let unsynced = &run.world.servers[at].node.disk.pending;
            inputs.extend(unsynced.iter().map(|_| (at, Input::SyncOldest)));
            inputs.push((at, Input::Tick));
        }
        let due = run.world.in_flight.len();
        run.model.pass(&mut run.world, &inputs)?;
        // The leader's next message would turn a pre-candidate into a follower again.
        self.roles.expect_unchanged(run)?;
        run.model.deliver(&mut run.world, due)
    }

    /// Keeps up the load for at least that many election timeouts, in a scene of its own.
    ///
    /// Each wait is only for the requests that have arrived before it. Code that serves requests
    /// more slowly than they arrive therefore passes too.
    fn serve(&mut self, run: &mut Run<'_>, timeouts: u32, circumstance: &str) -> Checked {
        let requests = match self.requests {
            Requests::Writes => "a write",
            Requests::Reads => "a read",
            Requests::Both => "a write and a read",
        };
        let id = run.id(self.leader);
        run.scene(|| {
            format!("{circumstance}{id} gets {requests} on every tick, and a message takes a tick.")
        });
        let mut ticks = 0;
        while ticks < run.ticks(timeouts) {
            self.tick(run)?;
            ticks += 1;
            let (index, read) = (run.raft(self.leader).last().index, self.last_read);
            let deadline = ticks + run.ticks(TIMEOUTS_MAX);
            while let Err(missing) = run.has_served(self.leader, index, read) {
                if ticks == deadline {
                    let wait = format!("after {TIMEOUTS_MAX} election timeouts of steady load");
                    return Err(("Liveness", format!("{wait}, {missing}")));
                }
                self.tick(run)?;
                ticks += 1;
            }
        }
        Ok(())
    }
}

pub(crate) fn writes(run: &mut Run<'_>) -> Checked {
    Load::new(run, Requests::Writes)?.serve(run, TIMEOUTS, "")
}

pub(crate) fn reads(run: &mut Run<'_>) -> Checked {
    Load::new(run, Requests::Reads)?.serve(run, TIMEOUTS, "")
}

pub(crate) fn disks_lag(run: &mut Run<'_>) -> Checked {
    let mut load = Load::new(run, Requests::Both)?;
    run.exchange(&Vec::from_iter(run.model.positions().map(|at| (at, Input::SlowDisk))))?;
    load.serve(run, TIMEOUTS, "Each sync takes a tick. ")
}

pub(crate) fn leader_is_cut_off(run: &mut Run<'_>) -> Checked {
    let mut load = Load::new(run, Requests::Both)?;
    load.serve(run, 1, "")?;
    let id = run.id(load.leader);
    run.scene(|| format!("{id} is cut off, and its clients keep sending writes and reads."));
    run.isolate(Some(load.leader));
    load.roles = Roles::default();
    for _ in 0..run.ticks(TIMEOUTS) {
        load.tick(run)?;
    }
    expect_no_leader_at(run, load.leader)?;
    run.settle(None).map(drop)
}

pub(crate) fn follower_catches_up(run: &mut Run<'_>) -> Checked {
    reconnect_follower(run, Requests::Both, &[])
}

pub(crate) fn follower_needs_a_snapshot(run: &mut Run<'_>) -> Checked {
    reconnect_follower(run, Requests::Writes, &[Input::Snapshot])
}

/// Cuts a follower off under load. The leader gets `inputs` just before the follower returns.
fn reconnect_follower(run: &mut Run<'_>, requests: Requests, inputs: &[Input]) -> Checked {
    let mut load = Load::new(run, requests)?;
    let follower = usize::from(load.leader == 0);
    let id = run.id(follower);
    run.isolate(Some(follower));
    load.roles = Roles::of(run);
    load.serve(run, 1, &format!("{id} is cut off. "))?;
    for &input in inputs {
        let sentence = run.describe_input(load.leader, input);
        run.scene(|| sentence);
        run.model.pass(&mut run.world, &[(load.leader, input)])?;
    }
    run.isolate(None);
    load.serve(run, 1, &format!("{id} is reconnected. "))
}
