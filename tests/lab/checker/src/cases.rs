//! The clusters that the checker runs, and how it examines each of them.
//!
//! The cases are ordered so that simple mistakes get short schedules. They leave out leases and
//! lost disks, which no exercise asks for.

use std::fmt;

use raftkv_raft::{Options, Recovered};
use raftkv_test_raft::node::{Launch, Node};
use raftkv_test_raft::rules::Rules;
use raftkv_test_raft::safety::Safety;
use raftkv_test_raft::search::Kind::{
    self, Change, Delay, FollowerRead, Loss, Overlap, Read, Restart, Retry, SlowDisk, Snapshot,
    Tick, Transfer, Write,
};
use raftkv_test_raft::search::{RaftModel, TIMEOUT_TICKS, World};
use raftkv_types::Configuration;

use crate::run::{Checked, Run};
use crate::{guard, openings, scenarios};
use Method::{Recovery, Scenario, Search, Walks};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Progress,
    Safety,
}

#[derive(Clone, Copy)]
pub(crate) enum Method {
    /// One run with random election timeouts.
    Scenario(fn(&mut Run<'_>) -> Checked),
    /// As `Search`, and the cluster must make progress from every state once the faults end.
    Recovery(u8),
    /// Every run whose steps cost at most this bound.
    Search(u8),
    /// This many long random runs.
    Walks(usize),
}

pub(crate) struct Case {
    pub(crate) servers: usize,
    pub(crate) method: Method,
    /// The fixed steps with which every run of this case begins.
    opening: fn(&mut Run<'_>) -> Checked,
    /// The steps of a search or a walk, besides election timeouts and partitions.
    kinds: &'static [Kind],
    /// Whether an AppendEntries has room for only one entry.
    has_small_appends: bool,
}

const fn case(servers: usize, method: Method, kinds: &'static [Kind]) -> Case {
    Case { servers, method, opening: |_| Ok(()), kinds, has_small_appends: false }
}

/// Without follower reads, because a follower may drop them.
const RECOVERY_KINDS: &[Kind] = &[Write, Read, Retry, Restart, Snapshot, SlowDisk, Loss, Delay];
const COMMON_KINDS: &[Kind] =
    &[Write, Read, FollowerRead, Retry, Restart, Snapshot, SlowDisk, Loss, Delay];
const ALL_KINDS: &[Kind] = &[
    Write,
    Read,
    FollowerRead,
    Tick,
    Retry,
    Restart,
    Snapshot,
    Transfer,
    SlowDisk,
    Loss,
    Delay,
    Overlap,
];

pub(crate) const CASES: &[Case] = &[
    case(3, Scenario(scenarios::leader_stays), &[]),
    case(3, Scenario(scenarios::follower_is_cut_off), &[]),
    case(3, Scenario(scenarios::leader_is_cut_off), &[]),
    case(3, Scenario(scenarios::votes_are_split), &[]),
    case(3, Scenario(scenarios::voter_waits_for_the_winner), &[]),
    case(3, Scenario(scenarios::leader_hands_over), &[]),
    case(1, Scenario(scenarios::leader_stays), &[]),
    case(2, Scenario(scenarios::leader_stays), &[]),
    case(5, Scenario(scenarios::follower_is_cut_off), &[]),
    case(5, Scenario(scenarios::leader_is_cut_off), &[]),
    case(4, Scenario(scenarios::leader_barely_lacks_a_majority), &[]),
    case(5, Scenario(scenarios::leader_barely_lacks_a_majority), &[]),
    case(3, Scenario(scenarios::next_leader_serves_a_learner), &[]),
    case(3, Recovery(2), RECOVERY_KINDS),
    case(3, Recovery(1), RECOVERY_KINDS).after(openings::snapshot_is_needed),
    case(3, Recovery(2), RECOVERY_KINDS).after(openings::logs_conflict).with_small_appends(),
    case(3, Recovery(2), &[Write, Read, Snapshot, Loss]).after(openings::logs_conflict),
    case(3, Search(2), COMMON_KINDS).after(openings::requests_overlap),
    case(4, Search(2), &[Write, Read, Loss, Delay]),
    case(5, Search(2), &[Write, Read]),
    case(3, Search(3), COMMON_KINDS),
    case(3, Search(3), &[Write, Retry, Loss, Delay]).with_small_appends(),
    case(3, Search(3), &[Write, Retry, Loss]).after(openings::logs_conflict).with_small_appends(),
    case(3, Search(3), COMMON_KINDS).after(openings::snapshot_is_needed),
    case(3, Search(2), &[Change, Read, Loss]),
    case(3, Walks(200), &[Write, Retry, Restart, Loss, Delay]).with_small_appends(),
    case(3, Walks(200), &[Write, Retry, Restart, Snapshot, SlowDisk, Loss, Delay]),
    case(3, Walks(200), ALL_KINDS),
    case(5, Walks(100), ALL_KINDS),
];

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Progress { "progress" } else { "safety" })
    }
}

/// Returns the positions of a stage's cases in [`CASES`].
pub(crate) fn numbers(stage: Stage) -> Vec<usize> {
    let stage_of = |case: &Case| match case.method {
        Scenario(_) | Recovery(_) => Stage::Progress,
        Search(_) | Walks(_) => Stage::Safety,
    };
    (0..CASES.len()).filter(|number| stage_of(&CASES[*number]) == stage).collect()
}

impl Case {
    const fn after(self, opening: fn(&mut Run<'_>) -> Checked) -> Self {
        Self { opening, ..self }
    }

    const fn with_small_appends(self) -> Self {
        Self { has_small_appends: true, ..self }
    }

    /// Starts the servers, and plays the opening.
    pub(crate) fn begin(&self, run: &mut Run<'_>) -> Checked {
        run.start_servers()?;
        (self.opening)(run)
    }

    /// Returns the model, and a cluster whose servers have not started yet.
    pub(crate) fn model(&self) -> (RaftModel, World) {
        let ids = (1..=self.servers).map(|number| raftkv_test_raft::id(&format!("n{number}")));
        let founders = Configuration::bootstrap(ids.clone());
        let mut nodes = Vec::from_iter(ids.map(|id| Node::new(id, Recovered::default(), 0)));
        nodes.iter_mut().for_each(|node| node.rules = Some(Rules::new(founders.clone())));
        let mut safety = Safety::default();
        safety.check_rules();
        let options = self.options();
        let launch =
            Launch { options, founders, seed: 1, detects_disk_loss: false, has_stored_log: false };
        let (mut model, world) = RaftModel::new(self.kinds, launch, &nodes, safety);
        model.servers.guard = guard::run;
        (model, world)
    }

    fn options(&self) -> Options {
        // A snapshot removes all entries that it covers, so that a lagging follower needs it.
        let mut options = Options { trailing_bytes: 0, catch_up_bytes: 0, ..Options::default() };
        (options.election_ticks, options.heartbeat_ticks) = match self.method {
            Scenario(_) => (10..20, 3),
            _ => (TIMEOUT_TICKS..TIMEOUT_TICKS + 1, 1),
        };
        if self.has_small_appends {
            options.append_bytes_max = 1;
        }
        options
    }
}
