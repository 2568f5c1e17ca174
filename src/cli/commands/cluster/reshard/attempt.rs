//! An attempt at resharding: runs the [stages](STAGES), and passes each source's chunks on to the
//! targets. It holds one batch of chunks per source, whatever the size of the data.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, ensure};
use backon::{ConstantBuilder, Retryable};
use futures_util::future::{join_all, try_join_all};
use hyper::{Method, StatusCode};
use raftkv_api_client::{Connection, Error, printable};
use raftkv_replica::timeline::switch::{Party, STAGES, Stage, first_record, next_attempt};
use raftkv_storage::keyspace::{Reply, reply_codec};
use raftkv_storage::reshard::{Facts, Request, Step};
use tokio::time::{sleep, timeout};

use super::{MEDIA_TYPE, PATH, Participant};
use crate::output::{Progress, print_note};

/// The most attempts. Only the loss of a node that is being read leads to another one.
const ATTEMPTS_MAX: usize = 8;
/// A round of this duration is short enough, even if the rounds are still getting shorter.
const SHORT_ROUND: Duration = Duration::from_millis(200);
/// The copy fails after this many rounds that are too long and not the shortest so far.
const STALLED_ROUNDS_MAX: usize = 8;
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const COPIES_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
#[error("the node from which the keys were read has failed")]
struct SourceLost;

/// Returns the duration of the pause, in milliseconds. `id` is that of the groups' last attempt.
pub(super) async fn run(
    groups: &mut [Participant],
    sources: usize,
    mut id: u64,
    pause_ms: u64,
) -> anyhow::Result<u128> {
    let mut failures = 0;
    loop {
        let facts = try_join_all(groups[..sources].iter_mut().map(|it| it.facts(0))).await?;
        id = next_attempt(id, &facts, UNIX_EPOCH.elapsed()?.subsec_micros().into());
        let (progress, bytes) = (Progress::start().into(), Cell::new(0));
        let attempt = Attempt { id, pause_ms, behind: sources.into(), progress, bytes };
        let error = match attempt.run(groups, &facts, failures).await {
            Ok(pause) => return Ok(pause.as_millis()),
            Err(error) => error,
        };
        let abort = async |it: &mut Participant| it.call(Request::Step(Step::Abort(id)), &[]).await;
        if let Err(cause) = abort(&mut groups[0]).await {
            let unknown =
                "the outcome is unknown, or another command has taken over; repeat this one";
            return Err(error.context(format!("{unknown} ({cause:#})")));
        }
        // A group that misses this step asks the coordinator.
        let _ = timeout(RETRY_TIMEOUT, join_all(groups[1..].iter_mut().map(&abort))).await;
        failures += 1;
        if !error.is::<SourceLost>() || failures == ATTEMPTS_MAX {
            return Err(error.context("cannot reshard, and the old deployment stays in charge"));
        }
        print_note(format_args!("{error:#}; starting again"));
        try_join_all(groups.iter_mut().map(Participant::refresh)).await?;
    }
}

/// Waits until a source's archive and standby sites have its record. A cluster that is restored or
/// promoted from them then asks for the decision before it serves.
async fn await_copies(source: &mut Participant) -> anyhow::Result<()> {
    let (index, began) = (source.facts(0).await?.applied, Instant::now());
    loop {
        let (status, mut lacking) = (source.status().await?, BTreeMap::<_, i32>::new());
        if status.archived_index.is_some_and(|end| end < index) {
            lacking.insert("the archive".to_owned(), 1);
        }
        // A promotion takes the longest log among a majority of its site.
        for member in status.members.into_iter().filter(|it| it.standby) {
            let has_it = member.lag.is_some_and(|lag| index + lag <= status.commit_index);
            let site = format!("site {}", member.site.unwrap_or_default());
            *lacking.entry(site).or_default() += if has_it { -1 } else { 1 };
        }
        let names = Vec::from_iter(lacking.iter().filter(|it| *it.1 > 0).map(|it| printable(it.0)));
        if names.is_empty() {
            return Ok(());
        }
        let (name, names) = (&source.name, names.join(", "));
        ensure!(began.elapsed() < COPIES_TIMEOUT, "the log of {name} has not reached {names}");
        sleep(SHORT_ROUND).await;
    }
}

struct Attempt {
    id: u64,
    pause_ms: u64,
    /// The number of sources whose last round was too long.
    behind: Cell<usize>,
    progress: RefCell<Progress>,
    bytes: Cell<usize>,
}

/// The connections from one source to all targets.
struct Pipe {
    source: Connection,
    pulls: u64,
    targets: Vec<Participant>,
}

impl Attempt {
    async fn run(
        &self,
        groups: &mut [Participant],
        facts: &[Facts],
        failures: usize,
    ) -> anyhow::Result<Duration> {
        let all = Vec::from_iter(groups.iter().map(|it| it.addresses.clone()));
        let sources = facts.len();
        let record = |at| first_record(self.id, self.pause_ms, &all, facts, at);
        let mut pipes = Vec::from_iter(groups[..sources].iter().map(|group| {
            // Prefer a follower: the copy then costs the leader nothing, and survives its failure.
            let node = group.nodes(group.addresses.offered).into_iter().cycle().nth(1 + failures);
            let source = Connection::new(node.unwrap_or_else(|| group.client.endpoint().clone()));
            Pipe { source, pulls: 0, targets: groups[sources..].to_vec() }
        }));
        let mut paused_at = Instant::now();
        for (stage, party) in STAGES {
            if (stage, party) == (Stage::Pause, Party::Coordinator) {
                print_note(format_args!(
                    "copied {} MiB; pausing to switch",
                    self.bytes.get() >> 20
                ));
                paused_at = Instant::now();
            } else if (stage, party) == (Stage::Commit, Party::Others) {
                // These connections have followed the targets' leaders during the copy.
                groups[sources..].swap_with_slice(&mut pipes[0].targets);
            }

            let pipes = pipes.iter_mut().map(Some).chain(std::iter::repeat_with(|| None));
            let parts = groups.iter_mut().zip(pipes).enumerate();
            let parts = parts.filter(|(at, _)| party.includes(*at, sources));
            try_join_all(parts.map(async |(at, (group, pipe))| {
                let step = match stage {
                    Stage::CatchUp => {
                        return self.catch_up(group, pipe.expect("it is a source")).await;
                    }
                    Stage::LastRound => return self.round(pipe.expect("it is a source")).await,
                    Stage::Begin => Step::Begin(record(at).into()),
                    Stage::Pause => Step::Pause(self.id),
                    Stage::Commit => Step::Commit(self.id),
                };
                group.call(Request::Step(step), &[]).await.map(drop)
            }))
            .await?;
        }
        Ok(paused_at.elapsed())
    }

    /// Copies rounds until those of all sources are as short as they will get.
    async fn catch_up(&self, source: &mut Participant, pipe: &mut Pipe) -> anyhow::Result<()> {
        await_copies(source).await?;
        let (mut shortest, mut stalled, mut is_behind) = (Duration::MAX, 0, true);
        while self.behind.get() > 0 {
            let began = Instant::now();
            self.round(pipe).await?;
            // This replaces a connection to a node that hangs, which would delay the switch.
            source.facts(0).await?;
            let took = began.elapsed();
            let (is_shorter, fits) =
                (took < shortest / 4 * 3, took.as_millis() < self.pause_ms.into());
            stalled = if fits || took < shortest { 0 } else { stalled + 1 };
            ensure!(
                stalled < STALLED_ROUNDS_MAX,
                "copying the latest changes takes {took:.1?}, which exceeds --max-pause; raise \
                 that, write less, or stop changing very large keys, which are copied whole"
            );
            // A round that a failover has delayed is followed by a long one.
            let is_steady = !is_shorter && took / 2 < shortest;
            let was_behind = is_behind;
            is_behind = !(fits && (took < SHORT_ROUND || is_steady));
            shortest = if fits { took } else { shortest.min(took) };
            self.behind.update(|it| it + usize::from(is_behind) - usize::from(was_behind));
            sleep(RETRY_INTERVAL.saturating_sub(took)).await;
        }
        Ok(())
    }

    async fn round(&self, pipe: &mut Pipe) -> anyhow::Result<()> {
        loop {
            let mut chunks = self.pull(pipe).await?;
            let is_last = chunks.pop().ok_or(SourceLost)? == Reply::Integer(1);
            let loads = pipe.targets.iter_mut().zip(&chunks).filter_map(|(target, chunk)| {
                let Reply::Bulk(chunk) = chunk else { return None };
                self.bytes.update(|bytes| bytes + chunk.len());
                (!chunk.is_empty()).then(|| target.call(Request::Load, chunk))
            });
            try_join_all(loads).await?;
            let (mib, behind) = (self.bytes.get() >> 20, self.behind.get());
            let state = format_args!("copied {mib} MiB; old shards still to catch up: {behind}");
            self.progress.borrow_mut().update(state);
            if is_last {
                return Ok(());
            }
        }
    }

    async fn pull(&self, pipe: &mut Pipe) -> anyhow::Result<Vec<Reply>> {
        let body = serde_json::to_vec(&Request::Pull { id: self.id, number: pipe.pulls })?;
        let began = Instant::now();
        pipe.pulls += 1;
        let call = || pipe.source.call(Method::POST, PATH, MEDIA_TYPE, body.clone().into());
        let backoff = ConstantBuilder::new().with_delay(RETRY_INTERVAL).without_max_times();
        let may_retry = |error: &Error| {
            matches!(error, Error::Response { status: StatusCode::SERVICE_UNAVAILABLE, .. })
                && began.elapsed() < RETRY_TIMEOUT
        };
        match call.retry(backoff).when(may_retry).await {
            Ok(answer) => reply_codec::decode(&answer).context("the reply is malformed"),
            Err(error) if error.is_refusal() => Err(error.into()),
            Err(error) => Err(error).context(SourceLost),
        }
    }
}
