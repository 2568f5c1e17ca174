//! Traces in the form that the console's `player.js` plays, for the course and the lab.

use std::collections::BTreeMap;

use raftkv_raft::Raft;
use raftkv_types::{Index, NodeId, Term};
use rustc_hash::FxHashSet;
use serde_json::{Value, json};

use crate::safety::Violation;
use crate::{Node, notation};

/// The events that the player shows under one sentence.
#[derive(Default)]
pub struct Scene {
    pub sentence: String,
    pub frames: Vec<Frame>,
    /// The first violation of each property, if it occurs in this scene.
    pub violations: Vec<Violation>,
}

/// The messages that travel together, and the state after they have arrived.
pub struct Frame {
    pub messages: Vec<Delivery>,
    pub nodes: BTreeMap<NodeId, State>,
    pub cut: Vec<[String; 2]>,
    /// The actions of the nodes in this frame, in a few words each.
    pub notes: Vec<(NodeId, String)>,
    pub is_detail: bool,
}

pub struct Delivery {
    pub from: NodeId,
    pub to: NodeId,
    pub term: Term,
    pub text: String,
    pub is_lost: bool,
}

/// A node as the player draws it.
#[derive(Clone)]
pub struct State {
    pub role: String,
    pub term: Term,
    pub vote: Option<String>,
    pub commit: Index,
    pub snapshot: Index,
    /// The entries after the snapshot.
    pub log: Vec<String>,
    /// The rest and the length of the election timeout, in milliseconds.
    timer: Option<[u64; 2]>,
    pub unsynced: bool,
    is_isolated: bool,
    /// A leader's nextIndex and matchIndex for each other member. Only the lab sets this.
    pub peers: Option<BTreeMap<String, [Index; 2]>>,
    /// The indexes of the entries that a violation is about. Only the lab sets this.
    pub offending: Option<Vec<Index>>,
}

impl State {
    pub fn of(node: &Node, is_isolated: bool) -> Self {
        let (disk, raft) = (&node.image.recovered, node.raft.as_ref());
        let snapshot = disk.snapshot.as_ref().map_or(0, |meta| meta.last.index);
        let role = match raft {
            None => "stopped".to_owned(),
            Some(raft) if raft.configuration().is_voter(raft.id()) => raft.role().to_string(),
            Some(_) => "learner".to_owned(),
        };
        let timer = raft.and_then(|raft| {
            let ticks: [u32; 2] = raft.election_timer()?.into();
            Some(ticks.map(|ticks| u64::from(ticks) * raft.options().tick_us / 1_000))
        });
        let log = disk.entries.iter().filter(|entry| entry.id.index > snapshot);
        Self {
            role,
            term: disk.hard_state.term,
            vote: disk.hard_state.vote.map(|id| id.to_string()),
            commit: raft.map_or(snapshot, Raft::committed),
            snapshot,
            log: log.map(notation::short_entry).collect(),
            timer,
            unsynced: !node.disk.pending.is_empty(),
            is_isolated,
            peers: None,
            offending: None,
        }
    }

    fn to_json(&self) -> Value {
        json!({
            "role": self.role, "term": self.term, "vote": self.vote, "commit": self.commit,
            "snapshot": self.snapshot, "log": self.log, "timer": self.timer,
            "unsynced": self.unsynced, "peers": self.peers, "offending": self.offending,
        })
    }

    /// Describes what the node has done since an earlier state, in a few words for each change.
    pub fn changes(&self, old: &Self) -> Vec<String> {
        if self.role == "stopped" {
            return Vec::from_iter((old.role != self.role).then(|| "crashes".to_owned()));
        }
        if old.role == "stopped" {
            return vec![format!("restarts in term {}", self.term)];
        }
        let (leads, compacts) = (self.role == "leader", self.snapshot != old.snapshot);
        let (added, removed) = (self.entries_not_in(old), old.entries_not_in(self));
        let changes = [
            (self.is_isolated && !old.is_isolated, "is cut off".to_owned()),
            (old.is_isolated && !self.is_isolated, "is reconnected".to_owned()),
            (self.role != old.role, format!("is {} in term {}", self.role, self.term)),
            (old.unsynced && !self.unsynced, "syncs".to_owned()),
            (compacts, format!("has a snapshot up to {}", self.snapshot)),
            (!compacts && !removed.is_empty(), format!("discards {removed}")),
            (leads && !added.is_empty(), format!("appends {added}")),
            (leads && self.commit > old.commit, format!("commits up to {}", self.commit)),
        ];
        changes.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
    }

    fn entries_not_in(&self, other: &Self) -> String {
        let others = FxHashSet::from_iter(&other.log);
        let entries = self.log.iter().filter(|entry| !others.contains(entry));
        match Vec::from_iter(entries.filter_map(|entry| entry.split(' ').next())).as_slice() {
            [first, _, .., last] => format!("{first} to {last}"),
            ids => ids.join(" and "),
        }
    }
}

/// Returns each scene's sentence and frames, followed by the violations that begin in it.
pub fn to_json(scenes: &[Scene]) -> Vec<Value> {
    let (mut previous, mut lines) = (None, Vec::new());
    for scene in scenes {
        let mut frames = Vec::new();
        // Frames without messages take no time, so only the last of a run is needed.
        for run in scene.frames.chunk_by(|a, b| a.messages.is_empty() && b.messages.is_empty()) {
            let frame = run.last().unwrap();
            frames.push(changes(frame, previous.replace(frame)));
        }
        let violations = scene.violations.iter().map(|violation| json!(violation));
        lines.push([json!(scene.sentence), json!(frames)].into_iter().chain(violations).collect());
    }
    lines
}

/// Returns a frame with only the state that has changed.
fn changes(frame: &Frame, previous: Option<&Frame>) -> Value {
    let mut changes = json!({});
    if !frame.messages.is_empty() {
        let messages = frame.messages.iter();
        changes["messages"] = messages
            .map(|it| json!([it.from.as_str(), it.to.as_str(), it.term, it.text, it.is_lost]))
            .collect();
    }
    if previous.is_none_or(|previous| previous.cut != frame.cut) {
        changes["cut"] = json!(frame.cut);
    }
    for (id, state) in &frame.nodes {
        let old = json!(previous.and_then(|previous| previous.nodes.get(id)).map(State::to_json));
        let mut fields = state.to_json().as_object().unwrap().clone();
        fields.retain(|name, value| old[name.as_str()] != *value);
        if !fields.is_empty() {
            changes["nodes"][id.as_str()] = Value::Object(fields);
        }
    }
    changes
}
