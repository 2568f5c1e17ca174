//! Watch check: watchers follow the keys of a round through all faults, and must receive exactly
//! the committed changes, in order.
//!
//! A watcher that gets 410 from every member lists the keys and continues from there. Revisions
//! that no watcher covers are exempt, so a run fails if too few writes could be verified.

mod check;
mod listing;
mod watcher;
mod writes;

use std::fmt;
use std::thread::JoinHandle;
use std::time::Duration;

use raftkv_test_support::random::Random;

use super::clients::Round;
use super::deadline::Deadline;
use super::places::Places;
use super::record::Shared;
use super::retries::TXN_PREFIX;
use check::Changes;
use watcher::{Behaviour, Observations, Watcher};

pub(crate) use writes::Writes;

/// Each watcher's prefix within that of the round, its behaviour and its timeout in milliseconds.
const WATCHERS: [(&str, Behaviour, u64); 6] = [
    ("", Behaviour::Stays, 250),
    ("", Behaviour::Stays, 2500),
    ("", Behaviour::Disconnects, 250),
    (TXN_PREFIX, Behaviour::Disconnects, 500),
    ("", Behaviour::Relists, 500),
    ("", Behaviour::Lags, 500),
];

/// Totals of a run.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    events: usize,
    acknowledged: usize,
    /// Acknowledged writes whose event was received.
    verified: usize,
    resumes: u64,
    resumes_within_entry: u64,
    gone: u64,
    pages: usize,
}

impl Counts {
    /// Fails if gaps in the nodes' history left most writes unchecked.
    pub(crate) fn check_coverage(&self) -> Result<(), String> {
        if self.verified * 2 < self.acknowledged {
            return Err(format!("watch: too few writes could be verified: {self}"));
        }
        Ok(())
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { events, acknowledged, verified, resumes, resumes_within_entry, gone, pages } =
            self;
        write!(
            f,
            "{events} events, with {verified} of {acknowledged} acknowledged values; {resumes} \
             resumes, {resumes_within_entry} within a transaction; {gone} answered 410; \
             {pages} listings matched"
        )
    }
}

/// The watchers of a round.
pub(crate) struct Watchers {
    prefix: String,
    /// A revision before the first write of the round.
    start: u64,
    places: Places,
    record: Shared,
    random: Random,
    deadline: Deadline,
    threads: Vec<JoinHandle<Result<Observations, String>>>,
}

impl Watchers {
    /// Starts the watchers. The cluster must be healthy, and the round without writes.
    pub(crate) fn start(
        seed: u64,
        round: Round,
        places: &Places,
        record: &Shared,
    ) -> Result<Self, String> {
        let prefix = round.prefix();
        let mut random = Random::for_part(seed, &format!("round {} watchers", round.number));
        let (start_deadline, deadline) = (Deadline::default(), Deadline::default());
        start_deadline.set();
        let start = listing::read(places, &prefix, &mut random, &start_deadline)?[0].revision;
        let threads = WATCHERS.map(|(within, behaviour, timeout_ms)| {
            let options = watcher::Options {
                prefix: format!("{prefix}{within}"),
                behaviour,
                timeout: Duration::from_millis(timeout_ms),
                places: places.clone(),
                deadline: deadline.clone(),
            };
            let watcher = Watcher::new(options, start, Random(random.next()));
            record.spawn(move || watcher.run())
        });
        let (places, record, threads) = (places.clone(), record.clone(), threads.into());
        Ok(Self { prefix, start, places, record, random, deadline, threads })
    }

    /// Lists the final state, lets the watchers catch up, and checks all that they received.
    pub(crate) fn finish(mut self, totals: &mut Counts) -> Result<(), String> {
        self.deadline.set();
        let mut pages =
            listing::read(&self.places, &self.prefix, &mut self.random, &self.deadline)?;
        self.write_end_marker()?;
        let mut segments = Vec::new();
        for thread in self.threads {
            let observed = thread.join().expect("a watcher panicked")?;
            totals.resumes += observed.resumes;
            totals.resumes_within_entry += observed.resumes_within_entry;
            totals.gone += observed.gone;
            segments.extend(observed.segments);
            pages.extend(observed.pages);
        }
        let writes = &self.record.lock().writes;
        let mut check = || {
            let changes = Changes::merge(&segments, &self.prefix, self.start)?;
            totals.verified += changes.check_writes(writes)?;
            changes.check_sequences(writes)?;
            pages.iter().try_for_each(|page| changes.check_page(page, writes))?;
            totals.events += changes.count();
            totals.acknowledged += writes.acknowledged().count();
            totals.pages += pages.len();
            Ok(())
        };
        check().map_err(|error: String| format!("watch: {error}"))
    }

    fn write_end_marker(&mut self) -> Result<(), String> {
        let path = format!("/kv/{}{TXN_PREFIX}{}", self.prefix, watcher::END_MARKER);
        let request = ("PUT", path.as_str(), r#"{"value":""}"#);
        listing::send(&self.places, request, &mut self.random, &self.deadline).map(drop)
    }
}
