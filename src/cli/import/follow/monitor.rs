//! Watches the source beside the replication streams: reports the lag, says when it is safe to
//! switch, and ends the streams of servers that no longer hold the data.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{Builder, sleep};
use std::time::{Duration, Instant};

use super::lag::{History, Lag, Sample};
use super::link::{Link, Verdict};
use crate::import::cluster::Cluster;
use crate::import::source::{Feed, Layout, Shard};
use crate::import::verify;
use crate::output::{Progress, Report, print_note, with_causes};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const NO_STREAM: &str = "the connection to the source is broken";

/// Starts the thread. It runs until the import stops.
pub(super) fn start(link: Arc<Link>, verifies: bool) -> std::io::Result<()> {
    let monitor = FollowMonitor {
        link,
        verifies,
        shards: Vec::new(),
        streams: 0,
        verified: None,
        failed: None,
    };
    Builder::new().name("monitor".into()).spawn(|| monitor.run()).map(drop)
}

/// The observed state of one shard since its stream began.
struct WatchedShard {
    feed: Arc<Feed>,
    history: History,
    /// The count of clients' writes in the last sample.
    writes: u64,
}

/// Identifies a state of the source's data, apart from expiry.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    streams: u64,
    writes: u64,
}

struct FollowMonitor {
    link: Arc<Link>,
    verifies: bool,
    shards: Vec<WatchedShard>,
    /// How often the set of streams has changed.
    streams: u64,
    verified: Option<Version>,
    /// The error of the last comparison, and the version and count of commands before it.
    failed: Option<(anyhow::Error, Version, u64)>,
}

impl WatchedShard {
    fn new(feed: Arc<Feed>) -> Self {
        Self { feed, history: History::default(), writes: 0 }
    }

    fn sample(&mut self, shard: &Shard, link: &Link) -> Lag {
        // In this order, because the follower counts a write before it commits it.
        let committed = self.feed.committed.load(SeqCst);
        self.writes = link.client_writes.load(SeqCst);
        let direct = shard.master().and_then(|info| info.offset());
        let offset = direct.or(shard.info.offset()).unwrap_or(self.feed.received.load(SeqCst));
        let (writes, is_direct, is_linked) = (self.writes, direct.is_some(), shard.is_linked());
        let sample = Sample { offset, committed, writes, is_direct, is_linked };
        self.history.add(sample, Instant::now())
    }
}

/// Ends a stream if another server holds the shard now, or if its server waits for its replicas in
/// order to shut down.
fn check_feed(feed: &Feed, shard: &Shard) -> Result<(), &'static str> {
    let is_other_process =
        feed.run_id.as_deref().zip(shard.info.field("run_id")).is_some_and(|(a, b)| a != b);
    if feed.address != shard.address || is_other_process {
        return Err("another server has taken over");
    }
    let has_all = shard.info.offset() <= Some(feed.received.load(SeqCst));
    if shard.info.is_shutting_down() && has_all {
        Err("the server is shutting down")
    } else {
        Ok(())
    }
}

impl FollowMonitor {
    fn run(mut self) {
        let (mut progress, mut was_safe) = (Progress::start(), false);
        while !self.link.is_stopping.load(SeqCst) {
            let sampled = self.sample();
            let obstacle =
                sampled.as_ref().map_or_else(|it| Some(&it[..]), |lag| lag.obstacle.as_deref());
            let is_safe =
                obstacle.is_none() && (!self.verifies || self.verified == Some(self.version()));
            if is_safe != std::mem::replace(&mut was_safe, is_safe) {
                self.announce(is_safe, obstacle);
            }
            if let Ok(Lag { bytes, time, obstacle: Some(obstacle) }) = &sampled {
                let seconds = time.as_secs_f64();
                progress.update(format_args!(
                    "following: lag {bytes} bytes, {seconds:.1} s; {obstacle}"
                ));
            }
            // The follower reports its own connections.
            if let Some(reason) = sampled.as_ref().err().filter(|reason| *reason != NO_STREAM) {
                progress.update(format_args!("following: {reason}"));
            }
            if obstacle.is_none() && !is_safe {
                self.verify();
            }
            sleep(SAMPLE_INTERVAL);
        }
    }

    fn version(&self) -> Version {
        Version { streams: self.streams, writes: self.shards.iter().map(|it| it.writes).sum() }
    }

    fn announce(&self, is_safe: bool, obstacle: Option<&str>) {
        let offsets = self.shards.iter().map(|shard| shard.feed.committed.load(SeqCst));
        let offset = offsets.fold(0, u64::saturating_add);
        let evidence = match self.shards.len() {
            1 => format!("lag 0 at offset {offset}"),
            shards => format!("lag 0 on all {shards} shards"),
        };
        let verdict = match is_safe {
            true if self.link.shared().has_stale_keys && !self.verifies => {
                Verdict::CaughtUp(&evidence)
            }
            true => Verdict::Safe(&evidence),
            false => Verdict::Unsafe(obstacle.unwrap_or("the source has changed")),
        };
        self.link.announce(verdict, offset);
    }

    /// Returns the lag of all shards together, or why it is unknown.
    fn sample(&mut self) -> Result<Lag, String> {
        let (feeds, slot_map) = {
            let shared = self.link.shared();
            (shared.feeds.clone(), shared.slot_map)
        };
        if feeds.iter().all(Option::is_none) {
            return Err(NO_STREAM.to_owned());
        }
        let layout = self.link.source.locate().map_err(|error| {
            self.restart_quiet_time();
            format!("the source does not answer: {}", with_causes(&error))
        })?;
        cancel_outdated(&feeds, slot_map, &layout)?;
        let feeds = feeds.into_iter().collect::<Option<Vec<_>>>().ok_or(NO_STREAM)?;
        if !feeds.iter().map(Arc::as_ptr).eq(self.shards.iter().map(|it| Arc::as_ptr(&it.feed))) {
            self.shards = feeds.into_iter().map(WatchedShard::new).collect();
            self.streams += 1;
        }
        let mut total = Lag { obstacle: layout.doubt.clone(), ..Lag::default() };
        for (watched, shard) in self.shards.iter_mut().zip(&layout.shards) {
            let Lag { bytes, time, obstacle } = watched.sample(shard, &self.link);
            (total.bytes, total.time) = (total.bytes.saturating_add(bytes), total.time.max(time));
            total.obstacle = total.obstacle.or(obstacle);
        }
        if layout.doubt.is_some() {
            // Clients that were held up may write again.
            self.restart_quiet_time();
        }
        Ok(total)
    }

    fn restart_quiet_time(&mut self) {
        self.shards.iter_mut().for_each(|shard| shard.history = History::default());
    }

    /// Compares both sides. An error stops the import once the source has been quiet again, if it
    /// has not changed since the comparison began. Each attempt makes the source fork.
    fn verify(&mut self) {
        let (version, commands) = (self.version(), self.link.commands.load(SeqCst));
        if let Some((error, before, commands_before)) = self.failed.take() {
            if before == version || before.streams == version.streams && commands_before == commands
            {
                self.link.shared().failure = Some(error);
                return self.link.is_stopping.store(true, SeqCst);
            }
            print_note("the source has changed during the comparison");
        }
        print_note("the source's writes have stopped; comparing both sides");
        match self.compare() {
            Ok(report) => {
                print_note(report.text);
                self.verified = Some(self.version()).filter(|it| it.streams == version.streams);
            }
            Err(error) => {
                self.failed = Some((error, version, commands));
                self.restart_quiet_time();
            }
        }
    }

    fn compare(&self) -> anyhow::Result<Report> {
        let (endpoint, tolerance) = {
            let shared = self.link.shared();
            (shared.endpoint.clone(), shared.tolerance)
        };
        let source = &self.link.source;
        let compare = || {
            let snapshot = source.snapshot(&source.locate()?)?;
            verify::compare(&snapshot.input, &mut Cluster::connect(&endpoint)?, tolerance)
        };
        source.with_fallback(compare)?.report()
    }
}

/// Ends the streams that do not fit the layout. The error is the reason for one of them.
fn cancel_outdated(
    feeds: &[Option<Arc<Feed>>],
    slot_map: Option<u32>,
    layout: &Layout,
) -> Result<(), &'static str> {
    let mut result = Ok(());
    for (at, feed) in feeds.iter().enumerate().filter_map(|(at, feed)| Some((at, feed.as_ref()?))) {
        let shard = layout.shards.get(at).filter(|_| layout.slot_map() == slot_map);
        let shard = shard.ok_or("slots have moved between the shards");
        if let Err(reason) = shard.and_then(|shard| check_feed(feed, shard)) {
            feed.cancel(reason);
            result = Err(reason);
        }
    }
    result
}
