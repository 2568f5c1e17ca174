//! Parser and linearizability check for the counter workloads, which print a line per operation.
//!
//! ```text
//! COMMAND COUNTER CALL_NANOSECONDS RETURN_NANOSECONDS RESULT
//! incr 17 81234567890 81235567890 4
//! get 18 81236567890 81237567890 unknown
//! ```
//!
//! A missing counter reads as 0. The result of any error is `unknown`.

use std::ops::Range;

use raftkv_test_support::linearizability::{Clock, Failure, History, Op, Reply};

use crate::clients::program::Log;

/// redis-py's default socket timeout, after which it resends a request.
const RESEND_NANOS: u64 = 5_000_000_000;

struct Operation {
    op: Op,
    counter: u32,
    nanos: Range<u64>,
    reply: Option<Reply>,
}

#[derive(Default)]
pub(super) struct Operations(Vec<Operation>);

impl Log for Operations {
    fn record(&mut self, line: &str) {
        self.0.push(parse(line).unwrap_or_else(|| panic!("unexpected output: {line}")));
    }
}

fn parse(line: &str) -> Option<Operation> {
    let [command, counter, start, end, result] = Vec::from_iter(line.split(' ')).try_into().ok()?;
    let op = if command == "incr" { Op::Increment(1) } else { Op::Get };
    let reply = match op {
        _ if result == "unknown" => None,
        Op::Get => Some(Reply::found((result != "0").then_some(result.as_bytes()))),
        _ => Some(Reply::Number(result.parse().ok()?)),
    };
    let nanos = start.parse().ok()?..end.parse().ok()?;
    Some(Operation { op, counter: counter.parse().ok()?, nanos, reply })
}

impl Operations {
    /// Counts the operations that began after a time, and ended after the last error.
    pub(super) fn consecutive_successes_since(&self, nanos: u64) -> usize {
        self.0.iter().rev().take_while(|it| it.nanos.start > nanos && it.reply.is_some()).count()
    }
}

/// Checks that the clients' joint history is linearizable.
///
/// The libraries resend a request whose reply was lost. So an operation may take effect once more
/// for each kill or socket timeout during it. Every other operation takes effect at most once.
pub(super) fn check<'a>(
    clients: impl Iterator<Item = &'a Operations>,
    kills: &[Range<u64>],
) -> Result<(), Failure> {
    let mut history = History::new(Clock { early: 0, late: None });
    for (client, operations) in (0..).zip(clients) {
        for Operation { op, counter, nanos, reply } in &operations.0 {
            let id = history.call(client, nanos.start, *counter, op.clone());
            if let Some(reply) = reply {
                history.ok(id, nanos.end, reply.clone());
            }
            let kills = kills.iter().filter(|it| nanos.start < it.end && it.start < nanos.end);
            for _ in 0..kills.count() as u64 + (nanos.end - nanos.start) / RESEND_NANOS {
                history.call(client, nanos.start, *counter, op.clone());
            }
        }
    }
    history.check().map(drop)
}
