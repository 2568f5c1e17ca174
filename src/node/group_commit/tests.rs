//! What is held, and for how long.

use std::sync::Arc;

use raftkv_storage::keyspace::command::{Batch, lookup};
use tokio::sync::{Semaphore, oneshot};

use super::clients::tests::{id, regulars, serve};
use super::*;

const MS: Duration = Duration::from_millis(1);

fn request(client_id: u64, args: &[&[u8]]) -> Request {
    let mut batch = Batch::new();
    batch.push(lookup(args[0]).expect("a command"), args);
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("a share");
    Request::Execute { batch, client_id: id(client_id), reply: oneshot::channel().0, permit }
}

fn write(client_id: u64) -> Request {
    request(client_id, &[b"SET", b"k", b"v"])
}

fn read(client_id: u64) -> Request {
    request(client_id, &[b"GET", b"k"])
}

/// Returns what waits for regulars by these names who write, when that takes so long.
fn among_writers(count: u64, now: Instant, took: Duration) -> GroupCommit {
    GroupCommit { regulars: regulars(count, true, now, took), ..GroupCommit::new(now) }
}

/// Returns what waits for regulars by these names who read.
fn among_readers(count: u64, now: Instant) -> GroupCommit {
    GroupCommit { regulars: regulars(count, false, now, MS), ..GroupCommit::new(now) }
}

/// Returns what waits where nobody is a regular.
fn among_strangers(now: Instant) -> GroupCommit {
    let recent = Recent { strangers: 1.0, ..Recent::new(now) };
    GroupCommit { recent, ..GroupCommit::new(now) }
}

/// Returns how many requests are carried out now.
fn carry_out(gathering: &mut GroupCommit, now: Instant, is_writing: bool) -> usize {
    gathering.is_due(now, is_writing);
    let mut batch = Vec::new();
    gathering.take_due(&mut batch);
    batch.len()
}

/// Has a client ask for something. Returns how many requests are carried out then.
fn ask(gathering: &mut GroupCommit, request: Request, now: Instant) -> usize {
    gathering.push(request, now);
    carry_out(gathering, now, false)
}

/// Does the same while a write is under way.
fn ask_meanwhile(gathering: &mut GroupCommit, request: Request, now: Instant) -> usize {
    gathering.push(request, now);
    carry_out(gathering, now, true)
}

#[test]
fn a_turn_is_for_all_who_come_back() {
    let now = Instant::now();
    let mut gathering = among_writers(3, now, MS);
    assert_eq!(ask(&mut gathering, write(1), now), 0);
    assert_eq!(ask(&mut gathering, write(2), now), 0);
    assert_eq!(ask(&mut gathering, write(3), now), 3);
    assert!(gathering.wait_until(false).is_none());
}

/// Three have written together, and the fourth comes while they wait for the disk: without
/// patience he would be alone with the next sync, and they with the one after it, for ever.
#[test]
fn who_comes_during_a_write_waits_for_those_who_are_answered_then() {
    let (start, took) = (Instant::now(), MS * 10);
    let mut gathering = among_writers(1, start, took);
    gathering.sync_time = took;
    assert_eq!(ask_meanwhile(&mut gathering, write(1), start), 0);
    gathering.sync_time = MS;
    assert_eq!(
        gathering.wait_until(true),
        Some(start),
        "where it is not the disk, it goes at once"
    );
    gathering.sync_time = took;
    let now = start + took;
    assert_eq!(carry_out(&mut gathering, now, true), 0);
    (2..=4).for_each(|client_id| gathering.regulars.add(client_id, true, now, took));
    assert_eq!(carry_out(&mut gathering, now, false), 0);
    let carried_out = (2..=4).map(|client_id| ask(&mut gathering, write(client_id), now + MS / 2));
    assert_eq!(carried_out.collect::<Vec<_>>(), [0, 0, 4]);
}

#[test]
fn enough_readers_do_not_wait_for_the_others() {
    let now = Instant::now();
    let mut gathering = among_readers(99, now);
    let carried_out = (1..=99).map(|client_id| ask(&mut gathering, read(client_id), now));
    assert_eq!(carried_out.filter(|count| *count > 0).collect::<Vec<_>>(), [25, 25, 25, 24]);
}

#[test]
fn who_reads_waits_for_no_writer_nor_the_other_way_round() {
    let now = Instant::now();
    assert_eq!(ask(&mut among_readers(3, now), write(1), now), 1);
    assert_eq!(ask(&mut among_writers(3, now, MS), read(1), now), 1);
    assert_eq!(ask(&mut among_readers(3, now), read(1), now), 0);
    let mut gathering = among_readers(3, now);
    assert_eq!(ask(&mut gathering, read(1), now), 0);
    assert_eq!(carry_out(&mut gathering, now + PATIENCE, false), 1);
}

#[test]
fn nobody_else_is_made_to_wait() {
    let now = Instant::now();
    // A stranger's write waits for a moment, and next to none where so few come.
    let soon = now + MS / 10;
    let (reply, _) = oneshot::channel();
    // With a read go all reads that are held, and with anything else the writes, too.
    for (other, carried_out) in
        [(read(9), 2), (write(9), 3), (Request::Status { digest: false, reply }, 3)]
    {
        let mut gathering = among_writers(3, now, MS);
        for reader in [4, 5] {
            gathering.regulars.add(reader, false, now, MS);
        }
        assert_eq!(ask(&mut gathering, write(1), now), 0);
        assert_eq!(ask(&mut gathering, read(4), now), 0);
        assert_eq!(ask(&mut gathering, other, soon), carried_out);
        assert_eq!(ask(&mut gathering, write(2), soon), 0, "only that once");
    }
}

#[test]
fn whoever_comes_in_time_joins_a_turn_that_is_due() {
    let now = Instant::now();
    let mut gathering = among_writers(200, now, MS);
    (1..=100).for_each(|client_id| gathering.push(write(client_id), now));
    assert!(gathering.is_due(now, false));
    assert_eq!(ask(&mut gathering, write(101), now), 101);
}

#[test]
fn nobody_waits_longer_than_a_write_takes() {
    let now = Instant::now();
    for (took, patience) in [(MS / 10, PATIENCE), (MS * 3, MS * 3), (MS * 30, PATIENCE_IN_ALL)] {
        let mut gathering = among_writers(99, now, took);
        let carried_out = (0..).find(|tenth| {
            let now = now + MS / 10 * *tenth;
            ask(&mut gathering, write(u64::from(*tenth) + 1), now) > 0
        });
        assert_eq!(MS / 10 * carried_out.expect("in the end"), patience);
    }
}

#[test]
fn who_does_not_come_is_given_up_and_forgotten() {
    let now = Instant::now();
    let mut gathering = among_writers(2, now, MS);
    assert_eq!(ask(&mut gathering, write(1), now), 0);
    assert_eq!(gathering.wait_until(false), Some(now + PATIENCE));
    assert_eq!(carry_out(&mut gathering, now + PATIENCE, false), 1);
    serve(&mut gathering.regulars, 2, now + PATIENCE, MS);
    assert!(!gathering.regulars.are_expected(true), "no regular any more");
}

#[test]
fn strangers_wait_for_the_write_that_is_under_way() {
    let now = Instant::now();
    let mut gathering = among_strangers(now);
    assert_eq!(ask_meanwhile(&mut gathering, write(1), now), 0);
    assert_eq!(ask_meanwhile(&mut gathering, write(2), now + MS / 10), 0);
    assert_eq!(carry_out(&mut gathering, now + MS / 10, false), 2, "nothing is under way");
}

#[test]
fn a_stranger_waits_for_regulars_but_not_for_long() {
    let now = Instant::now();
    let mut gathering = among_writers(9, now, MS);
    gathering.recent.gap = (CLOSE * 2).as_secs_f32();
    assert_eq!(ask(&mut gathering, write(1), now), 0);
    assert_eq!(gathering.wait_until(false), Some(now + PATIENCE));
    assert_eq!(ask(&mut gathering, write(10), now), 0);
    let wait = gathering.wait_until(false).expect("it waits") - now;
    assert!(wait.abs_diff(SPACING / 2) < MS / 100, "{wait:?}");
    assert_eq!(carry_out(&mut gathering, now + wait, false), 2);
    assert!(gathering.regulars.are_expected(true), "nobody has waited for them in vain");
}

#[test]
fn the_more_strangers_write_the_longer_they_wait_for_each_other() {
    for (gap, spacing) in [(FAR, 15), (CLOSE * 2, 750), (CLOSE, 1_500), (CLOSE / 2, 1_500)] {
        let (mut now, spacing) = (Instant::now(), Duration::from_micros(spacing));
        let mut gathering = among_strangers(now);
        for client_id in 1..=10_000 {
            now += gap;
            gathering.push(write(client_id), now);
        }
        assert_eq!(carry_out(&mut gathering, now + SPACING, false), 10_000);
        gathering.push(write(1), now);
        assert_eq!(carry_out(&mut gathering, now + SPACING, false), 1, "nobody else is there");
        serve(&mut gathering.regulars, 2, now, MS);
        gathering.push(write(1), now);
        let next = gathering.wait_until(false).expect("it waits") - now - SPACING;
        assert!(next.abs_diff(spacing) < spacing / 10, "{next:?} for {gap:?}");
    }
}

#[test]
fn strangers_wait_neither_for_long_nor_to_read() {
    let now = Instant::now();
    let mut gathering = among_strangers(now);
    assert_eq!(ask_meanwhile(&mut gathering, write(1), now), 0);
    assert_eq!(ask_meanwhile(&mut gathering, read(2), now), 1);
    assert_eq!(carry_out(&mut gathering, now + PATIENCE, true), 1);
}

#[test]
fn who_most_of_the_requests_are_from_is_seen_after_a_while() {
    let now = Instant::now();
    let mut gathering = GroupCommit::new(now);
    let mut ask_often = |callers: std::ops::Range<u64>| {
        for client_id in callers {
            gathering.push(write(client_id), now);
        }
        gathering.recent.are_mostly_strangers()
    };
    assert!(!ask_often(0..500));
    assert!(ask_often(500..1_000));
}
