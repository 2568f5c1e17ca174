//! Snapshot benchmark: latency at half the peak rate, before, while and after all three nodes write
//! a snapshot.
//!
//! The log is filled almost to the snapshot threshold, and the load triggers it. All nodes then
//! write to one disk at about the same time. Deleting the log and the old snapshot counts as part
//! of the snapshot.
//!
//! A few seconds of disk stall or CPU steal can decide a phase's p99. So the noise probe's figures
//! are printed too, and the clients' figures again without the stalled periods. Snapshots may have
//! caused those stalls, so that is only a best case. The baseline phase is as long as possible, to
//! include rare stalls.
//!
//! The peak rate is measured before and after each round. If other load on the machine has pushed
//! it below the offered rate, the round is repeated.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::group::Group;
use super::phases::{Phase, Watch, with_gaps};
use crate::common::Fallible;
use crate::common::load::{Answer, Pace, measure, measure_each};
use crate::common::noise_probe::{NoiseProbe, Seen, Span};
use crate::common::report::median;

/// What is measured after the snapshots, at least.
const AFTER: Duration = Duration::from_secs(10);
/// How long the peak rate is looked for, each time.
const PEAK_TIME: Duration = Duration::from_secs(3);
/// A time without an answer that is worth mentioning.
const PAUSE: Duration = Duration::from_millis(15);
/// An answer that is worth mentioning.
const SLOW: Duration = Duration::from_millis(30);
/// More log than the search for the peak rate writes.
const PEAK_LOG_BYTES: u64 = 100 << 20;
/// A round counts if of the peak rates before and after it the lower is at least so much of the
/// higher.
const SAME_MACHINE: f64 = 0.75;
/// The peak rate has risen if it is so many times what it was.
const RISES: f64 = 1.1;
/// So many rounds are tried for each that counts.
const TRIES: usize = 3;

/// Prints what clients see of a snapshot.
pub(crate) fn measure_snapshots(gigabytes: f64, rounds: usize) -> Fallible<()> {
    let mut group = Group::start(gigabytes)?;
    let written = write_one(&mut group)?;
    let mut peak = warm_up(&mut group)?;
    let bytes = group.snapshot_bytes()? as f64 / 1e6;
    println!("\n### A snapshot of {bytes:.0} MB on each node, under half of the peak rate\n");
    println!("| round | phase {}", Phase::HEAD);
    println!("|---|---|---|---|---|---|---|---|");
    let mut seen_rounds: Vec<Round> = Vec::new();
    for _ in 0..rounds * TRIES {
        let round = seen_rounds.len() + 1;
        // It may have failed for want of that rate.
        let seen = round_of(&mut group, &peak, written, round);
        let before = std::mem::replace(&mut peak, self::peak(&mut group)?);
        if !is_same_machine(before.per_second, peak.per_second) {
            let failure = seen.err().map(|error| format!(" ({error})")).unwrap_or_default();
            eprintln!("the machine was another one after that round; it does not count{failure}");
            continue;
        }
        let seen = seen?;
        seen.clients.print(round, "");
        seen.calm.print(round, ", calm");
        seen.noise_probe.print(round, ", noise probe");
        seen_rounds.push(seen);
        if seen_rounds.len() == rounds {
            break;
        }
    }
    group.peer.check_leader()?;
    if seen_rounds.is_empty() {
        return Err("the machine never did the same before and after a round".into());
    }
    println!("\ntargets: at most 2 times the p99 before, and no stall above 50 ms");
    conclude("clients", &seen_rounds, |round| &round.clients);
    conclude("clients while disk and CPU are there", &seen_rounds, |round| &round.calm);
    conclude("the noise probe's syncs", &seen_rounds, |round| &round.noise_probe);
    Ok(())
}

/// What was seen in a round.
struct Round {
    clients: Phases,
    /// The same without the times in which the disk stood still, or the CPU was gone.
    calm: Phases,
    noise_probe: Phases,
}

fn conclude(whose: &str, rounds: &[Round], of: impl Fn(&Round) -> &Phases) {
    let ratio = |round| of(round).during.p99_ms / of(round).before.p99_ms;
    let ratios: Vec<f64> = rounds.iter().map(ratio).collect();
    let stall = rounds.iter().map(|round| of(round).longest_stall_ms()).fold(0.0, f64::max);
    println!(
        "{whose}: p99 while snapshots are written {:.2} times that before, the median of \
         {ratios:.2?}; the longest stall {stall:.1} ms",
        median(ratios.clone()),
    );
}

fn is_same_machine(before: f64, after: f64) -> bool {
    before.min(after) >= before.max(after) * SAME_MACHINE
}

/// Has a snapshot written while nothing else happens, and returns how long that takes.
fn write_one(group: &mut Group) -> Fallible<Duration> {
    let watch = Watch::start(group.snapshot_dirs());
    group.pass_snapshot()?;
    let spans = watch.stop().concat();
    let longest = spans.iter().map(|span| span.until - span.from).max();
    longest.ok_or_else(|| "no snapshot was seen".into())
}

/// What the cluster can do at the most.
struct Peak {
    per_second: f64,
    log_bytes_per_second: f64,
}

/// Looks for the peak rate until it rises no more: right after the keyspace was filled it is a
/// quarter too low.
fn warm_up(group: &mut Group) -> Fallible<Peak> {
    let mut before = peak(group)?;
    loop {
        let peak = peak(group)?;
        if peak.per_second < before.per_second * RISES {
            return Ok(peak);
        }
        before = peak;
    }
}

fn peak(group: &mut Group) -> Fallible<Peak> {
    group.approach_snapshot(PEAK_LOG_BYTES)?;
    let (log_bytes, index) = (group.log_bytes(), group.number("last_log_index"));
    let figures = measure(&group.peer, &group.load(Pace::Closed, PEAK_TIME))?;
    eprintln!("peak: {:.0} SET/s", figures.per_second);
    assert!(group.number("last_log_index") > index, "writes are in the log");
    // The generator warms up for a moment longer, which makes for a little more.
    let grown = group.log_bytes().saturating_sub(log_bytes);
    let log_bytes_per_second = grown as f64 / PEAK_TIME.as_secs_f64();
    Ok(Peak { per_second: figures.per_second, log_bytes_per_second })
}

struct Phases {
    before: Phase,
    during: Phase,
    after: Phase,
}

impl Phases {
    fn longest_stall_ms(&self) -> f64 {
        self.during.max_ms.max(self.after.max_ms)
    }

    fn print(&self, round: usize, whose: &str) {
        let Self { before, during, after } = self;
        for (name, phase) in [("before", before), ("snapshots", during), ("after", after)] {
            println!("| {round} | {:<20} {}", format!("{name}{whose}"), phase.cells());
        }
    }
}

/// Has clients write while snapshots are written.
fn round_of(group: &mut Group, peak: &Peak, written: Duration, round: usize) -> Fallible<Round> {
    // A snapshot may take until the log is two thirds longer than it had to be for one. That counts
    // towards the next one, which is due a third later.
    let limit = group.limit()?;
    group.approach_snapshot(limit / 3)?;
    let (watch, noise_probe) = (Watch::start(group.snapshot_dirs()), NoiseProbe::start()?);
    let log_bytes_per_second = peak.log_bytes_per_second / 2.0;
    let third = Duration::from_secs_f64(limit as f64 / 3.0 / log_bytes_per_second);
    let time = third + written.max(third * 2) + AFTER * 2;
    let load = group.load(Pace::Open(peak.per_second / 2.0), time);
    let measured = measure_each(&group.peer, &load);
    let (spans, seen) = (watch.stop(), noise_probe.stop()?);
    let (figures, answers) = measured?;
    if figures.refused > 0 {
        return Err(format!("{} writes were refused", figures.refused).into());
    }
    let nodes = spans.iter().filter(|spans| !spans.is_empty()).count();
    eprintln!("round {round}: {nodes} of {} nodes wrote a whole snapshot", spans.len());
    let spans = spans.concat();
    say_when(&answers, &spans, &seen.taken);
    let standstills = standstills(&seen);
    let is_calm = |answer: &Answer| !standstills.iter().any(|span| span.meets(&span_of(answer)));
    let syncs: Vec<Answer> =
        seen.syncs.iter().map(|sync| Answer { due: sync.from, done: sync.until }).collect();
    let round = Round {
        clients: split(&answers, &spans, |_| true)?,
        calm: split(&answers, &spans, is_calm)?,
        noise_probe: split(&syncs, &spans, |_| true)?,
    };
    eprintln!(
        "the generator was late by {:.2} ms at the p99, and used {:.2} of a core",
        figures.late_p99_us.unwrap_or_default() / 1e3,
        figures.generator_share.unwrap_or_default(),
    );
    Ok(round)
}

/// Returns when the disk stood still or the CPU was gone, each time with as long again: so long it
/// takes under half of the peak rate to catch up, at least.
fn standstills(seen: &Seen) -> Vec<Span> {
    seen.standstills().map(|span| Span { until: span.until + span.length(), ..*span }).collect()
}

/// Returns when a request was under way.
fn span_of(answer: &Answer) -> Span {
    Span { from: answer.due, until: answer.done }
}

/// Says when snapshots were written, when there was no answer, and when the host had the CPU, in
/// seconds from the first answer.
fn say_when(answers: &[Answer], snapshots: &[Span], taken: &[Span]) {
    let Some(first) = answers.first() else { return };
    let after = |at: Instant| at.saturating_duration_since(first.done).as_secs_f64();
    let [written, taken] = [snapshots, taken]
        .map(|spans| spans.iter().map(|span| (after(span.from), after(span.until))));
    let pauses = with_gaps(answers).filter(|(_, gap)| *gap > PAUSE);
    let pauses = pauses.map(|(answer, gap)| (after(answer.done), gap));
    let mut slowest = BTreeMap::<u64, Duration>::new();
    for answer in answers {
        let second = slowest.entry(after(answer.due) as u64).or_default();
        *second = (*second).max(answer.done - answer.due);
    }
    slowest.retain(|_, latency| *latency > SLOW);
    eprintln!(
        "snapshots: {:.1?}; without the CPU: {:.1?}; pauses: {:.2?}; the slowest of each second: \
         {slowest:.0?}",
        written.collect::<Vec<_>>(),
        taken.collect::<Vec<_>>(),
        pauses.collect::<Vec<_>>()
    );
}

/// Sorts answers by whether they came before all of these spans, had to do with one, or neither.
fn split(answers: &[Answer], spans: &[Span], counts: impl Fn(&Answer) -> bool) -> Fallible<Phases> {
    let first = spans.iter().map(|span| span.from).min().ok_or("no snapshot was written")?;
    let meets = |answer: &Answer| spans.iter().any(|span| span.meets(&span_of(answer)));
    let answers = || with_gaps(answers).filter(|(answer, _)| counts(answer));
    let before = answers().filter(|(answer, _)| answer.done < first);
    let during = answers().filter(|(answer, _)| meets(answer));
    let after = answers().filter(|(answer, _)| answer.done >= first && !meets(answer));
    Ok(Phases { before: Phase::of(before)?, during: Phase::of(during)?, after: Phase::of(after)? })
}
