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
use raftkv_test_raft::search::openings::{
    FIGURE_8, LATER_TERM_CONFLICTS, LOGS_CONFLICT, LOGS_CONFLICT_AFTER_SNAPSHOT, N1, N2, Opening,
    SNAPSHOT_IS_NEEDED,
};
use raftkv_test_raft::search::{At, RaftModel, TIMEOUT_TICKS, World};
use raftkv_types::Configuration;

use crate::run::{Checked, Run};
use crate::{guard, load, requests, scenarios};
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
    opening: Opening,
    /// The leader after the opening, if all requests that it may send are to be tried.
    requester: Option<At>,
    /// The steps of a search or a walk, besides election timeouts and partitions.
    kinds: &'static [Kind],
    /// Whether an AppendEntries has room for only one entry.
    has_small_appends: bool,
}

const fn case(servers: usize, method: Method, kinds: &'static [Kind]) -> Case {
    Case { servers, method, opening: &[], requester: None, kinds, has_small_appends: false }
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
    case(3, Scenario(scenarios::follower_serves_a_read), &[]),
    case(3, Scenario(load::writes), &[]),
    case(3, Scenario(load::reads), &[]),
    case(3, Scenario(load::follower_catches_up), &[]),
    case(3, Scenario(load::follower_needs_a_snapshot), &[]),
    case(3, Scenario(load::leader_is_cut_off), &[]),
    case(5, Scenario(load::disks_lag), &[]),
    case(3, Recovery(2), RECOVERY_KINDS),
    case(3, Recovery(1), RECOVERY_KINDS).after(SNAPSHOT_IS_NEEDED),
    case(3, Recovery(2), RECOVERY_KINDS).after(LOGS_CONFLICT).with_small_appends(),
    case(3, Recovery(2), &[Write, Read, Snapshot, Loss]).after(LOGS_CONFLICT),
    case(3, Recovery(1), RECOVERY_KINDS).after(LATER_TERM_CONFLICTS),
    case(3, Recovery(1), RECOVERY_KINDS).after(FIGURE_8).with_small_appends(),
    case(3, Search(2), COMMON_KINDS).after(LOGS_CONFLICT_AFTER_SNAPSHOT).with_requests_of(N2),
    case(3, Search(2), COMMON_KINDS).after(LATER_TERM_CONFLICTS).with_requests_of(N1),
    case(3, Search(2), &[Write, Read, Retry, Loss, Delay]).after(FIGURE_8).with_small_appends(),
    case(4, Search(2), &[Write, Read, Loss, Delay]),
    case(5, Search(2), &[Write, Read]),
    case(3, Search(3), COMMON_KINDS),
    case(3, Search(3), &[Write, Retry, Loss, Delay]).with_small_appends(),
    case(3, Search(3), &[Write, Retry, Loss]).after(LOGS_CONFLICT).with_small_appends(),
    case(3, Search(3), COMMON_KINDS).after(SNAPSHOT_IS_NEEDED),
    case(3, Search(2), &[Change, Read, Loss]),
    case(3, Walks(200), &[Write, Retry, Restart, Loss, Delay]).with_small_appends(),
    case(3, Walks(200), &[Write, Retry, Restart, Snapshot, SlowDisk, Loss, Delay]),
    case(3, Walks(100), &[Change, Write, Read, Retry, Restart, Loss, Delay]),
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
    const fn after(self, opening: Opening) -> Self {
        Self { opening, ..self }
    }

    const fn with_requests_of(self, leader: At) -> Self {
        Self { requester: Some(leader), ..self }
    }

    const fn with_small_appends(self) -> Self {
        Self { has_small_appends: true, ..self }
    }

    /// Starts the servers, and plays the opening.
    pub(crate) fn begin(&self, run: &mut Run<'_>) -> Checked {
        run.start_servers()?;
        run.open(self.opening)?;
        self.requester.into_iter().for_each(|leader| requests::hold_all(run, leader));
        Ok(())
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
