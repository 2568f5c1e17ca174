//! Tests of which requests group commit holds, and for how long.

use raftkv_storage::keyspace::command::{Batch, lookup};
use tokio::sync::oneshot;

use super::clients::tests::{clients, serve};
use super::*;
use crate::node::request::{ClientKey, Control, Responder};

const MS: Duration = Duration::from_millis(1);

fn request(client_id: u64, args: &[&[u8]]) -> Request {
    let mut batch = Batch::new();
    batch.push(lookup(args[0]).expect("a command"), args);
    let reply = Responder::Client(oneshot::channel().0);
    Request::Execute { batch, client_id: ClientKey(client_id), reply, permit: None }
}

fn write(client_id: u64) -> Request {
    request(client_id, &[b"SET", b"k", b"v"])
}

fn read(client_id: u64) -> Request {
    request(client_id, &[b"GET", b"k"])
}

/// Expects the closed-loop writers `1..=count`, with the given write latency.
fn with_writers(count: u64, now: Instant, latency: Duration) -> GroupCommit {
    GroupCommit { clients: clients(count, true, now, latency), ..GroupCommit::new(now) }
}

/// Expects the closed-loop readers `1..=count`.
fn with_readers(count: u64, now: Instant) -> GroupCommit {
    GroupCommit { clients: clients(count, false, now, MS), ..GroupCommit::new(now) }
}

/// Starts with an entirely open-loop workload.
fn open_loop(now: Instant) -> GroupCommit {
    let recent = WriteStats { open_loop_share: 1.0, ..WriteStats::new(now) };
    GroupCommit { recent, ..GroupCommit::new(now) }
}

/// Takes the batch that is due and returns its size.
fn release(group: &mut GroupCommit, now: Instant, is_writing: bool) -> usize {
    group.is_due(now, is_writing);
    let mut batch = Vec::new();
    group.take_due(&mut batch);
    batch.len()
}

/// Adds a request and returns the size of the batch that it releases.
fn send(group: &mut GroupCommit, request: Request, now: Instant) -> usize {
    group.push(request, now);
    release(group, now, false)
}

/// Like `send`, while a write is in flight.
fn send_during_write(group: &mut GroupCommit, request: Request, now: Instant) -> usize {
    group.push(request, now);
    release(group, now, true)
}

#[test]
fn batch_waits_for_all_closed_loop_writers() {
    let now = Instant::now();
    let mut group = with_writers(3, now, MS);
    assert_eq!(send(&mut group, write(1), now), 0);
    assert_eq!(send(&mut group, write(2), now), 0);
    assert_eq!(send(&mut group, write(3), now), 3);
    assert!(group.wait_until(false).is_none());
}

/// A fourth client arrives while three wait for an fsync. Without holding its write, the two groups
/// would alternate fsyncs forever.
#[test]
fn write_during_a_sync_joins_the_next_full_batch() {
    let (start, latency) = (Instant::now(), MS * 10);
    let mut group = with_writers(1, start, latency);
    group.sync_time = latency;
    assert_eq!(send_during_write(&mut group, write(1), start), 0);
    group.sync_time = MS;
    assert_eq!(group.wait_until(true), Some(start), "no wait unless the disk is the bottleneck");
    group.sync_time = latency;
    let now = start + latency;
    assert_eq!(release(&mut group, now, true), 0);
    (2..=4).for_each(|client_id| group.clients.add(client_id, true, now, latency));
    assert_eq!(release(&mut group, now, false), 0);
    let released = (2..=4).map(|client_id| send(&mut group, write(client_id), now + MS / 2));
    assert_eq!(released.collect::<Vec<_>>(), [0, 0, 4]);
}

#[test]
fn full_read_batch_is_released_at_once() {
    let now = Instant::now();
    let mut group = with_readers(99, now);
    let released = (1..=99).map(|client_id| send(&mut group, read(client_id), now));
    assert_eq!(released.filter(|count| *count > 0).collect::<Vec<_>>(), [25, 25, 25, 24]);
}

#[test]
fn readers_and_writers_do_not_wait_for_each_other() {
    let now = Instant::now();
    assert_eq!(send(&mut with_readers(3, now), write(1), now), 1);
    assert_eq!(send(&mut with_writers(3, now, MS), read(1), now), 1);
    assert_eq!(send(&mut with_readers(3, now), read(1), now), 0);
    let mut group = with_readers(3, now);
    assert_eq!(send(&mut group, read(1), now), 0);
    assert_eq!(release(&mut group, now + ARRIVAL_TIMEOUT, false), 1);
}

#[test]
fn open_loop_and_control_requests_release_held_requests() {
    let now = Instant::now();
    // At this low rate, an open-loop write hardly waits.
    let soon = now + MS / 10;
    let (reply, _) = oneshot::channel();
    // With a read go all reads that are held, and with anything else the writes, too.
    for (other, released) in [
        (read(9), 2),
        (write(9), 3),
        (Request::Control(Control::Status { digest: false, reply }), 3),
    ] {
        let mut group = with_writers(3, now, MS);
        for reader in [4, 5] {
            group.clients.add(reader, false, now, MS);
        }
        assert_eq!(send(&mut group, write(1), now), 0);
        assert_eq!(send(&mut group, read(4), now), 0);
        assert_eq!(send(&mut group, other, soon), released);
        assert_eq!(send(&mut group, write(2), soon), 0, "only that once");
    }
}

#[test]
fn late_write_joins_a_batch_that_is_due() {
    let now = Instant::now();
    let mut group = with_writers(200, now, MS);
    (1..=100).for_each(|client_id| group.push(write(client_id), now));
    assert!(group.is_due(now, false));
    assert_eq!(send(&mut group, write(101), now), 101);
}

#[test]
fn wait_is_bounded_by_write_latency() {
    let now = Instant::now();
    for (latency, batch_timeout) in
        [(MS / 10, ARRIVAL_TIMEOUT), (MS * 3, MS * 3), (MS * 30, BATCH_TIMEOUT_MAX)]
    {
        let mut group = with_writers(99, now, latency);
        let released = (0..).find(|tenth| {
            let now = now + MS / 10 * *tenth;
            send(&mut group, write(u64::from(*tenth) + 1), now) > 0
        });
        assert_eq!(MS / 10 * released.expect("the batch is released"), batch_timeout);
    }
}

#[test]
fn client_that_times_out_is_no_longer_expected() {
    let now = Instant::now();
    let mut group = with_writers(2, now, MS);
    assert_eq!(send(&mut group, write(1), now), 0);
    assert_eq!(group.wait_until(false), Some(now + ARRIVAL_TIMEOUT));
    assert_eq!(release(&mut group, now + ARRIVAL_TIMEOUT, false), 1);
    serve(&mut group.clients, 2, now + ARRIVAL_TIMEOUT, MS);
    assert!(!group.clients.are_expected(true), "the client is open-loop again");
}

#[test]
fn open_loop_writes_wait_for_the_write_in_flight() {
    let now = Instant::now();
    let mut group = open_loop(now);
    assert_eq!(send_during_write(&mut group, write(1), now), 0);
    assert_eq!(send_during_write(&mut group, write(2), now + MS / 10), 0);
    assert_eq!(release(&mut group, now + MS / 10, false), 2, "no write is in flight");
}

#[test]
fn open_loop_write_shortens_the_wait_for_closed_loop_clients() {
    let now = Instant::now();
    let mut group = with_writers(9, now, MS);
    group.recent.gap = (BUSY_GAP * 2).as_secs_f32();
    assert_eq!(send(&mut group, write(1), now), 0);
    assert_eq!(group.wait_until(false), Some(now + ARRIVAL_TIMEOUT));
    assert_eq!(send(&mut group, write(10), now), 0);
    let wait = group.wait_until(false).expect("it waits") - now;
    assert!(wait.abs_diff(SPACING_MAX / 2) < MS / 100, "{wait:?}");
    assert_eq!(release(&mut group, now + wait, false), 2);
    assert!(group.clients.are_expected(true), "closed-loop clients are still expected");
}

#[test]
fn spacing_grows_with_the_open_loop_write_rate() {
    for (gap, spacing) in
        [(GAP_MAX, 15), (BUSY_GAP * 2, 750), (BUSY_GAP, 1_500), (BUSY_GAP / 2, 1_500)]
    {
        let (mut now, spacing) = (Instant::now(), Duration::from_micros(spacing));
        let mut group = open_loop(now);
        for client_id in 1..=10_000 {
            now += gap;
            group.push(write(client_id), now);
        }
        assert_eq!(release(&mut group, now + SPACING_MAX, false), 10_000);
        group.push(write(1), now);
        assert_eq!(release(&mut group, now + SPACING_MAX, false), 1, "no client is idle");
        serve(&mut group.clients, 2, now, MS);
        group.push(write(1), now);
        let next = group.wait_until(false).expect("it waits") - now - SPACING_MAX;
        assert!(next.abs_diff(spacing) < spacing / 10, "{next:?} for {gap:?}");
    }
}

#[test]
fn open_loop_writes_wait_briefly_and_reads_not_at_all() {
    let now = Instant::now();
    let mut group = open_loop(now);
    assert_eq!(send_during_write(&mut group, write(1), now), 0);
    assert_eq!(send_during_write(&mut group, read(2), now), 1);
    assert_eq!(release(&mut group, now + ARRIVAL_TIMEOUT, true), 1);
}

#[test]
fn workload_is_classified_by_a_moving_average() {
    let now = Instant::now();
    let mut group = GroupCommit::new(now);
    let mut send_from = |ids: std::ops::Range<u64>| {
        for client_id in ids {
            group.push(write(client_id), now);
        }
        group.recent.is_mostly_open_loop()
    };
    assert!(!send_from(0..500));
    assert!(send_from(500..1_000));
}
