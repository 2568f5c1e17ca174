//! Founding guard: when a node without data may found a cluster, and when it should join one.
//!
//! `raft/recovery/bootstrap.rs` asks the nodes in the flags, which must all be empty unless an
//! operator forces the start. This adds what Raft cannot see:
//!
//! - A cluster that has grown has members that the flags do not name. They poll this node, so it
//!   listens before it founds anything, and recovers if one calls.
//! - A named node may belong to a cluster that does not list this node, which should then join it.
//! - The process may have a reason of its own to wait, such as an archive that holds data.

use raftkv_raft::{Founding, Raft};

use super::LocalFacts;
use crate::state_machine::peers::Peers;
use crate::state_machine::peers::report::Report;
use crate::timeline::Heard;
use crate::timeline::startup::{LISTENING_MS, Outlook};

#[derive(Debug)]
pub(crate) struct FoundingGuard {
    listening_ticks: u64,
    is_held: bool,
    /// Whether an operator has allowed a majority of the founders to go on without the others.
    is_forced: bool,
}

impl FoundingGuard {
    pub(super) fn new(raft: &mut Raft) -> Self {
        // A sole founder has listened before it opened its log.
        let listening_ms = if raft.configuration().voters.len() > 1 { LISTENING_MS } else { 0 };
        raft.set_founding(Founding { needs_all: true, is_held: true });
        let listening_ticks = listening_ms * 1_000 / raft.options().tick_us;
        Self { listening_ticks, is_held: false, is_forced: false }
    }

    pub(super) fn set_local_facts(&mut self, facts: &LocalFacts) {
        (self.is_held, self.is_forced) = (facts.founding_hold.is_some(), facts.is_forced);
    }

    pub(super) fn tick(&mut self, raft: &mut Raft, peers: &Peers, heard: &Heard) {
        if raft.is_blank() && heard.hold().is_some() {
            self.is_held = true;
        }
        self.listening_ticks = self.listening_ticks.saturating_sub(1);
        let has_host = raft.is_blank() && peers.reports().any(|report| is_host(report, raft));
        let is_held = self.is_held || self.listening_ticks > 0 || has_host;
        raft.set_founding(Founding { needs_all: !self.is_forced, is_held });
    }

    /// Returns `None` once the node has a log.
    pub(super) fn outlook(&self, raft: &Raft, peers: &Peers, heard: &Heard) -> Option<Outlook> {
        if raft.last().index > 0 {
            return None;
        }
        let members = raft.configuration().members();
        let others = || members.iter().copied().filter(|id| *id != raft.id());
        let reports =
            |id, holds: &dyn Fn(&Report) -> bool| peers.current_report(id).is_some_and(holds);
        let is_empty =
            |it: &Report| it.last.index == 0 && !it.is_recovering && it.members == members;
        let is_left_out = |id| self.is_forced && peers.current_report(id).is_none();
        Some(Outlook {
            is_blank: raft.is_blank(),
            hold: heard.hold().filter(|_| raft.is_blank()),
            is_first_founder: raft.is_blank()
                && self.listening_ticks == 0
                && others().all(|id| is_left_out(id) || id > raft.id() && reports(id, &is_empty)),
            hosts: others().filter(|id| reports(*id, &|it| is_host(it, raft))).collect(),
            silent: others()
                .filter(|id| !peers.get(*id).is_some_and(|it| it.is_reachable()))
                .collect(),
        })
    }
}

fn is_host(report: &Report, raft: &Raft) -> bool {
    report.last.index > 0 && !report.members.contains(&raft.id())
}
