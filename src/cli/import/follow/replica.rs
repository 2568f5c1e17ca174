//! Follows a source as a replica of each shard: loads their snapshots, then applies their streams.
//!
//! A new connection or process asks for a partial resync, also of a promoted replica. If a shard
//! refuses, the import's keys are deleted, and all shards are copied again.

use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use raftkv_storage::keyspace::import::StepKind;
use serde_json::json;

use super::applier::{Applier, NeedsCopy, RESHARDED};
use super::link::{HEARTBEAT_INTERVAL, Link, POLL_INTERVAL, RECONNECT_INTERVAL};
use super::position::{Place, Position};
use crate::import::copy::{self, Origin};
use crate::import::input::{Input, NoTemporarySpace};
use crate::import::source::{
    Layout, Replication, Spool, in_parallel, is_permanent, is_undecodable,
};
use crate::import::steps::Steps;
use crate::import::survey::Survey;
use crate::output::{Progress, Report, print_note, with_causes};

/// How long a stopping import may take to apply the writes from before the signal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Each copy makes every master fork. So the slots must have stayed in place for a time that
/// doubles with each resharding.
const SETTLE_TIME_MIN: Duration = Duration::from_secs(1);
const SETTLE_TIME_MAX: Duration = Duration::from_secs(60);
/// The wait after a failed download doubles up to this time, for the same reason.
const DOWNLOAD_BACKOFF_MAX: Duration = Duration::from_secs(300);

/// The outer error ends the import. The inner one is of the source, and may pass.
type Attempt = anyhow::Result<anyhow::Result<()>>;

struct Follower<'a> {
    link: &'a Link,
    steps: &'a mut Steps,
    /// `None` while the cluster has no copy that the streams can continue.
    applier: Option<Applier<'a>>,
    /// Whether this process has had a stream, so that a new snapshot must match its data.
    has_streamed: bool,
    heartbeat: Instant,
    settle_time: Duration,
    /// The wait before the next attempt, if the last one has failed in a download.
    download_backoff: Duration,
    /// The slot map, and since when no slot has been moving.
    settled: Option<(Option<u32>, Instant)>,
    /// After a signal: each master's offset at that time, and when to give up reaching them.
    drain: Option<(Option<Vec<u64>>, Instant)>,
}

/// Follows until a signal arrives. Returns `None` if the source has to be scanned instead.
pub(super) fn run(
    link: &Link,
    steps: &mut Steps,
    position: Option<Position>,
) -> anyhow::Result<Option<Report>> {
    let applier = position.map(|position| Applier::start(link, position, steps)).transpose()?;
    let mut follower = Follower {
        link,
        steps,
        applier,
        has_streamed: false,
        heartbeat: Instant::now(),
        settle_time: Duration::ZERO,
        download_backoff: Duration::ZERO,
        settled: None,
        drain: None,
    };
    match follower.replicate() {
        // The source may have been upgraded while it was followed.
        Err(error) if is_undecodable(&error) => {
            link.source.falls_back(&error);
            Ok(None)
        }
        Err(error) if !follower.has_streamed && link.source.falls_back(&error) => Ok(None),
        result => result.and_then(|()| follower.finish()),
    }
}

impl Follower<'_> {
    fn replicate(&mut self) -> anyhow::Result<()> {
        let (mut progress, mut retry_at) = (Progress::start(), Instant::now());
        while !self.is_drained() {
            let is_connected = self.applier.as_ref().is_some_and(|it| it.disconnected().is_empty());
            if is_connected {
                progress = Progress::start();
            } else if self.drain.is_none()
                && Instant::now() >= retry_at
                && let Err(lost) = self.connect()?
            {
                if is_permanent(&lost) {
                    return Err(lost);
                }
                let state =
                    if self.applier.is_some() { "all that it sent is committed; " } else { "" };
                progress
                    .update(format_args!("waiting for the source ({state}{})", with_causes(&lost)));
                retry_at = Instant::now() + RECONNECT_INTERVAL.max(self.download_backoff);
            }
            match self.applier.as_mut().map(|applier| applier.poll(self.steps)) {
                Some(Ok(true)) => {}
                Some(Ok(false)) | None => thread::park_timeout(POLL_INTERVAL),
                Some(Err(error)) => self.discard(error.downcast::<NeedsCopy>()?.0)?,
            }
            self.keep_alive()?;
        }
        Ok(())
    }

    /// Gives up the position, so that the source is copied again.
    fn discard(&mut self, reason: &str) -> anyhow::Result<()> {
        print_note(format_args!("{reason}; copying it again"));
        (self.applier, self.settled) = (None, None);
        self.steps.batches.take();
        self.link.is_copied.store(false, SeqCst);
        if self.link.is_stopping.load(SeqCst) {
            bail!("interrupted, and the copy is incomplete; run the command again");
        }
        if reason == RESHARDED {
            self.settle_time = (self.settle_time * 2).clamp(SETTLE_TIME_MIN, SETTLE_TIME_MAX);
        }
        Ok(())
    }

    /// Starts the missing streams, after a new copy if necessary.
    fn connect(&mut self) -> Attempt {
        let layout = match self.link.source.locate() {
            Ok(layout) => layout,
            Err(error) => return Ok(Err(error)),
        };
        let Some(applier) = &mut self.applier else { return self.copy(&layout, None) };
        let Position { places, slot_map, .. } = &applier.position;
        if layout.slot_map() != *slot_map || layout.shards.len() != places.len() {
            return self.discard(RESHARDED).map(Ok);
        }
        for at in applier.disconnected() {
            let is_any_ahead = applier.position.is_any_ahead(at);
            let (shard, place) = (&layout.shards[at], &mut applier.position.places[at]);
            let from = Some((place.id.as_str(), place.offset));
            let replication = match self.link.source.replicate(&shard.address, from) {
                Ok(replication) => replication,
                Err(error) => return Ok(Err(error)),
            };
            if replication.is_full {
                print_note(
                    "the source no longer has the writes since our offset; copying it again",
                );
                return self.copy(&layout, Some((at, replication)));
            }
            if place.units > 0 && !replication.id.starts_with(&place.id) {
                return self.discard("the source has failed over inside a transaction").map(Ok);
            }
            // The new master may lack writes that only some of the cluster's groups have.
            if is_any_ahead && !replication.id.starts_with(&place.id) {
                return self.discard("the source has failed over after a partial step").map(Ok);
            }
            print_note(format_args!("continuing at offset {} of {}", place.offset, shard.address));
            place.id.clone_from(&replication.id);
            let spool = Spool::start(replication, thread::current())?;
            applier.attach(at, shard.clone(), spool, self.steps.cluster.limits);
            self.has_streamed = true;
        }
        Ok(Ok(()))
    }

    fn is_settled(&mut self, layout: &Layout) -> bool {
        self.settled
            .take_if(|(slot_map, _)| layout.is_resharding || *slot_map != layout.slot_map());
        let (_, since) = self.settled.get_or_insert((layout.slot_map(), Instant::now()));
        !layout.is_resharding && since.elapsed() >= self.settle_time
    }

    /// Copies all shards. `started` is one that has begun a full resync already.
    fn copy(&mut self, layout: &Layout, started: Option<(usize, Replication)>) -> Attempt {
        if self.applier.is_none() && !self.is_settled(layout) {
            return Ok(Err(anyhow!(RESHARDED)));
        }
        self.link.is_copied.store(false, SeqCst);
        let (input, mut places, spools) = match self.download(layout, started) {
            Ok(downloaded) => downloaded,
            Err(error) if error.is::<NoTemporarySpace>() || is_undecodable(&error) => {
                return Err(error);
            }
            Err(error) => {
                self.link.is_copied.store(self.applier.is_some(), SeqCst);
                self.download_backoff =
                    (self.download_backoff * 2).clamp(RECONNECT_INTERVAL, DOWNLOAD_BACKOFF_MAX);
                return Ok(Err(error));
            }
        };
        self.download_backoff = Duration::ZERO;
        self.applier = None;
        self.steps.batches.take();
        let survey = Survey::take(&input, self.steps.cluster.limits, false)?;
        let ids: Vec<_> = places.iter().map(|place| place.id.clone()).collect();
        let origin = Origin { layout, ids: &ids, is_resync: self.has_streamed };
        let extras = copy::load_snapshot(self.steps, &input, &survey, origin)?;
        places.iter_mut().zip(&survey.stream_dbs).for_each(|(place, db)| place.db = *db);
        let position = Position::new(places, layout.slot_map(), extras);
        let applier = self.applier.insert(Applier::start(self.link, position, self.steps)?);
        print_note(survey.inventory.complete(survey.report(&input), &mut self.steps.cluster).text);
        for (at, (shard, spool)) in layout.shards.iter().zip(spools).enumerate() {
            applier.attach(at, shard.clone(), spool, self.steps.cluster.limits);
        }
        self.has_streamed = true;
        Ok(Ok(()))
    }

    fn download(
        &self,
        layout: &Layout,
        mut started: Option<(usize, Replication)>,
    ) -> anyhow::Result<(Input, Vec<Place>, Vec<Spool>)> {
        let (source, reader) = (&self.link.source, thread::current());
        let shards = layout.shards.iter().enumerate();
        let shards = shards.map(|(at, shard)| (shard, started.take_if(|it| it.0 == at)));
        let downloads = in_parallel(shards, |(shard, started)| {
            let mut replication = match started {
                Some((_, replication)) => replication,
                None => source.replicate(&shard.address, None)?,
            };
            let input = replication.receive_snapshot()?;
            let place =
                Place { id: replication.id.clone(), offset: replication.offset, db: 0, units: 0 };
            Ok((input, place, Spool::start(replication, reader.clone())?))
        })?;
        let (inputs, places, spools) = downloads.into_iter().collect();
        Ok((source.join(layout, inputs)?, places, spools))
    }

    fn keep_alive(&mut self) -> anyhow::Result<()> {
        let is_due = self.heartbeat.elapsed() >= HEARTBEAT_INTERVAL;
        let Some(applier) = self.applier.as_mut().filter(|_| is_due) else { return Ok(()) };
        applier.send(self.steps, StepKind::Continue)?;
        self.steps.cluster.find_members();
        self.link.shared().endpoint = self.steps.cluster.endpoint();
        self.steps.check_client_writes()?;
        self.heartbeat = Instant::now();
        Ok(())
    }

    /// Returns whether a signal has arrived, and the writes before it have had time to be read.
    fn is_drained(&mut self) -> bool {
        let is_stopping = self.link.is_stopping.load(SeqCst);
        let Some(applier) = self.applier.as_mut().filter(|_| is_stopping) else { return false };
        let (targets, deadline) = self.drain.get_or_insert_with(|| {
            (master_offsets(self.link, &applier.position), Instant::now() + DRAIN_TIMEOUT)
        });
        let is_behind = |at: usize| {
            let Some(received) = applier.received(at) else { return false };
            applier.position.places[at].offset < targets.as_ref().map_or(received, |it| it[at])
        };
        let shards = self.link.shared().feeds.len();
        Instant::now() >= *deadline || !(0..shards).any(is_behind)
    }

    fn finish(&mut self) -> anyhow::Result<Option<Report>> {
        let applier = self.applier.as_mut().expect("only a complete copy is drained");
        applier.commit(self.steps)?;
        applier.send(self.steps, StepKind::Pause)?;
        let failure = self.link.shared().failure.take();
        if let Some(error) = failure {
            return Err(error);
        }
        let (places, offset) = (&applier.position.places, applier.position.offset());
        let lag = self.drain.take().and_then(|(targets, _)| targets).map(|targets| {
            let lags =
                targets.iter().zip(places).map(|(it, place)| it.saturating_sub(place.offset));
            lags.fold(0, u64::saturating_add)
        });
        let state = match lag {
            Some(0) => "the cluster has every write from before the stop".to_owned(),
            Some(lag) => {
                format!("{lag} bytes behind the source; run the command again to continue")
            }
            None => "the source's own offset is unknown".to_owned(),
        };
        let commands = self.link.commands.load(SeqCst);
        Ok(Some(Report {
            text: format!("stopped at offset {offset}, after {commands} commands: {state}"),
            json: json!({
                "event": "stopped", "offset": offset, "commands": commands, "lag_bytes": lag,
            }),
        }))
    }
}

/// Returns the offset of each shard, if its server is current and has the history of the position.
fn master_offsets(link: &Link, position: &Position) -> Option<Vec<u64>> {
    let layout = link.source.locate().ok().filter(|layout| {
        layout.doubt.is_none()
            && layout.slot_map() == position.slot_map
            && layout.shards.len() == position.places.len()
    })?;
    let offsets = layout.shards.iter().zip(&position.places).map(|(shard, place)| {
        let info = shard.master().unwrap_or(&shard.info);
        let is_same = info.replication_ids().next().is_some_and(|id| id.starts_with(&place.id));
        info.offset().filter(|_| is_same && shard.is_linked())
    });
    offsets.collect()
}
