//! Test fixture: the single server n1, whose peers are played by the test. Its disk syncs at once.

use raftkv_raft::{Envelope, Message, Options, Raft, Recovered, Role};
use raftkv_test_raft::id;
use raftkv_types::{Configuration, Entry, EntryId, HardState, Index, Payload, Term};

/// The size of each of the [`entries`], as counted for byte limits.
pub(crate) const ENTRY_BYTES: usize = 100;
pub(crate) const NOOP_BYTES: usize = size_of::<EntryId>();
/// The size of a new leader's log: the nine [`entries`] and its no-op.
pub(crate) const LOG_BYTES: usize = 9 * ENTRY_BYTES + NOOP_BYTES;

pub(crate) fn at(index: Index, term: Term) -> EntryId {
    EntryId { term, index }
}

/// Returns part of the log with which n1 starts: three entries each of terms 1, 3 and 5.
pub(crate) fn entries(indexes: std::ops::RangeInclusive<Index>) -> Vec<Entry> {
    let payload = Payload::Command(vec![0; ENTRY_BYTES - NOOP_BYTES].into());
    let entry = |index| Entry { id: at(index, (index - 1) / 3 * 2 + 1), payload: payload.clone() };
    indexes.map(entry).collect()
}

pub(crate) fn voters(count: usize) -> Configuration {
    Configuration::bootstrap((1..=count).map(|number| id(&format!("n{number}"))))
}

/// Returns three voters and the learner n4.
pub(crate) fn with_learner() -> Configuration {
    Configuration { learners: [id("n4")].into(), ..voters(3) }
}

/// Returns a disk with term 5 and nine entries.
pub(crate) fn disk() -> Recovered {
    let hard_state = HardState { term: 5, vote: None };
    Recovered { hard_state, entries: entries(1..=9), ..Recovered::default() }
}

/// Starts n1 as one of three voters, with default options.
pub(crate) fn start(recovered: Recovered) -> Raft {
    Raft::new(id("n1"), Options::default(), voters(3), recovered, 1)
}

pub(crate) fn follower(options: Options, members: Configuration) -> Raft {
    Raft::new(id("n1"), options, members, disk(), 1)
}

/// Elects n1 for term 6. It appends the no-op 10@6, and probes the voters.
pub(crate) fn elect(mut raft: Raft) -> Raft {
    receive(&mut raft, "n2", Message::TimeoutNow);
    for voter in ["n2", "n3"] {
        receive(&mut raft, voter, Message::RequestVoteResponse { pre: false, granted: true });
    }
    assert_eq!((raft.role(), raft.last()), (Role::Leader, at(10, 6)));
    raft
}

/// Returns a leader whose whole log n2 and then n3 have acknowledged.
pub(crate) fn leader(options: Options, members: Configuration) -> Raft {
    let mut raft = elect(follower(options, members));
    acknowledge(&mut raft, "n2", 10);
    acknowledge(&mut raft, "n3", 10);
    raft
}

/// Ends the turn, syncs its write, and returns the messages for the peers.
pub(crate) fn turn(raft: &mut Raft) -> Vec<Envelope> {
    let ready = raft.ready();
    if let Some(last) = ready.write.entries.last() {
        raft.persisted(last.id);
    }
    let all = ready.messages.into_iter().chain(ready.promises);
    let (own, sent): (Vec<_>, Vec<_>) = all.partition(|envelope| envelope.to == raft.id());
    own.into_iter().for_each(|envelope| raft.step(envelope));
    sent
}

pub(crate) fn receive_in(
    raft: &mut Raft,
    from: &str,
    term: Term,
    message: Message,
) -> Vec<Envelope> {
    raft.step(Envelope { from: id(from), to: raft.id(), term, message });
    turn(raft)
}

/// Delivers a message of n1's current term.
pub(crate) fn receive(raft: &mut Raft, from: &str, message: Message) -> Vec<Envelope> {
    receive_in(raft, from, raft.term(), message)
}

pub(crate) fn acknowledge(raft: &mut Raft, from: &str, matched: Index) -> Vec<Envelope> {
    receive(raft, from, Message::AppendEntriesResponse { matched })
}

pub(crate) fn propose(raft: &mut Raft) -> Vec<Envelope> {
    raft.propose(vec![0; ENTRY_BYTES - NOOP_BYTES].into()).unwrap();
    turn(raft)
}

/// Delivers ticks. After each, the `alive` followers respond without acknowledging an entry.
pub(crate) fn run(raft: &mut Raft, ticks: u32, alive: &[&str]) -> Vec<Envelope> {
    let mut sent = Vec::new();
    for _ in 0..ticks {
        raft.tick();
        sent.extend(turn(raft));
        sent.extend(alive.iter().flat_map(|peer| acknowledge(raft, peer, 0)));
    }
    sent
}

pub(crate) fn heartbeat() -> Message {
    Message::Heartbeat { commit: EntryId::default(), round: 0 }
}

pub(crate) fn pre_vote(last: EntryId) -> Message {
    Message::RequestVote { pre: true, last, transfer: false }
}

pub(crate) fn pre_vote_response(granted: bool) -> Message {
    Message::RequestVoteResponse { pre: true, granted }
}

/// Returns the messages for one peer in trace notation, separated by semicolons.
pub(crate) fn sent_to(peer: &str, sent: &[Envelope]) -> String {
    let addressed = sent.iter().filter(|envelope| envelope.to == id(peer));
    addressed.map(|envelope| envelope.message.to_string()).collect::<Vec<_>>().join("; ")
}
