//! Stored log: replication of evicted entries from the disk, retention, and replay at start-up.

use raftkv_raft::{LogRead, Message, Options, Raft, Recovered, Replayed};
use raftkv_test_raft::id;
use raftkv_types::{Index, SnapshotMeta};

use crate::server::{
    ENTRY_BYTES, LOG_BYTES, NOOP_BYTES, acknowledge, at, disk, elect, entries, follower, receive,
    receive_in, run, sent_to, start, turn, voters, with_learner,
};

/// Returns a follower that keeps no applied entry in memory, and sends two entries per message.
fn stored_follower() -> Raft {
    let options = Options {
        memory_bytes: 0,
        trailing_bytes: 0,
        catch_up_bytes: 0,
        append_bytes_max: 2 * ENTRY_BYTES,
        ..Options::default()
    };
    follower(options, voters(3)).with_stored_log(Replayed::after(None))
}

/// Returns a leader that has evicted the entries up to `base`. n3 has not answered its probe.
fn evicted_through(base: Index) -> Raft {
    let mut raft = elect(stored_follower());
    acknowledge(&mut raft, "n2", 10);
    assert_eq!(Vec::from(raft.trim(base)).concat(), entries(1..=base));
    raft
}

/// Returns a leader that is reading entries 3 to 9 for n3.
fn reading() -> (Raft, LogRead) {
    let mut raft = evicted_through(9);
    assert_eq!(acknowledge(&mut raft, "n3", 2), []);
    turn(&mut raft);
    let [read] = raft.take_log_reads()[..] else { panic!("expected exactly one read") };
    assert_eq!((read.follower, read.from, read.through), (id("n3"), 3, 9));
    (raft, read)
}

#[test]
fn evicted_entries_are_read_back_and_pipelined() {
    let (mut raft, read) = reading();
    raft.finish_log_read(read, entries(3..=6));
    raft.trim(9);
    assert_eq!(
        sent_to("n3", &turn(&mut raft)),
        "AppendEntries prev=2@1 [3@1 4@3] commit=10; AppendEntries prev=4@3 [5@3 6@3] commit=10"
    );
    assert_eq!(raft.take_log_reads()[0].from, 7);
    assert!(!raft.wants_snapshot());
}

#[test]
fn failed_or_wrong_log_read_falls_back_to_a_new_snapshot() {
    let mut wrong_term = entries(3..=4);
    wrong_term[1].id.term = 2;
    for result in [Vec::new(), entries(2..=2), wrong_term] {
        let (mut raft, read) = reading();
        raft.finish_log_read(read, result);
        assert_eq!(turn(&mut raft), []);
        assert!(raft.wants_snapshot());
        assert_eq!(raft.log_floor(), 0, "the disk must keep entries that no snapshot covers");
        raft.compact(at(9, 5));
        assert!(!raft.wants_snapshot());
        assert_eq!(sent_to("n3", &turn(&mut raft)), "InstallSnapshot last=9@5");
    }
}

#[test]
fn read_that_compaction_has_overtaken_needs_no_further_snapshot() {
    let (mut raft, read) = reading();
    raft.compact(at(3, 1));
    raft.finish_log_read(read, Vec::new());
    assert_eq!(sent_to("n3", &turn(&mut raft)), "InstallSnapshot last=3@1");
}

#[test]
fn conflict_hint_skips_whole_terms_whether_or_not_they_are_evicted() {
    let cases = [(at(9, 2), 3), (at(9, 3), 6), (at(8, 5), 8), (at(5, 4), 5), (at(5, 1), 3)];
    for base in 1..=9 {
        for (hint, matching) in cases {
            let mut raft = evicted_through(base);
            receive(&mut raft, "n3", Message::AppendEntriesRejected { rejected: 9, hint });
            assert_eq!(raft.peer(id("n3")).unwrap().next_index, matching + 1, "{base}, {hint}");
        }
    }
}

#[test]
fn log_is_retained_for_a_follower_within_the_limit_for_its_activity() {
    let lag = LOG_BYTES - 3 * ENTRY_BYTES;
    let cases = [(0, lag, 0, 3), (0, lag - 1, lag, 9), (40, 0, lag, 3), (40, lag, lag - 1, 9)];
    for (silent_ticks, active_bytes, silent_bytes, floor) in cases {
        let mut raft = evicted_through(9);
        raft.set_log_retention(active_bytes, silent_bytes);
        acknowledge(&mut raft, "n3", 3);
        raft.report_unreachable(id("n3"));
        run(&mut raft, silent_ticks, &["n2"]);
        raft.compact(at(9, 5));
        assert_eq!(raft.log_floor(), floor);
        assert_eq!(raft.stored_log_bytes(), LOG_BYTES - floor as usize * ENTRY_BYTES);
        acknowledge(&mut raft, "n3", 10);
        raft.trim(9);
        assert_eq!(raft.log_floor(), 9, "the follower has caught up");
    }
}

#[test]
fn whole_log_is_retained_for_a_follower_that_is_silent_since_the_election() {
    for (active_bytes, floor) in [(LOG_BYTES, 0), (LOG_BYTES - 1, 9)] {
        let mut raft = evicted_through(9);
        raft.set_log_retention(active_bytes, NOOP_BYTES);
        run(&mut raft, 40, &["n2"]);
        raft.compact(at(9, 5));
        assert_eq!(raft.log_floor(), floor);
    }
}

#[test]
fn log_is_still_retained_after_an_installed_snapshot() {
    let mut raft = start(Recovered::default()).with_stored_log(Replayed::after(None));
    let meta = SnapshotMeta { last: at(9, 5), configuration: voters(3) };
    receive_in(&mut raft, "n2", 5, Message::InstallSnapshot { meta });
    let mut raft = elect(raft);
    raft.set_log_retention(LOG_BYTES, LOG_BYTES);
    acknowledge(&mut raft, "n2", 10);
    raft.compact(at(10, 6));
    assert_eq!(raft.log_floor(), 9, "entry 10 stays on the disk for n3");
}

#[test]
fn replayed_entries_count_as_applied_and_are_replicated_from_the_disk() {
    let meta = SnapshotMeta { last: at(2, 1), configuration: with_learner() };
    let mut replayed = Replayed::after(Some(meta.clone()));
    replayed.extend(&entries(3..=7), 1234);
    assert_eq!((replayed.snapshot(), replayed.last()), (Some(&meta), at(7, 5)));
    assert_eq!(replayed.entry_bytes_max, ENTRY_BYTES - NOOP_BYTES);
    assert_eq!(replayed.state_bytes_max, 1234);

    let snapshot = Some(SnapshotMeta { last: at(7, 5), configuration: voters(3) });
    let recovered = Recovered { snapshot, base: at(7, 5), entries: entries(8..=9), ..disk() };
    let raft = start(recovered).with_stored_log(replayed);
    assert_eq!((raft.snapshot(), raft.applied(), raft.log_floor()), (at(2, 1), 7, 2));
    assert_eq!(raft.bytes_since_snapshot(), 5 * ENTRY_BYTES);
    assert_eq!(raft.bytes_above_snapshot(), 7 * ENTRY_BYTES);

    let mut raft = elect(raft);
    acknowledge(&mut raft, "n2", 2);
    assert_eq!(raft.take_log_reads()[0].from, 3);
    assert_eq!(acknowledge(&mut raft, "n3", 1)[0].message, Message::InstallSnapshot { meta });
}
