//! Reads that wait for an earlier write to their key.

use std::collections::VecDeque;

use raftkv_storage::keyspace::command::{self, Position, Step, StepKind};

use super::*;

/// Longer than any wait at a gate.
const STEP: Duration = Duration::from_millis(10);

/// Parses `SET k v; GET k` into a batch.
fn parse(commands: &str) -> Batch {
    let mut batch = Batch::new();
    for command in commands.split(';') {
        let words: Vec<&[u8]> = command.split_whitespace().map(str::as_bytes).collect();
        match words[..] {
            [b"SELECT", db] => batch.select(raftkv_storage::keyspace::DbIndex::parse(db).unwrap()),
            _ => batch.push(command::lookup(words[0]).unwrap(), &words[1..]),
        }
    }
    batch
}

#[derive(Debug)]
struct Patient;

impl Client for Patient {
    type Time = Duration;

    fn is_withdrawn(&self) -> bool {
        false
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn place(&self, _: Position, _: Duration) {}

    fn notify_blocked(&mut self) {}
}

/// A queue whose event loop answers reads at once, and writes when the test says so.
struct Queue {
    queue: GroupCommit<Patient>,
    now: Duration,
    writes: VecDeque<BatchId>,
}

impl Queue {
    fn new() -> Self {
        let now = Duration::ZERO;
        Self { queue: GroupCommit::new(now), now, writes: VecDeque::new() }
    }

    fn send(&mut self, client: u64, commands: &str) {
        self.send_batch(client, parse(commands));
    }

    fn send_batch(&mut self, client: u64, mut batch: Batch) {
        batch.set_origin(client);
        self.queue.push_batch(&mut batch, (Patient, None), true, self.now);
    }

    /// Lets a [`STEP`] pass, and returns the number of read commands that have started.
    fn step(&mut self) -> usize {
        self.now += STEP;
        let (mut due, mut reads) = (Vec::new(), 0);
        self.queue.take_due(&mut due, self.now);
        for arrival in due {
            let Arrival::Request(request) = arrival else { panic!("only batches were sent") };
            let Some(Work::Batch(batch)) = request.work() else { panic!("it has no batch") };
            let id = request.batch.unwrap();
            if batch.has_writes() {
                self.writes.push_back(id);
            } else {
                reads += batch.len();
                self.queue.record_replies(id, self.now);
            }
        }
        reads
    }

    fn answer_oldest_write(&mut self) {
        self.queue.record_replies(self.writes.pop_front().unwrap(), self.now);
    }
}

fn waits(write: Batch, read: &str) -> bool {
    let mut queue = Queue::new();
    queue.send_batch(1, write);
    queue.send(2, read);
    let early = queue.step();
    queue.answer_oldest_write();
    assert_eq!(early + queue.step(), parse(read).len(), "{read}");
    early == 0
}

#[test]
fn read_waits_only_for_a_write_that_may_change_its_key() {
    for (write, read, expected) in [
        ("DEL k", "GET k", true),
        ("SET a 1; HSET users::1234567 f v", "GET b; HGET users::1234567 f", true),
        ("MSET a 1 k 2", "MGET b k", true),
        ("MSET a k b 2", "MGET c k", false),
        ("DEL a b k", "SINTERCARD 2 c k", true),
        ("EVAL script 1 k", "EXISTS k", true),
        ("SELECT 3; SET k v", "SELECT 3; GET k", true),
        ("SUNIONSTORE k a b", "SCARD k", true),
        ("SUNIONSTORE k a b", "SCARD a", false),
        ("SELECT 3; SET k v", "GET k", false),
        ("SET a k", "GET k", false),
        ("SET a 1; GET k", "GET k", false),
        ("DEL users::1234567", "GET users::1234568", false),
    ] {
        assert_eq!(waits(parse(write), read), expected, "{write} before {read}");
    }
    let steps = ["SET a 1", "SET k 2"].map(|it| Step::new(parse(it), StepKind::Commands));
    assert!(waits(Batch::join(steps.into()), "GET k"));
}

#[test]
fn read_waits_neither_for_later_writes_nor_for_those_of_its_own_connection() {
    let mut queue = Queue::new();
    queue.send(1, "SET k 1");
    assert_eq!(queue.step(), 0);
    queue.send(2, "GET k");
    queue.send(3, "SET k 2");
    queue.send(3, "GET k");
    assert_eq!(queue.step(), 1);
    queue.answer_oldest_write();
    assert_eq!(queue.step(), 1);
    assert_eq!(queue.writes.len(), 1);
}

#[test]
fn reads_stop_waiting_while_a_write_is_overdue() {
    let mut queue = Queue::new();
    let deadline = queue.now + 10 * STEP;
    queue.send(1, "SET k 1");
    queue.send(2, "GET k");
    assert_eq!(queue.step(), 0);
    assert_eq!(queue.queue.due_at(queue.now), Some(deadline));
    assert_eq!(Vec::from_iter((0..9).map(|_| queue.step())), [0, 0, 0, 0, 0, 0, 0, 0, 1]);
    // The writes stay unanswered for five seconds.
    for _ in 0..500 {
        queue.send(1, "SET k 2");
        queue.send(2, "GET k");
        assert_eq!(queue.step(), 1);
    }
    // Writes that are never answered must not end the waits for good.
    (0..300).for_each(|_| assert_eq!(queue.step(), 0));
    queue.send(1, "SET k 3");
    queue.send(2, "GET k");
    assert_eq!(queue.step(), 0);
}

#[test]
fn read_does_not_wait_for_a_postponed_write() {
    let mut queue = Queue::new();
    queue.send(1, "SET k 1");
    queue.send(2, "GET k");
    assert_eq!(queue.step(), 0);
    queue.queue.record_write_stall(queue.now);
    queue.send(3, "GET k");
    assert_eq!(queue.step(), 2);
}

#[test]
fn few_reads_wait_for_a_key_that_is_written_all_the_time() {
    let mut queue = Queue::new();
    let waiting_reads = |queue: &mut Queue| {
        queue.send(1, "INCR k");
        (2..52).for_each(|client| queue.send(client, "GET k"));
        let early = queue.step();
        queue.answer_oldest_write();
        assert_eq!(early + queue.step(), 50);
        50 - early
    };
    let waiting = Vec::from_iter((0..30).map(|_| waiting_reads(&mut queue)));
    assert_eq!((waiting[0], waiting[19], waiting[29]), (50, 50, 4));
    queue.now += 10 * STEP;
    assert_eq!(waiting_reads(&mut queue), 50);
}

#[test]
fn held_read_is_returned_at_shutdown() {
    let mut queue = Queue::new();
    queue.send(1, "SET k 1");
    queue.send(2, "GET k");
    assert_eq!(Vec::from_iter(queue.queue.take_all().map(|it| it.is_write)), [true, false]);
}
