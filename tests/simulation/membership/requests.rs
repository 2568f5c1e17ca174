//! Membership requests, and the checks that tie them to the log: every change was requested, a
//! refused request has changed nothing, and a successful one is committed.

use raftkv_raft::Write;
use raftkv_replica::Outcome;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::members::MemberRequest;
use raftkv_storage::outcome::Error;
use raftkv_storage::types::{Configuration, NodeId, Payload};
use raftkv_test_replicas::Shorthands;

use crate::check::members::{is_member, is_quorum};
use crate::check::violation;
use crate::plan::{Fault, MS};
use crate::world::{ServerEvent, World};

/// A membership request without an outcome yet.
#[derive(Debug)]
pub(crate) struct PendingChange {
    pub(super) request: MemberRequest,
    /// The fault to count if the request succeeds.
    action: Fault,
    sent_at: u64,
    /// Whether a configuration was appended for it.
    is_appended: bool,
}

fn joiner(request: &MemberRequest) -> Option<NodeId> {
    if let MemberRequest::Join { id, .. } = request { Some(*id) } else { None }
}

/// Compares two requests, ignoring the addresses of a join.
fn is_same(a: &MemberRequest, b: &MemberRequest) -> bool {
    a == b || joiner(a).is_some_and(|id| joiner(b) == Some(id))
}

impl World {
    pub(super) fn send_change(&mut self, to: usize, request: MemberRequest, action: Fault) {
        let change = PendingChange { request, action, sent_at: self.now, is_appended: false };
        self.notify(to, MS, ServerEvent::ChangeMembers(Box::new(change)));
    }

    pub(crate) fn submit_change(&mut self, at: usize, change: PendingChange) {
        let is_awaited = joiner(&change.request).is_some_and(|id| {
            let server = &self.servers[self.position(id)];
            server.node.must_join && !server.is_lost()
        });
        let Some(process) = &mut self.servers[at].process else { return };
        // With two equal requests on one server, an entry could belong to either.
        let is_repeat = process.changes.values().any(|old| is_same(&old.request, &change.request));
        if is_repeat || !(self.chaos || is_awaited) {
            return;
        }
        let text = || format!("{} is asked for {:?}", self.names[at], change.request);
        self.trace.note(self.now, &[13, at as u64], text);
        let id = process.next_request();
        process.replica.change_members(id, change.request.clone());
        process.changes.insert(id, change);
    }

    /// Checks the configurations and rosters of a turn's write, before its messages are sent.
    pub(crate) fn check_members(&mut self, at: usize, write: &Write) {
        let name = self.names[at];
        for entry in &write.entries {
            self.check_upgrade(name, entry);
            if let Some(old) = self.checks.members.record(name, entry, &self.checks.logs)
                && let Payload::Configuration(new) = &entry.payload
            {
                let text = || format!("{name} appends {} {new:?}", entry.id);
                self.trace.note(self.now, &[14, entry.id.index], text);
                self.check_requested(at, &old, new);
                self.aim_fault(at);
            }
        }
        if let Some(replica) = self.servers[at].replica() {
            self.checks.members.check_in_force(replica, &self.checks.logs);
        }
        if self.plan.changes_members {
            self.check_lease_quorum(at);
        }
    }

    /// Finds the pending request for each difference between two configurations.
    fn check_requested(&mut self, at: usize, old: &Configuration, new: &Configuration) {
        let name = self.names[at];
        if self.plan.has_sites() && new.voters != old.voters {
            return self.check_switch_requested(at, old, new);
        }
        let is_spare = |id: &NodeId| self.servers[self.position(*id)].settings.replace_after_ms > 0;
        if old.voters.len() == new.voters.len() && new.voters.difference(&old.voters).any(is_spare)
        {
            // A spare replaces a voter without a request.
            return;
        }
        for id in &old.members() | &new.members() {
            let server = self.position(id);
            let roles = [old, new].map(|of| (of.learners.contains(&id), of.voters.contains(&id)));
            let request = match roles {
                [before, after] if before == after => continue,
                [(false, false), (true, false)] => self.join_request(server),
                [(true, _), (_, true)] if !self.servers[server].node.stays_learner => continue,
                [(true, _), (_, true)] => MemberRequest::Promote(id),
                [_, (false, false)] => MemberRequest::Remove(id),
                _ => violation!("member requests", "{name} changes {id} from {old:?} to {new:?}"),
            };
            let mut pending = self.servers[at].process.as_mut().unwrap().changes.values_mut();
            let Some(change) = pending.find(|change| is_same(&change.request, &request)) else {
                violation!("member requests", "{name} performs {request:?} without a request");
            };
            change.is_appended = true;
            let sent_at = change.sent_at;
            let was_running = |id| self.servers[self.position(id)].has_run_since(sent_at);
            if new.voters != old.voters && !is_quorum(new, was_running) {
                violation!("quorum guard", "{name} accepts {request:?} without a live quorum");
            }
        }
        if old.voters.len() > 1 && new.voters.len() == 1 {
            self.count_fault(Fault::ShrinkToOne);
        }
    }

    /// Checks that a standby gains votes only by a requested switch, which keeps all members.
    fn check_switch_requested(&mut self, at: usize, old: &Configuration, new: &Configuration) {
        let site = self.plan.site(self.position(*new.voters.first().unwrap()));
        let is_switch = self.is_site(&new.voters, site) && new.learners == old.voters;
        let mut pending = self.servers[at].process.as_mut().unwrap().changes.values_mut();
        match pending.find(|change| change.request == MemberRequest::SwitchSite(site)) {
            Some(change) if is_switch => change.is_appended = true,
            _ => violation!("standby", "{} appends {new:?} without a request", self.names[at]),
        }
    }

    /// Checks the outcome of a request, and acts on it as its sender would.
    pub(crate) fn finish_change(&mut self, at: usize, change: PendingChange, outcome: &Outcome) {
        let (name, PendingChange { request, action, is_appended, .. }) = (self.names[at], change);
        let text = || format!("{name} answers {request:?} with {outcome:?}");
        self.trace.note(self.now, &[15, at as u64], text);
        let joiner = joiner(&request).map(|id| self.position(id));
        let may_have_acted =
            matches!(outcome.as_deref(), Ok([Reply::Integer(1)]) | Err(Error::Unknown));
        if is_appended && !may_have_acted {
            violation!("member requests", "{}, but has appended it", text());
        }
        match (outcome.as_deref(), joiner) {
            (Ok([Reply::Integer(changed)]), _) => {
                if !self.is_done(at, &request) {
                    violation!("member requests", "{}, but it is not committed", text());
                }
                if let Some(joiner) = joiner {
                    self.servers[joiner].node.must_join = false;
                }
                if let MemberRequest::SwitchSite(site) = request {
                    self.switch.confirmed = Some(site);
                }
                if *changed == 1 || action == Fault::JoinAgain {
                    self.count_fault(action);
                }
            }
            (Ok([Reply::Error(reason)]), Some(joiner)) if !reason.starts_with(b"TRYAGAIN") => {
                self.join_refused(joiner);
            }
            (Err(Error::NotLeader { leader }), None) => {
                self.send_change(self.position(*leader), request, action);
            }
            (Ok([Reply::Error(_)]) | Err(_), _) => {}
            (Ok(_), _) => violation!("replies", "{}", text()),
        }
    }

    /// Returns whether a request has taken effect at a server's commit index.
    fn is_done(&self, at: usize, request: &MemberRequest) -> bool {
        let raft = self.servers[at].replica().unwrap().raft();
        let (configuration, roster) = self.checks.members.at(raft.committed(), &self.checks.logs);
        let leader = self.checks.elections.leader(raft.term());
        match *request {
            MemberRequest::Join { id, .. } => {
                is_member(configuration, id) && roster.members.contains_key(&id)
            }
            MemberRequest::Remove(id) => !is_member(configuration, id) && roster.is_removed(id),
            MemberRequest::Promote(id) => {
                configuration.voters.contains(&id) && configuration.outgoing.is_empty()
            }
            MemberRequest::SwitchSite(site) => {
                self.is_site(&configuration.voters, site) && configuration.outgoing.is_empty()
            }
            MemberRequest::TransferLeader(None) => leader.is_some_and(|id| id != raft.id()),
            MemberRequest::TransferLeader(target) => leader == target,
            _ => unreachable!("the operator sends no other request"),
        }
    }
}
