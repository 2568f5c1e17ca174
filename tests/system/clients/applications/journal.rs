//! Parser and checks for an application's output: one `EVENT JOB NANOSECONDS` line per event.
//!
//! ```text
//! acknowledged 17 81234567890    the library accepted job 17
//! executed 17 81264567890        a worker ran it
//! completed 17 81274567890       the producer received its result, and the result was correct
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clients::program::Log;

/// Celery prints these lines on a normal shutdown, even with `--quiet`.
const IGNORED_LINES: [&str; 2] = ["", "worker: Warm shutdown (MainProcess)"];

/// The times of a job's events.
#[derive(Debug, Default)]
struct Job {
    acknowledged: Vec<u64>,
    executed: Vec<u64>,
    completed: Vec<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Journal {
    jobs: BTreeMap<u64, Job>,
    /// Lines that are not events, such as a worker's warnings.
    other_lines: Vec<String>,
}

impl Log for Journal {
    fn record(&mut self, line: &str) {
        if self.record_event(line).is_none() && !IGNORED_LINES.contains(&line) {
            self.other_lines.push(line.to_owned());
        }
    }
}

impl Journal {
    fn record_event(&mut self, line: &str) -> Option<()> {
        let (event, rest) = line.split_once(' ')?;
        let (number, nanos) = rest.split_once(' ')?;
        let job = self.jobs.entry(number.parse().ok()?).or_default();
        let times = match event {
            "acknowledged" => &mut job.acknowledged,
            "executed" => &mut job.executed,
            "completed" => &mut job.completed,
            _ => return None,
        };
        times.push(nanos.parse().ok()?);
        Some(())
    }

    /// Returns the acknowledgement and completion time of each completed job, in order.
    fn spans(&self) -> impl Iterator<Item = (u64, u64)> {
        let span = |job: &Job| Some((*job.acknowledged.first()?, *job.completed.first()?));
        self.jobs.values().filter_map(span)
    }

    /// Counts the jobs that were both acknowledged and completed after a time.
    pub(super) fn completed_since(&self, nanos: u64) -> usize {
        self.spans().filter(|(acknowledged, _)| *acknowledged > nanos).count()
    }

    /// Counts the jobs that were acknowledged before a time and completed after it.
    pub(super) fn in_flight_at(&self, nanos: u64) -> usize {
        self.spans().filter(|(start, end)| (*start..*end).contains(&nanos)).count()
    }

    /// Returns the longest time between two completions.
    pub(super) fn longest_pause(&self) -> Duration {
        let gaps = self.spans().zip(self.spans().skip(1)).map(|(job, next)| next.1 - job.1);
        Duration::from_nanos(gaps.max().unwrap_or_default())
    }

    /// Checks that every job had each event exactly once, and that jobs were in flight at each
    /// kill.
    pub(super) fn check(&self, has_worker: bool, kill_times: &[u64]) -> Result<(), String> {
        if !self.other_lines.is_empty() {
            return Err(format!("unexpected output:\n{}", self.other_lines.join("\n")));
        }
        for (number, job) in &self.jobs {
            let counts = [&job.acknowledged, &job.executed, &job.completed].map(Vec::len);
            if counts != [1, usize::from(has_worker), 1] {
                return Err(format!("job {number} was lost or repeated: {job:?}"));
            }
        }
        match kill_times.iter().position(|time| self.in_flight_at(*time) == 0) {
            Some(kill) => Err(format!("no job was in flight at kill {}", kill + 1)),
            None => Ok(()),
        }
    }
}
