//! The clusters that the checker runs, and how it examines each of them.
//!
//! The cases are ordered so that simple mistakes get short schedules. They leave out leases, lost
//! disks and membership changes, which no exercise asks for.

use raftkv_raft::{Options, Recovered};
use raftkv_test_raft::node::{Launch, Node};
use raftkv_test_raft::rules::Rules;
use raftkv_test_raft::safety::Safety;
use raftkv_test_raft::search::Kind::{
    self, Delay, FollowerRead, Loss, Overlap, Read, Restart, Retry, SlowDisk, Snapshot, Tick,
    Transfer, Write,
};
use raftkv_test_raft::search::{RaftModel, TIMEOUT_TICKS, World};
use raftkv_types::Configuration;

use crate::run::{Checked, Run};
use crate::{guard, scenarios};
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
    /// The steps of a search or a walk, besides election timeouts and partitions.
    kinds: &'static [Kind],
    /// Whether an AppendEntries has room for only one entry.
    has_small_appends: bool,
}

const fn case(servers: usize, method: Method, kinds: &'static [Kind]) -> Case {
    Case { servers, method, kinds, has_small_appends: false }
}

const fn with_small_appends(case: Case) -> Case {
    Case { has_small_appends: true, ..case }
}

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
    case(3, Recovery(2), &[Write, Read, Restart, Snapshot, SlowDisk, Loss, Delay]),
    with_small_appends(case(3, Recovery(3), &[Write, Read, Snapshot, Loss])),
    case(3, Search(3), &[Write, Read, FollowerRead, Restart, Snapshot, SlowDisk, Loss, Delay]),
    case(4, Search(2), &[Write, Read, Loss, Delay]),
    case(5, Search(2), &[Write, Read]),
    with_small_appends(case(3, Search(4), &[Write, Retry, Loss])),
    case(3, Search(4), &[Restart, Loss, Delay]),
    case(3, Search(4), &[Write, Read, Delay]),
    case(3, Search(4), &[Write, Retry, Snapshot, Delay]),
    case(3, Search(4), &[Write, Restart, SlowDisk]),
    with_small_appends(case(3, Walks(300), &[Write, Retry, Restart, Loss, Delay])),
    case(3, Walks(300), &[Write, Retry, Restart, Snapshot, SlowDisk, Loss, Delay]),
    case(3, Walks(300), ALL_KINDS),
    case(5, Walks(100), ALL_KINDS),
];

impl Stage {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Progress => "progress",
            Self::Safety => "safety",
        }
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
    /// Returns the model, and a cluster whose servers have not started yet.
    pub(crate) fn model(&self) -> (RaftModel, World) {
        let ids = (1..=self.servers).map(|number| raftkv_test_raft::id(&format!("n{number}")));
        let founders = Configuration::bootstrap(ids.clone());
        let mut nodes = Vec::from_iter(ids.map(|id| Node::new(id, Recovered::default(), 0)));
        let mut safety = Safety::default();
        // A sole voter may safely lead before its own vote is durable, which the rules forbid.
        if self.servers > 1 {
            safety.check_rules();
            nodes.iter_mut().for_each(|node| node.rules = Some(Rules::new(founders.clone())));
        }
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
