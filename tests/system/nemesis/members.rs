//! Membership changes during faults: joins, promotions, removals and leadership transfers.
//!
//! The cluster has a fixed set of slots, each with its own address and links. A joining node takes
//! a free slot under a new id (`B`, then `B7`), so new nodes appear at the addresses of removed
//! ones. Requests are retried in the background, and must all succeed once the faults are healed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use raftkv_storage::members::ClusterStatus;
use raftkv_test_support::process::client::Http;
use raftkv_test_support::process::{Cluster, Node};
use raftkv_test_support::random::Random;
use serde_json::json;

use super::places::Places;

/// The number of slots beyond those of the founders.
pub(crate) const SPARE_SLOTS: usize = 2;
/// With fewer voters, the cluster would not survive a wiped disk.
const VOTERS_MIN: usize = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// An operator's action on one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
    Join,
    JoinAsLearner,
    Promote,
    Remove,
    TransferLeader,
    RestartRemoved,
}

/// A request that a thread repeats until it succeeds or this value is dropped.
struct Request {
    action: Action,
    slot: usize,
    thread: JoinHandle<()>,
    _cancel: mpsc::Sender<()>,
}

impl Request {
    fn start(action: Action, path: &'static str, slot: usize, id: &str, places: Places) -> Self {
        let body = json!({"id": id}).to_string();
        let (cancel, cancelled) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            for via in places.members().into_iter().cycle().skip(slot) {
                let response = Http::connect_within(places.http[via], REQUEST_TIMEOUT)
                    .and_then(|mut http| http.call("POST", path, &[], body.as_bytes()));
                if matches!(response, Ok((200, _)))
                    || cancelled.recv_timeout(RETRY_DELAY) != Err(RecvTimeoutError::Timeout)
                {
                    return;
                }
            }
        });
        Self { action, slot, thread, _cancel: cancel }
    }
}

/// The members that the cluster should have, and the changes in progress.
pub(crate) struct Members {
    places: Places,
    /// The flags that all nodes have.
    flags: Vec<&'static str>,
    /// Slots of members that must not vote.
    read_replicas: BTreeSet<usize>,
    request: Option<Request>,
    /// The number of actions begun. All are complete when [`Members::check_settled`] passes.
    pub(crate) counts: BTreeMap<Action, u64>,
}

impl Members {
    pub(crate) fn new(places: Places, flags: Vec<&'static str>) -> Self {
        Self { places, flags, read_replicas: [].into(), request: None, counts: [].into() }
    }

    /// Returns the slots of the members, including those that are joining or being removed.
    pub(crate) fn slots(&self) -> Vec<usize> {
        self.places.members()
    }

    /// Returns whether the removal of the node in a slot has been requested.
    pub(crate) fn may_exit(&self, slot: usize) -> bool {
        let pending = self.request.as_ref().map(|request| (request.action, request.slot));
        pending == Some((Action::Remove, slot)) || !self.slots().contains(&slot)
    }

    /// Records the result of the pending request, if it has succeeded.
    pub(crate) fn poll(&mut self) {
        if let Some(request) = self.request.take_if(|request| request.thread.is_finished())
            && request.action == Action::Remove
        {
            self.places.remove_member(request.slot);
            self.read_replicas.remove(&request.slot);
        }
    }

    /// Picks one of the actions that are possible, and a slot for it.
    pub(crate) fn choose(
        &self,
        cluster: &Cluster,
        status: &ClusterStatus,
        random: &mut Random,
    ) -> Option<(Action, usize)> {
        let row = |slot: usize| status.members.iter().find(|row| row.id == cluster.nodes[slot].id);
        let slots = self.slots();
        let voters = slots.iter().filter_map(|slot| row(*slot)).filter(|row| row.voter).count();
        let is_possible = |action, slot| {
            let is_free = !slots.contains(&slot);
            let row = row(slot).filter(|_| !is_free && self.request.is_none());
            match action {
                Action::Join | Action::JoinAsLearner => is_free,
                Action::RestartRemoved => is_free && cluster.nodes[slot].data_dir.exists(),
                Action::Promote => row.is_some_and(|row| !row.voter),
                Action::Remove => row.is_some_and(|row| !row.voter || voters > VOTERS_MIN),
                Action::TransferLeader => row.is_some_and(|row| row.role == "follower"),
            }
        };
        // The first action adds a node, so that even a short run changes the members.
        let weights = [
            (Action::Join, 2),
            (Action::JoinAsLearner, 1),
            (Action::Promote, 5),
            (Action::Remove, 3),
            (Action::TransferLeader, usize::from(!self.counts.is_empty())),
            (Action::RestartRemoved, 2),
        ];
        let mut choices = Vec::new();
        for (action, weight) in weights {
            let targets: Vec<_> =
                (0..cluster.nodes.len()).filter(|slot| is_possible(action, *slot)).collect();
            if !targets.is_empty() {
                choices.extend(std::iter::repeat_n((action, random.pick(&targets)), weight));
            }
        }
        (!choices.is_empty()).then(|| random.pick(&choices))
    }

    /// Begins an action, without waiting for it.
    pub(crate) fn begin(&mut self, action: Action, slot: usize, node: &mut Node) {
        *self.counts.entry(action).or_default() += 1;
        let path = match action {
            Action::Join | Action::JoinAsLearner => return self.join(action, slot, node),
            Action::RestartRemoved => return node.restart(),
            Action::Promote => {
                self.read_replicas.remove(&slot);
                "/cluster/promote"
            }
            Action::Remove => "/cluster/remove",
            Action::TransferLeader => "/cluster/transfer-leader",
        };
        self.request = Some(Request::start(action, path, slot, &node.id, self.places.clone()));
    }

    fn join(&mut self, action: Action, slot: usize, node: &mut Node) {
        node.wipe();
        node.id = format!("{}{}", &node.id[..1], self.counts.values().sum::<u64>());
        node.set_flags(&self.flags);
        let own = self.places.http[slot];
        let others = self.places.http.iter().filter(|address| **address != own);
        let urls: Vec<_> = others.map(|address| format!("http://{address}")).collect();
        node.add_flag(&format!("--join={}", urls.join(",")));
        node.add_flag(&format!("--advertise-host={}", own.ip()));
        if action == Action::JoinAsLearner {
            node.add_flag("--learner");
            self.read_replicas.insert(slot);
        }
        node.start();
        self.places.add_member(slot);
    }

    /// Checks that no change is pending, and that the members and their roles are as requested.
    /// Also checks their addresses: traffic to any other address would escape network faults.
    pub(crate) fn check_settled(
        &self,
        cluster: &Cluster,
        status: &ClusterStatus,
    ) -> Result<(), String> {
        if let Some(Request { action, slot, .. }) = &self.request {
            return Err(format!("{action:?} {} is pending: {status:?}", cluster.nodes[*slot].id));
        }
        let expect = |slot: usize| {
            let is_voter = !self.read_replicas.contains(&slot);
            (&cluster.nodes[slot].id, is_voter, self.places.grpc[slot].to_string())
        };
        let expected: BTreeSet<_> = self.slots().into_iter().map(expect).collect();
        let rows = status.members.iter();
        let found = rows.map(|row| (&row.id, row.voter, row.addresses.grpc.clone())).collect();
        if status.change_in_progress || expected != found {
            return Err(format!("expected {expected:?}, found {status:?}"));
        }
        Ok(())
    }
}
