//! Records Raft's messages and state for the playground's diagram, as lines of JSON.
//!
//! Only a node of `raftkv dev` has a recorder. It samples under load, and never waits for its
//! reader. Times are from the monotonic clock, which all processes of a machine share.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::mpsc::SyncSender;

use raftkv_raft::{Envelope, Message, Raft, Role};
use raftkv_storage::types::{Index, NodeId, Term};
use serde_json::{Value, json};

use crate::process::clock;

/// The length of a sampling window. Each begins with the state, changed or not.
const WINDOW_TICKS: u32 = 10;
/// The most messages of one type and peer in a window. Writes thus cannot crowd out an election.
const MESSAGES_MAX: u32 = 8;
/// The most states in a window, apart from changes of the role or the term.
const STATES_MAX: u32 = 16;

#[derive(Debug)]
pub(super) struct Recorder {
    output: SyncSender<String>,
    /// The records since the last tick.
    lines: String,
    window: RateWindow,
    /// The messages that were left out since the last recorded state.
    omitted: u64,
}

#[derive(Debug, Default)]
struct RateWindow {
    ticks: u32,
    messages: HashMap<(NodeId, Discriminant<Message>), u32>,
    states: u32,
    recorded: Option<RaftState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RaftState {
    role: Role,
    term: Term,
    last: Index,
    commit: Index,
    /// The tick of the window at which the election timer fires.
    deadline: Option<u32>,
}

impl Recorder {
    pub(super) fn new(output: SyncSender<String>) -> Self {
        Self { output, lines: String::new(), window: RateWindow::default(), omitted: 0 }
    }

    /// Passes on the records, or drops them if the reader is behind.
    pub(super) fn tick(&mut self) {
        self.window.ticks += 1;
        if self.window.ticks == WINDOW_TICKS {
            self.window = RateWindow::default();
        }
        if !self.lines.is_empty() {
            let _ = self.output.try_send(std::mem::take(&mut self.lines));
        }
    }

    pub(super) fn record_sent(&mut self, envelope: &Envelope) {
        self.record_message("sent", envelope.to, envelope);
    }

    pub(super) fn record_received(&mut self, envelope: &Envelope) {
        self.record_message("received", envelope.from, envelope);
    }

    fn record_message(&mut self, kind: &str, peer: NodeId, envelope: &Envelope) {
        let Envelope { from, to, term, message } = envelope;
        let count = self.window.messages.entry((peer, discriminant(message))).or_default();
        if *count == MESSAGES_MAX {
            self.omitted += 1;
            return;
        }
        *count += 1;
        let (from, to, text) = (from.as_str(), to.as_str(), message.to_string());
        self.push(kind, &json!({ "from": from, "to": to, "term": term, "text": text }));
    }

    /// Records the state if it has changed. A timer that only runs down is no change.
    pub(super) fn record_state(&mut self, raft: &Raft) {
        let (window, timer) = (&mut self.window, raft.election_timer());
        let (role, term) = (raft.role(), raft.term());
        let deadline = timer.map(|(left, _)| left.saturating_add(window.ticks));
        let state =
            RaftState { role, term, last: raft.last().index, commit: raft.committed(), deadline };
        let is_minor = window.recorded.is_some_and(|old| (old.role, old.term) == (role, term));
        if window.recorded == Some(state) || is_minor && window.states >= STATES_MAX {
            return;
        }
        window.recorded = Some(state);
        window.states += 1;
        let ms = |ticks: u32| u64::from(ticks) * raft.options().tick_us / 1_000;
        let record = json!({
            "id": raft.id().as_str(),
            "role": role.to_string(),
            "term": term,
            "last": state.last,
            "commit": state.commit,
            "timer": timer.map(|(left, timeout)| [ms(left), ms(timeout)]),
            "omitted": std::mem::take(&mut self.omitted),
        });
        self.push("state", &record);
    }

    fn push(&mut self, kind: &str, content: &Value) {
        self.lines += &json!({ "time_us": clock::now_us(), kind: content }).to_string();
        self.lines.push('\n');
    }
}
