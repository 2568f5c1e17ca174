//! The recording that the playground's diagram plays: the newest records of all nodes, and the
//! injected faults. It is kept here, so that it includes the last messages of a killed node.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::ChildStdout;

/// About half a megabyte. The page asks several times a second.
const RECORDS_MAX: usize = 4096;

/// A shared ring buffer of JSON records, which are numbered from zero.
#[derive(Clone, Default)]
pub(super) struct Recording(Arc<Mutex<Buffer>>);

#[derive(Default)]
struct Buffer {
    records: VecDeque<String>,
    /// The number of the oldest record.
    first: usize,
    faults: Value,
}

impl Recording {
    /// Adds a node's records until it exits.
    pub(super) async fn follow(self, output: ChildStdout) {
        let mut lines = BufReader::new(output).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            // A kill can cut the last line short.
            if serde_json::from_str::<IgnoredAny>(&line).is_ok() {
                self.buffer().push(line);
            }
        }
    }

    /// Records the faults if they have changed.
    pub(super) fn set_faults(&self, faults: Value) {
        let mut buffer = self.buffer();
        if buffer.faults != faults {
            buffer.push(json!({ "time_us": now_us(), "faults": faults }).to_string());
            buffer.faults = faults;
        }
    }

    /// Returns a JSON object with the current time and faults, the remaining records from number
    /// `from` on, and the next number.
    pub(super) fn read(&self, from: usize) -> String {
        let buffer = self.buffer();
        let records = buffer.records.iter().skip(from.saturating_sub(buffer.first));
        let records = records.map(String::as_str).collect::<Vec<_>>().join(",");
        let (now, next, faults) = (now_us(), buffer.first + buffer.records.len(), &buffer.faults);
        format!(r#"{{"time_us":{now},"next":{next},"faults":{faults},"records":[{records}]}}"#)
    }

    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Buffer {
    fn push(&mut self, record: String) {
        if self.records.len() == RECORDS_MAX {
            self.records.pop_front();
            self.first += 1;
        }
        self.records.push_back(record);
    }
}

/// Returns the time on the monotonic clock that the nodes' records use.
fn now_us() -> u128 {
    raftkv_storage::platform::process().monotonic_time().as_micros()
}
