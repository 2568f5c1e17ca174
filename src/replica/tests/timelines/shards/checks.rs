//! The properties of the shards' claims and maps.

use std::cmp::Reverse;

use raftkv_replica::timeline::map::Claimant;
use raftkv_replica::timeline::shards::Takeover;
use raftkv_storage::types::ClusterId;

use super::{Group, Origin, World, time_of};
use crate::require;
use crate::world::Checked;

impl World {
    /// Returns whether `owner` is in a copy that began before the request for `group`.
    pub(super) fn is_in_earlier_copy(&self, owner: ClusterId, group: &Group) -> bool {
        let cluster = group.info.cluster.unwrap();
        (self.founded_ms(cluster) + 1..self.claims[&cluster].0).contains(&self.founded_ms(owner))
    }

    /// Returns the group on the other machine of a shard, if the group on machine `at` reaches it.
    fn twin(&self, at: usize) -> Option<&Group> {
        self.reached(at, (at + self.shards()) % self.machines.len())
    }

    /// The exception to property 2: a group may pause for a running owner in an earlier copy, but
    /// not if all other shards agree with it.
    pub(super) fn may_pause(&self, at: usize) -> bool {
        let group = self.machines[at].as_ref().unwrap();
        let reported = group.answers.values().flatten().filter(|it| it.owner_has_leader);
        let reached = self.twin(at).and_then(|it| it.info.claim());
        let mut running = reported.filter_map(|it| it.owner).chain(reached);
        self.other_shards(at).any(|it| group.map[it].is_none() || group.contender(it).is_some())
            && running.any(|it| self.is_in_earlier_copy(it.owner.unwrap(), group))
    }

    /// Checks that a group may log a claim, and returns the owner that it replaces.
    pub(super) fn check_claim(&self, at: usize) -> Checked<Option<ClusterId>> {
        let (group, own) = (self.machines[at].as_ref().unwrap(), at % self.shards());
        let cluster = group.info.cluster.unwrap();
        let named =
            Vec::from_iter(group.answers.values().flatten().filter_map(|it| it.owner?.owner));
        // A claim may outrank several owners. The request must concern the oldest succession.
        let known = named.iter().copied().chain(group.named(own)).filter(|id| *id != cluster);
        let rank = |id: &ClusterId| (Reverse(self.founded_ms(*id)), self.claims[id]);
        let Some(taken) = known.max_by_key(rank) else {
            require!(!group.has_met_copy, "request", "machine {at} claims while its peer is down");
            return Ok(None);
        };
        let is_requested = match group.origin {
            Origin::RestoredWithFence => self.founder(taken) == group.first() && taken < cluster,
            _ => group.takeover == Takeover::Group(taken),
        };
        require!(is_requested, "request", "machine {at} replaces {taken:?}");
        let is_accepted = named.iter().any(|id| self.founder(*id) == self.founder(taken));
        require!(
            is_accepted || named.is_empty(),
            "one cluster",
            "machine {at} claims beside {named:?}"
        );
        for (known, to, _) in group.map.iter().flatten().filter(|it| it.1 % self.shards() != own) {
            let peer = self.reached(at, *to).filter(|it| it.info.cluster == known.record.owner);
            let runs = peer.and_then(|it| it.map[own]).is_some_and(|(it, machine, _)| {
                it.has_leader
                    && self
                        .reached(*to, machine)
                        .is_some_and(|old| old.info.cluster == it.record.owner)
                    && group.takeover == Takeover::Group(it.record.owner.unwrap())
            });
            require!(!runs, "request", "machine {at} replaces a running owner");
        }
        Ok(Some(taken))
    }

    /// Returns whether the owner of `new` has replaced that of `old`, and not merely a copy of it.
    fn succeeds(&self, new: &Claimant, old: &Claimant) -> bool {
        let founder = |it: &Claimant| self.founder(it.record.owner.unwrap());
        founder(new) == founder(old) && new.record.epoch > old.record.epoch
    }

    pub(super) fn check(&self) -> Checked {
        let shards = self.shards();
        for group in self.machines.iter().flatten().filter(|it| it.origin == Origin::Trial) {
            let is_apart = (0..shards).filter_map(|it| group.named(it)).all(|id| self.is_later(id));
            require!(self.is_linked || is_apart, "redirects", "a trial names a live group");
        }
        for at in 0..2 * shards {
            let Some(group) = self.reached(at, at).filter(|group| group.serves) else { continue };
            if let Some(old) = self.twin(at).filter(|old| old.serves) {
                let is_replaced = group.could_know & old.bit() != 0
                    && self.succeeds(&group.claim().unwrap(), &old.claim().unwrap());
                require!(!is_replaced, "one cluster", "machine {at} lets a former owner serve");
                let is_named = (0..shards).any(|it| group.contender(it) == old.info.cluster);
                require!(!is_named, "one cluster", "machine {at} serves beside a peer's owner");
            }
            self.other_shards(at).try_for_each(|other| self.check_map(at, group, other))?;
        }
        Ok(())
    }

    /// Checks the entry for the shard `other` in the map of a serving group.
    fn check_map(&self, at: usize, group: &Group, other: usize) -> Checked {
        let (own, cluster) = (at % self.shards(), group.info.cluster.unwrap());
        let Some((known, machine, is_named)) = group.map[other] else { return Ok(()) };
        let is_copy = self.is_later(self.founder(known.record.owner.unwrap()));
        require!(self.is_later(cluster) || !is_copy, "redirects", "machine {at} names a copy");
        let Some(peer) = self.reached(at, machine) else { return Ok(()) };
        let is_owner = peer.info.cluster == known.record.owner;
        let has_successor =
            peer.map[other].is_some_and(|it| it.0.record.epoch > known.record.epoch);
        require!(!is_owner || !has_successor, "redirects", "machine {at} names a former owner");
        if !peer.serves {
            return Ok(());
        }
        require!(is_owner || !is_named, "redirects", "machine {at} names a stranger");
        let Some(other) = peer.named(own).filter(|id| is_owner && *id != cluster) else {
            return Ok(());
        };
        // A new peer's own flags may have led it to a copy of this group. But a group that has
        // joined a third shard's first group takes no older copy for a peer.
        let third = self.other_shards(at).find(|it| *it != machine % self.shards());
        let has_joined = third.and_then(|it| self.machines[it].as_ref()).is_some_and(|it| {
            it.info.cluster == Some(it.first()) && it.named(own) == Some(cluster)
        });
        let is_older_copy = is_copy
            && self.claims[&other].1.max(known.record.claimed_ms) < time_of(cluster.0 as usize + 1);
        let is_agreed =
            self.founded_ms(other) > self.founded_ms(cluster) && !(has_joined && is_older_copy);
        require!(is_agreed, "one cluster", "machine {machine} rejects machine {at}");
        Ok(())
    }
}
