//! The rule of `--replace` (rule 11): a restored or recovered node never takes over from a parent
//! that it can see serving. It is a candidate while it looks, and becomes replaced if it finds one.
//!
//! Each server may have restored the newest backup on its own disk, and those backups differ. The
//! nodes then wait for each other, compare their data, and those with older data start empty and
//! copy the newest.

use raftkv_storage::types::{ClusterId, Index, NodeId};
use raftkv_types::small_map::SmallMap;

use super::guard::{CONTACT_MS, Guard};
use super::peer::{Peer, State};
use super::record::View;

/// The word in the marker file `REPLACE` which says that the parent accepts only TLS.
pub const PARENT_USES_TLS: &str = "tls";

/// How the command has got the data of a new timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    /// The operator has named it, or it is a survivor's log. The node never gives it up.
    Chosen,
    /// It is the newest backup that the command has found, and that backup still exists.
    Found,
    /// As `Found`, but the operator has overridden the rule with `--fence-old-cluster`.
    FoundWithOverride,
}

impl Source {
    /// Returns the first word of the marker file `REPLACE`.
    pub fn marker(self) -> &'static str {
        match self {
            Self::Chosen => "chosen",
            Self::Found => "found",
            Self::FoundWithOverride => "override",
        }
    }

    /// Reads that file. A damaged one never lets the node give up its data, or ignore its parent.
    pub fn from_marker(text: &str) -> Self {
        let word = text.split_whitespace().next();
        let mut found = [Self::Found, Self::FoundWithOverride].into_iter();
        found.find(|it| Some(it.marker()) == word).unwrap_or(Self::Chosen)
    }
}

/// The node whose serving cluster has made this node stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoppedBy {
    pub node: NodeId,
    pub cluster: ClusterId,
    /// The wall-clock time in Unix milliseconds; zero until [`Guard::date_stop`] is called.
    pub at_ms: u64,
}

impl StoppedBy {
    pub fn new(node: NodeId, cluster: ClusterId, at_ms: u64) -> Self {
        Self { node, cluster, at_ms }
    }
}

/// It appears only in messages, so it does not distinguish the states of a search.
impl std::hash::Hash for StoppedBy {
    fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
}

/// The part of a takeover that begins anew with each start of the node.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Lookout {
    /// How long the node has polled its parent. It waits long enough for the parent to elect a
    /// leader, because machines that have lost power often start together.
    polled_ms: u64,
    /// The named peers with [found](Source::Found) data, each with the index at which that ends.
    found: SmallMap<NodeId, Index>,
    /// Whether the node has decided to delete its restored data, and to start empty.
    starts_empty: bool,
    /// The end of that data, if it differs from the peer's and is not known to be older.
    dropped_index: Option<Index>,
    /// Whether an operator has told the node not to wait for the backups of silent peers.
    is_forced: bool,
}

impl Guard {
    pub(super) fn pass_lookout_time(&mut self, elapsed_ms: u64) {
        self.lookout.polled_ms = CONTACT_MS.min(self.lookout.polled_ms + elapsed_ms);
    }

    /// Prolongs the wait while a node of a replaced cluster answers without a state. Its cluster
    /// may be serving, and would not stop for this one.
    pub(super) fn note_unknown_parent(&mut self, peer: &Peer) {
        let both = self.timeline.as_ref().zip(peer.cluster);
        if peer.is_unknown()
            && matches!(self.stored.takeover, Some(Source::Chosen | Source::Found))
            && both.is_some_and(|(ours, theirs)| ours.replaces.contains(&theirs))
        {
            self.lookout.polled_ms = 0;
        }
    }

    pub(crate) fn set_forced(&mut self, is_forced: bool) {
        self.lookout.is_forced = is_forced;
    }

    fn has_found_data(&self) -> bool {
        matches!(self.stored.takeover, Some(Source::Found | Source::FoundWithOverride))
    }

    /// Returns the end of the data that this node gives up, if the peer's data may be older.
    pub fn dropped_index(&self) -> Option<Index> {
        self.lookout.dropped_index
    }

    /// Returns whether this node polls its parent although it is a candidate.
    pub fn is_taking_over(&self) -> bool {
        self.stored.takeover.is_some()
    }

    /// Returns whether the node must restart without its restored data, to copy a peer's.
    pub fn starts_empty(&self) -> bool {
        self.lookout.starts_empty
    }

    /// Returns the index of the parent's log at which this node's found data ends.
    pub fn found_index(&self, view: &View<'_>) -> Option<Index> {
        let lineage = view.roster.lineage.filter(|_| self.has_found_data());
        lineage.map(|it| it.parent_index)
    }

    /// Takes a peer's [`Guard::found_index`]. Call it before that peer's answer is handled.
    pub fn note_found_index(&mut self, peer: NodeId, index: Option<Index>) {
        match index.filter(|_| self.start.named.contains(&peer)) {
            Some(index) => drop(self.lookout.found.insert(peer, index)),
            None => drop(self.lookout.found.remove(&peer)),
        }
    }

    /// Gives the current time to a stop that has just happened.
    pub fn date_stop(&mut self, wall_ms: u64) {
        if let Some(stop) = self.stored.stopped_by.as_mut().filter(|it| it.at_ms == 0) {
            stop.at_ms = wall_ms;
        }
    }

    /// Returns whether the node may neither serve nor admit other nodes yet.
    pub(super) fn is_looking(&self) -> bool {
        let is_early = self.lookout.polled_ms < CONTACT_MS;
        self.is_taking_over()
            && (is_early || self.starts_empty() || !self.awaited_backups().is_empty())
    }

    /// Returns the silent peers that may have a newer backup, once the parent has been polled.
    pub(super) fn awaited_backups(&self) -> Vec<NodeId> {
        let Lookout { polled_ms, is_forced, starts_empty, .. } = self.lookout;
        if !self.has_found_data() || polled_ms < CONTACT_MS || is_forced || starts_empty {
            return Vec::new();
        }
        let is_silent = |id: &NodeId| self.answers.get(id).is_none_or(Option::is_none);
        let awaited = self.gathering.awaited.iter().copied();
        awaited.filter(|id| is_silent(id) && self.electorate.counts(*id)).collect()
    }

    /// Returns whether a named peer's other cluster is about to merge with this one.
    pub(super) fn will_merge_with(&self, peer: NodeId) -> bool {
        self.is_taking_over() && self.lookout.found.contains_key(&peer) || self.starts_empty()
    }

    /// Decides whether a peer's data takes the place of this node's found data. Only the answer to
    /// a poll of an awaited node (`is_polled`) comes with its sender's found index.
    pub(super) fn compare_data(
        &mut self,
        peer: &Peer,
        lists_us: bool,
        is_polled: bool,
        view: &View<'_>,
    ) {
        let is_unused = self.start.awaits_peers(&self.stored)
            && self.state.is_candidate()
            && view.configuration.members().len() == 1;
        let Some(index) = self.found_index(view).filter(|_| is_unused) else { return };
        let is_named = self.start.named.contains(&peer.id) || self.start.has_join_flag;
        let is_member = lists_us || peer.members.contains(&view.id);
        if !is_named || is_member || !self.is_rival(peer) {
            return;
        }
        let hashes = self.stored.origin.zip(peer.standing.origin);
        let hashes = hashes.map(|(own, theirs)| (own.payload_hash, theirs.payload_hash));
        // Nodes with equal data merge by adoption instead, unless one of them serves already.
        let differing = hashes.filter(|(own, theirs)| own != theirs);
        let their_index = self.lookout.found.get(&peer.id).copied();
        let is_newer = (their_index.zip(differing))
            .is_some_and(|(their_index, (own, theirs))| (their_index, theirs) > (index, own));
        // A cluster that has grown ranks first, then chosen data, and then the newer found data.
        let ranks_higher = peer.members.len() > 1 || their_index.is_none() || is_newer;
        let waits_for_us =
            peer.standing.state.is_candidate() && peer.standing.awaited.contains(&view.id);
        let is_better = is_polled && waits_for_us && differing.is_some() && ranks_higher;
        if peer.standing.is_serving || is_better {
            let is_equal = hashes.is_some() && differing.is_none();
            self.lookout.dropped_index = (!is_newer && !is_equal).then_some(index);
            self.lookout.starts_empty = true;
        }
    }

    fn is_rival(&self, peer: &Peer) -> bool {
        let both = self.timeline.as_ref().zip(peer.standing.timeline.as_ref());
        both.is_some_and(|(ours, theirs)| ours.is_rival_of(theirs))
    }

    /// Returns whether `peer` shows that a cluster serves which this takeover would stop. A rival
    /// that awaits this node does not count: the two were restored for one cluster.
    pub(super) fn prevents_takeover(&self, peer: &Peer, view: &View<'_>) -> bool {
        let Peer { standing, .. } = peer;
        let is_related = standing.timeline.as_ref().is_some_and(|it| self.is_related(it));
        // A witness hears a serving replacement, whose address this node may not know.
        let shows_service =
            standing.is_serving || standing.state == State::Replaced { is_witness: true };
        let is_partner = self.is_rival(peer) && standing.awaited.contains(&view.id);
        let follows_rule = matches!(self.stored.takeover, Some(Source::Chosen | Source::Found));
        follows_rule && !self.starts_empty() && is_related && shows_service && !is_partner
    }
}
