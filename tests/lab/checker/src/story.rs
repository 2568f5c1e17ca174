//! Turns the journal of a failed run into a report for the terminal, and a trace for the player.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_test_raft::Node;
use raftkv_test_raft::safety::Violation;
use raftkv_test_raft::search::{Addressed, At, Input, MessageId, Record, Servers, World};
use raftkv_test_raft::trace::{self, Delivery, Frame, Scene, State};
use raftkv_types::{Index, NodeId};
use serde_json::{Value, json};

use crate::properties::explain;
use crate::run::Run;

/// A longer scene is shortened to this many frames, each of which plays for about a second.
const FRAMES_MAX: usize = 16;
/// The report lists this many events of the last scene.
const EVENTS_MAX: usize = 24;
/// The report lists this many of the last entries of a log.
const ENTRIES_MAX: usize = 10;
const LEGEND: &str = "3@1 is entry 3 of term 1, and n1@2 is n1 in term 2.\n\
    A pre-vote and its grant carry the term that the sender of the request would start.";

pub(crate) struct Story {
    scenes: Vec<Scene>,
    violation: Violation,
}

impl Story {
    /// `initial` is the state before the journal's first record.
    pub(crate) fn new(run: &Run<'_>, initial: &World, violation: Violation) -> Self {
        let (servers, journal) = (&run.model.servers, run.model.journal.as_deref().unwrap());
        let nodes = initial.servers.iter().map(|it| (it.node.id, state_of(&it.node)));
        let nodes = BTreeMap::from_iter(nodes);
        let (isolated, messages, sent, notes, frames) = Default::default();
        let shown = nodes.clone();
        let mut framer = Framer { servers, nodes, shown, isolated, messages, sent, notes, frames };
        let ends = run.scenes.iter().skip(1).map(|(start, _)| *start).chain([journal.len()]);
        let scenes = run.scenes.iter().zip(ends).map(|((start, sentence), end)| {
            let frames = framer.frames_of(&journal[*start..end]);
            shorten(Scene { sentence: sentence.clone(), frames, violations: Vec::new() })
        });
        let mut scenes = Vec::from_iter(scenes);
        let end = scenes.last_mut().and_then(|scene| scene.frames.last_mut()).unwrap();
        mark_entries(&mut end.nodes, &violation.1);
        Self { scenes, violation }
    }

    /// Lists each scene with the servers that it has changed, and the events of the last scene.
    fn schedule(&self) -> String {
        let (mut text, mut summaries) = (String::new(), BTreeMap::new());
        for (number, scene) in (1..).zip(&self.scenes) {
            text += &format!("{number:3}. {}\n", scene.sentence);
            let is_last = number == self.scenes.len();
            // The connected servers must make progress without the messages of a cut-off server.
            let lists_lost = self.violation.0 != "Liveness";
            let mut lines =
                if is_last && number > 1 { events(scene, lists_lost) } else { Vec::new() };
            for (id, state) in &scene.frames.last().unwrap().nodes {
                let summary = summarize(*id, state);
                let is_new = summaries.insert(*id, summary.clone()).is_some_and(|it| it != summary);
                lines.extend((is_new || is_last).then_some(summary));
                lines.extend(summarize_peers(state).filter(|_| is_last));
            }
            text.extend(lines.iter().map(|line| format!("       {line}\n")));
        }
        text
    }
}

/// Returns the worker's result for a story.
pub(crate) fn to_json(story: &Story) -> Value {
    let (name, how) = &story.violation;
    let (headline, rule) = explain(name);
    let report =
        format!("FAILED in this run. {LEGEND}\n\n{}\n{headline}: {how}.\n{rule}", story.schedule());
    let scenes = trace::to_json(&story.scenes);
    let trace = json!({ "headline": headline, "how": how, "rule": rule, "scenes": scenes });
    json!({ "report": report, "trace": trace })
}

/// Returns a server's state, with the nextIndex and matchIndex of a leader.
fn state_of(node: &Node) -> State {
    let peers = node.raft.iter().flat_map(|raft| raft.status().peers);
    let peers = peers.map(|(id, peer)| (id.to_string(), [peer.next_index, peer.match_index]));
    let mut state = State::of(node, false);
    state.peers = Some(BTreeMap::from_iter(peers)).filter(|peers| !peers.is_empty());
    state
}

/// Marks the entries that a violation's text names. `index 3` is marked on each server that the
/// text names, and `3@1` on the last server before it that has this entry.
fn mark_entries(nodes: &mut BTreeMap<NodeId, State>, how: &str) {
    let words = Vec::from_iter(how.split(|it: char| !it.is_alphanumeric() && it != '@'));
    let server = |word: &&str| word.split('@').next()?.parse::<NodeId>().ok();
    for (at, word) in words.iter().enumerate().skip(1) {
        let Some(Ok(index)) = word.split('@').next().map(str::parse::<Index>) else { continue };
        let (prefix, names, count) = match words[at - 1] {
            "index" | "matchIndex" => (format!("{word}@"), &words[..], usize::MAX),
            _ => (format!("{word} "), &words[..at], 1),
        };
        let has_it = |state: &State| state.log.iter().any(|entry| entry.starts_with(&prefix));
        let holders = names.iter().rev().filter_map(server);
        let holders = holders.filter(|id| nodes.get(id).is_some_and(has_it)).take(count);
        for id in Vec::from_iter(holders) {
            nodes.get_mut(&id).unwrap().offending.get_or_insert_default().push(index);
        }
    }
}

fn summarize_peers(state: &State) -> Option<String> {
    let peers = state.peers.as_ref()?;
    let [next, matched] = [0, 1].map(|field| {
        Vec::from_iter(peers.iter().map(|(id, indexes)| format!("{id}:{}", indexes[field])))
    });
    Some(format!("{:18}nextIndex=[{}] matchIndex=[{}]", "", next.join(" "), matched.join(" ")))
}

fn summarize(id: NodeId, state: &State) -> String {
    let State { role, term, vote, commit, snapshot, log, unsynced, .. } = state;
    let mut ids = Vec::from_iter(log.iter().filter_map(|entry| entry.split(' ').next()));
    if ids.len() > ENTRIES_MAX {
        ids.splice(..=ids.len() - ENTRIES_MAX, ["…"]);
    }
    let entries = ids.join(" ");
    let vote = vote.as_deref().unwrap_or("none");
    let snapshot = if *snapshot > 0 { format!("snapshot={snapshot} ") } else { String::new() };
    let unsynced = if *unsynced { " unsynced" } else { "" };
    format!(
        "{id}: {role:13} term={term} vote={vote} {snapshot}log=[{entries}] commit={commit}{unsynced}"
    )
}

/// Lists the messages and the changes of a scene. Of equal lines, only the last is kept.
fn events(scene: &Scene, lists_lost: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for Frame { messages, notes, .. } in &scene.frames {
        let listed = messages.iter().filter(|it| lists_lost || !it.is_lost);
        for Delivery { from, to, term, text, is_lost } in listed {
            let lost = if *is_lost { "lost: " } else { "" };
            lines.push(format!("{lost}{from}@{term} → {to} {text}"));
        }
        lines.extend(notes.iter().map(|(id, note)| format!("{id} {note}")));
    }
    let mut seen = BTreeSet::new();
    lines.reverse();
    lines.retain(|line| seen.insert(line.clone()));
    lines.reverse();
    if lines.len() > EVENTS_MAX {
        lines.splice(..=lines.len() - EVENTS_MAX, ["…".to_owned()]);
    }
    lines
}

/// Removes the frames of a long scene that only repeat earlier messages, and then its middle.
fn shorten(mut scene: Scene) -> Scene {
    let frames = &mut scene.frames;
    let last = frames.pop().unwrap();
    let mut cut = None;
    frames.retain(|frame| {
        let changes_links = cut.replace(frame.cut.clone()).as_ref() != Some(&frame.cut);
        changes_links || !frame.messages.is_empty() || !frame.notes.is_empty()
    });
    if frames.len() >= FRAMES_MAX {
        let mut seen = BTreeSet::new();
        frames.retain(|frame| {
            let count = seen.len();
            seen.extend(frame.messages.iter().map(|it| (it.from, it.to, it.term, it.text.clone())));
            seen.len() > count || frame.messages.is_empty() || !frame.notes.is_empty()
        });
    }
    if frames.len() >= FRAMES_MAX {
        frames.drain(FRAMES_MAX / 2..=frames.len() - FRAMES_MAX / 2);
        scene.sentence += " (The middle of this scene is left out.)";
    }
    frames.push(last);
    scene
}

/// Groups deliveries into frames. A frame ends before a message that it has caused.
struct Framer<'a> {
    servers: &'a Servers,
    /// The state now, and at the end of the previous frame.
    nodes: BTreeMap<NodeId, State>,
    shown: BTreeMap<NodeId, State>,
    isolated: Vec<At>,
    /// The messages that have arrived in the current frame, and those that were sent in it.
    messages: Vec<Delivery>,
    sent: Vec<MessageId>,
    notes: Vec<(NodeId, String)>,
    frames: Vec<Frame>,
}

impl Framer<'_> {
    fn frames_of(&mut self, scene: &[Record]) -> Vec<Frame> {
        // The scene's last frame still shows the partition that ends with the scene.
        let (scene, ends_partition) = match scene {
            [rest @ .., Record::Heal] => (rest, true),
            _ => (scene, false),
        };
        self.end_frame();
        scene.iter().for_each(|record| self.add(record));
        self.end_frame();
        if ends_partition {
            self.isolated.clear();
        }
        std::mem::take(&mut self.frames)
    }

    fn add(&mut self, record: &Record) {
        match *record {
            Record::Input(at, input, ref reaction) => {
                let id = self.servers.ids[at];
                match input {
                    Input::Receive(message) => self.add_message(message, false),
                    Input::StreamEnded(leader) => {
                        let note = format!("has lost contact with {}", self.servers.ids[leader]);
                        self.notes.push((id, note));
                    }
                    Input::ReportSnapshot { .. } => {}
                    _ if !self.messages.is_empty() => self.end_frame(),
                    _ => {}
                }
                self.nodes.insert(id, state_of(&reaction.server.node));
                self.sent.extend(&reaction.sent);
            }
            Record::Drop(message) | Record::Block(message) => self.add_message(message, true),
            Record::Isolate(at) => self.change_links([&self.isolated[..], &[at]].concat()),
            Record::Heal => self.change_links(Vec::new()),
            Record::Deliver | Record::Redeliver(_) => {}
        }
    }

    /// Gives the change its own frame, because messages travel over the previous frame's links.
    fn change_links(&mut self, isolated: Vec<At>) {
        self.end_frame();
        self.isolated = isolated;
        self.end_frame();
    }

    fn add_message(&mut self, id: MessageId, is_lost: bool) {
        if self.sent.contains(&id) {
            self.end_frame();
        }
        let Addressed { envelope, .. } = self.servers.message(id);
        let (from, to, term) = (envelope.from, envelope.to, envelope.term);
        self.messages.push(Delivery {
            from,
            to,
            term,
            text: envelope.message.to_string(),
            is_lost,
        });
    }

    fn end_frame(&mut self) {
        let mut notes = std::mem::take(&mut self.notes);
        for (id, state) in &self.nodes {
            let changes = state.changes(&self.shown[id]);
            notes.extend((!changes.is_empty()).then(|| (*id, changes.join(", "))));
        }
        let ids = &self.servers.ids;
        let links = (0..ids.len()).flat_map(|to| (0..to).map(move |from| [from, to]));
        let cut = links.filter(|ends| ends.iter().any(|at| self.isolated.contains(at)));
        let cut = cut.map(|ends| ends.map(|at| ids[at].to_string())).collect();
        let (messages, nodes) = (std::mem::take(&mut self.messages), self.nodes.clone());
        self.frames.push(Frame { messages, nodes, cut, notes, is_detail: false });
        self.shown = self.nodes.clone();
        self.sent.clear();
    }
}
