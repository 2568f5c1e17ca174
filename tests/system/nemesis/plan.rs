//! Fault schedule, derived from the seed in advance.
//!
//! Targets come from the seed too, but "the leader" is resolved when the fault starts. So a seed
//! reproduces the schedule, not the exact run.

use std::time::Duration;

use raftkv_test_support::random::Random;

/// One kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// One node is cut off from all others, but clients still reach it.
    IsolateNode,
    IsolateLeader,
    /// The leader is cut off from all other nodes and from the clients.
    IsolateLeaderFromAll,
    /// The nodes are split into two halves that cannot reach each other.
    Split,
    /// All traffic from other nodes to the leader is dropped.
    DeafLeader,
    /// All traffic from the leader to other nodes is dropped.
    MuteLeader,
    /// The traffic from one node to another is dropped, in that direction only.
    OneWay,
    /// Two nodes cannot reach each other.
    PairCut,
    /// The nodes form a chain in random order, and each reaches only its neighbours.
    Chain,
    /// Clients do not reach the leader.
    ClientsCutOff,
    /// 30% of the packets between nodes are lost.
    Loss,
    /// 30% of the packets between clients and nodes are lost.
    ClientLoss,
    /// All traffic between nodes is delayed.
    SlowNetwork,
    /// The traffic from one node to the others is delayed.
    SlowNode,
    /// Connections between nodes are reset.
    Reset,
    /// Connections of clients are reset.
    ClientReset,
    /// One node is cut off and reconnected four times within a second.
    Flapping,
    KillLeader,
    KillNode,
    KillMajority,
    KillAll,
    /// A node is killed, and restarts with its usual flags on an empty directory.
    WipeNode,
    WipeLeader,
    /// SIGTERM: a clean stop.
    StopLeader,
    /// A node is killed and restarted four times in quick succession.
    RestartLoop,
    /// The leader is paused for less time than an election takes.
    PauseShort,
    /// The leader is paused for longer than an election takes.
    PauseLeader,
    PauseNode,
    PauseMajority,
    ClockAhead,
    ClockBehind,
    /// Every node's clock gets a different offset.
    ClocksApart,
    SlowDiskOfLeader,
    SlowDisk,
    SlowDisks,
    /// The leader's syncs hang until the fault ends.
    HungDiskOfLeader,
}

/// The mechanism of a fault. Two simultaneous faults never belong to the same family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    Network,
    Process,
    Shim,
}

impl Fault {
    pub(crate) const ALL: [Self; 36] = [
        Self::IsolateNode,
        Self::IsolateLeader,
        Self::IsolateLeaderFromAll,
        Self::Split,
        Self::DeafLeader,
        Self::MuteLeader,
        Self::OneWay,
        Self::PairCut,
        Self::Chain,
        Self::ClientsCutOff,
        Self::Loss,
        Self::ClientLoss,
        Self::SlowNetwork,
        Self::SlowNode,
        Self::Reset,
        Self::ClientReset,
        Self::Flapping,
        Self::KillLeader,
        Self::KillNode,
        Self::KillMajority,
        Self::KillAll,
        Self::WipeNode,
        Self::WipeLeader,
        Self::StopLeader,
        Self::RestartLoop,
        Self::PauseShort,
        Self::PauseLeader,
        Self::PauseNode,
        Self::PauseMajority,
        Self::ClockAhead,
        Self::ClockBehind,
        Self::ClocksApart,
        Self::SlowDiskOfLeader,
        Self::SlowDisk,
        Self::SlowDisks,
        Self::HungDiskOfLeader,
    ];

    /// Returns its name on the command line.
    pub(crate) fn name(self) -> String {
        let mut name = String::new();
        for letter in format!("{self:?}").chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    }

    pub(crate) fn family(self) -> Family {
        match self {
            fault if fault < Self::KillLeader => Family::Network,
            fault if fault < Self::ClockAhead => Family::Process,
            _ => Family::Shim,
        }
    }

    /// Returns whether the fault makes the leader unavailable to the other nodes.
    fn is_of_leader(self) -> bool {
        matches!(
            self,
            Self::IsolateLeader
                | Self::IsolateLeaderFromAll
                | Self::DeafLeader
                | Self::MuteLeader
                | Self::KillLeader
                | Self::PauseLeader
                | Self::HungDiskOfLeader
        )
    }

    /// Returns whether the fault stops the processes of a majority.
    pub(crate) fn is_of_majority(self) -> bool {
        matches!(self, Self::KillMajority | Self::KillAll | Self::PauseMajority)
    }

    /// Returns the range of its duration, in milliseconds.
    fn lasts(self) -> std::ops::Range<u64> {
        match self {
            Self::PauseShort => 50..300,
            Self::Reset | Self::ClientReset => 50..600,
            Self::KillAll | Self::RestartLoop | Self::Flapping => 100..500,
            Self::PauseLeader => 1200..3000,
            Self::HungDiskOfLeader => 3500..4500,
            _ => 600..2600,
        }
    }
}

/// One step of the schedule: faults are injected, and then healed.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    /// One fault, or two at once.
    pub(crate) faults: Vec<Fault>,
    /// A seed for each fault's random choices, such as its victims.
    pub(crate) draws: Vec<u64>,
    pub(crate) lasts: Duration,
    /// The time without faults that follows the step.
    pub(crate) calm: Duration,
}

/// Draws the steps of one round, of about this length.
pub(crate) fn draw(seed: u64, round: u64, length: Duration, of: &[Fault]) -> Vec<Step> {
    let mut random = Random::for_part(seed, &format!("round {round}"));
    let mut steps = Vec::new();
    let mut total = Duration::ZERO;
    while total < length {
        // Draw half of the steps from the faults that strike the leader, which are the most likely
        // to expose bugs.
        let targeted: Vec<Fault> =
            of.iter().copied().filter(|fault| fault.is_of_leader()).collect();
        let of = if targeted.is_empty() || random.one_in(2) { of } else { &targeted };
        let first = random.pick(of);
        let mut faults = vec![first];
        let second = random.pick(of);
        if random.one_in(3) && first.family() != second.family() {
            faults.push(second);
        }
        let lasts = faults.iter().map(|fault| random.within(&fault.lasts())).max().unwrap_or(0);
        let step = Step {
            draws: faults.iter().map(|_| random.next()).collect(),
            faults,
            lasts: Duration::from_millis(lasts),
            calm: Duration::from_millis(random.within(&(100..1500))),
        };
        total += step.lasts + step.calm;
        steps.push(step);
    }
    steps
}
