//! Corruption at rest: each kind of damage, in every sector of every file of a stopped node.
//!
//! Recovery must either fail or return everything that was acknowledged. The one exception,
//! documented in the log, is damage to the last batch when nothing follows it. A clean shutdown
//! writes a marker after that batch, which removes the exception.
//!
//! After a failed recovery the node is repaired. It keeps its term and vote, and remembers across
//! restarts that it lacks acknowledged entries.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use raftkv_storage::{Error, snapshot, wal};
use raftkv_test_support::disk::{Corruption, DiskState, SECTOR, SimDisk, Survival};
use raftkv_test_support::random::sample;

use crate::runner::{Runner, Seen, recover, repair};
use crate::script::Script;

const WAL: &str = "/data/A/wal";
const SNAPSHOTS: &str = "/data/A/snapshots";
const IDENTITY: &str = "/data/A/IDENTITY";
const VOTE: &str = "/data/A/VOTE";

/// The location and kind of a corruption.
#[derive(Debug)]
struct Damage {
    path: PathBuf,
    sectors: Range<usize>,
    corruption: Corruption,
}

impl fmt::Display for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, sectors, corruption } = self;
        write!(formatter, "{corruption:?} in sectors {sectors:?} of {}", path.display())
    }
}

/// A stopped node, and its expected contents.
struct Closed {
    disk: SimDisk,
    state: DiskState,
    truth: Seen,
    /// The byte range of the last batch, in the last segment.
    last_batch: (usize, usize),
}

impl Closed {
    fn new(seed: u64, marked: bool) -> Self {
        let script = Script::new(seed, 30);
        let disk = SimDisk::new(seed);
        disk.start_trace();
        let mut runner = Runner::new(&disk, &script);
        runner.run().unwrap();
        let mut opened = runner.opened.take().unwrap();
        if marked {
            opened.wal.mark().unwrap();
        }
        drop(opened);
        let last_batch = last_flush(&disk.take_trace());
        disk.crash(Survival::LoseAll);
        let state = disk.clone_state();
        let truth = Seen::new(&recover(&disk).unwrap());
        Self { disk, state, truth, last_batch }
    }

    /// Restores the disk and applies the corruption. Returns false if that changes nothing.
    fn damage(&self, damage: &Damage) -> bool {
        self.disk.restore(&self.state);
        let corrupt = |sector| self.disk.corrupt(&damage.path, sector, damage.corruption);
        damage.sectors.clone().map(corrupt).fold(false, |any, changed| any | changed)
    }

    /// Corrupts sectors, and returns whether data was lost silently.
    fn recover_after(&self, damage: &Damage) -> Outcome {
        if !self.damage(damage) {
            return Outcome::Untouched;
        }
        let opened = match recover(&self.disk) {
            Ok(opened) => opened,
            Err(error) => {
                self.repair(damage);
                return Outcome::Refused(error);
            }
        };
        if Seen::new(&opened).is_no_less_than(&self.truth) {
            Outcome::Harmless
        } else {
            Outcome::Lost
        }
    }
}

impl Closed {
    /// Returns the files as they were left, with their lengths.
    fn files(&self) -> Vec<(PathBuf, u64)> {
        self.disk.restore(&self.state);
        self.disk.files()
    }

    /// Returns a corruption that recovery refuses for each kind of file, where there is one.
    fn refused(&self) -> Vec<(&'static str, Damage)> {
        let files = self.files();
        let refused = |kind: &'static str| {
            let files = files.iter().filter(|(path, _)| path.starts_with(kind));
            let mut damages = files.map(|(path, bytes)| {
                // A vote is lost only with both of its slots.
                let sectors = if kind == VOTE { *bytes as usize / SECTOR } else { 1 };
                Damage { path: path.clone(), sectors: 0..sectors, corruption: Corruption::Garbage }
            });
            damages.find(|damage| matches!(self.recover_after(damage), Outcome::Refused(_)))
        };
        let kinds = [WAL, SNAPSHOTS, IDENTITY, VOTE].into_iter();
        kinds.filter_map(|kind| Some((kind, refused(kind)?))).collect()
    }

    /// Returns the offsets of a file's header, of each batch or block, and of its end.
    fn parts(&self, path: &Path, bytes: u64) -> Vec<u64> {
        self.disk.restore(&self.state);
        let (place, mut text) = (self.disk.place(path), Vec::new());
        let is_in_use = path.extension().is_none_or(|extension| extension != "tmp");
        let shown = match path {
            path if path.starts_with(WAL) && is_in_use => wal::inspect(place, &mut text),
            path if path.starts_with(SNAPSHOTS) => snapshot::inspect(place, &mut text),
            _ => return vec![0, bytes],
        };
        shown.unwrap();
        let text = String::from_utf8(text).unwrap();
        let offset = |line: &str| line.trim_start().split_once("  ")?.0.parse().ok();
        let mut parts: Vec<u64> = text.lines().filter_map(offset).collect();
        assert!(!parts.is_empty(), "{text}");
        parts.insert(0, 0);
        parts.push(bytes);
        parts
    }

    /// Repairs a directory that recovery has refused.
    fn repair(&self, damage: &Damage) {
        let (what, path) = (damage, &damage.path);
        self.damage(damage);
        let repaired = repair(&self.disk).unwrap_or_else(|error| panic!("{what}: {error}"));
        let seen = Seen::new(&repaired);
        let is_recovering = repaired.recovered.is_recovering;
        drop(repaired);
        self.disk.crash(Survival::LoseAll);
        assert_eq!(seen.hard_state, self.truth.hard_state, "{what}");
        // The log also has the contents of IDENTITY. Corruption of any other file loses data.
        assert!(is_recovering || path.ends_with("IDENTITY"), "{what}");
        if !is_recovering {
            // The node may have to learn its cluster id again.
            let known = Seen { cluster: self.truth.cluster, ..seen.clone() };
            assert!(known.is_no_less_than(&self.truth), "{what}");
        }
        let again = recover(&self.disk).unwrap_or_else(|error| panic!("{what}, again: {error}"));
        assert_eq!(again.recovered.is_recovering, is_recovering, "{what}");
        assert_eq!(Seen::new(&again), seen, "{what}");
    }
}

#[derive(Debug)]
enum Outcome {
    Untouched,
    Refused(Error),
    Harmless,
    Lost,
}

/// Returns what the last flush of a segment has made durable: the last batch.
fn last_flush(trace: &[String]) -> (usize, usize) {
    let line = trace.iter().rev().find(|line| line.starts_with("flush ")).unwrap();
    let (offset, length) = line.rsplit(' ').next().unwrap().split_once('+').unwrap();
    let offset: usize = offset.parse().unwrap();
    (offset, offset + length.parse::<usize>().unwrap())
}

/// Returns whether the error's offset is in a part of the file that the corrupt sector overlaps.
fn is_told(damage: &Damage, parts: &[u64], error: &Error) -> bool {
    let Error::Corrupt { path, offset, .. } = error else { return false };
    let behind = parts.partition_point(|start| start <= offset);
    let (start, Some(end)) = (parts[behind - 1], parts.get(behind)) else { return false };
    let byte = |sector: usize| (sector * SECTOR) as u64;
    *path == damage.path && start < byte(damage.sectors.end) && byte(damage.sectors.start) < *end
}

/// Corrupts every sector of every file in turn. Returns the cases that lost data silently.
fn losses(closed: &Closed) -> Vec<Damage> {
    let (mut refused, mut harmless, mut lost) = (0, 0, Vec::new());
    for (path, bytes) in closed.files() {
        let parts = closed.parts(&path, bytes);
        for sector in 0..(bytes as usize).div_ceil(SECTOR) {
            for corruption in [Corruption::FlipBit, Corruption::Zero, Corruption::Garbage] {
                let damage = Damage { path: path.clone(), sectors: sector..sector + 1, corruption };
                match closed.recover_after(&damage) {
                    Outcome::Untouched => {}
                    Outcome::Harmless => harmless += 1,
                    Outcome::Lost => lost.push(damage),
                    Outcome::Refused(error) => {
                        refused += 1;
                        let is_told = is_told(&damage, &parts, &error);
                        assert!(
                            is_told,
                            "{damage}, with parts at {parts:?}, is reported as: {error}"
                        );
                    }
                }
            }
        }
    }
    println!("{refused} refused, {harmless} harmless, {} lost", lost.len());
    assert!(refused > 0 && harmless > 0);
    lost
}

fn seeds() -> std::ops::Range<u64> {
    100..100 + sample(30)
}

#[test]
fn corruption_after_a_clean_shutdown_is_refused_or_harmless() {
    for seed in seeds() {
        let lost = losses(&Closed::new(seed, true));
        assert!(lost.is_empty(), "seed {seed}: {lost:?}");
    }
}

#[test]
fn without_a_mark_only_damage_to_the_last_batch_is_taken_for_a_torn_write() {
    let mut exceptions = 0;
    for seed in seeds() {
        let closed = Closed::new(seed, false);
        let (start, end) = closed.last_batch;
        let files = closed.files().into_iter().map(|(path, _)| path);
        let last = files.filter(|path| path.extension().is_some_and(|name| name == "wal")).max();
        for damage in losses(&closed) {
            assert!(
                Some(&damage.path) == last.as_ref()
                    && (start / SECTOR..=(end - 1) / SECTOR).contains(&damage.sectors.start),
                "seed {seed}: {damage} went undetected; last batch: {start}..{end} of {last:?}",
            );
            exceptions += 1;
        }
    }
    assert!(exceptions > 0, "the exception is there, and is documented");
}

/// The next repair completes one that crashed at any call.
#[test]
fn a_crash_at_any_call_of_a_repair_loses_no_vote() {
    let mut repairs = BTreeMap::new();
    for seed in seeds() {
        let closed = Closed::new(seed, true);
        for (kind, damage) in closed.refused() {
            let damaged = || {
                closed.damage(&damage);
                closed.disk.calls()
            };
            let start = damaged();
            drop(repair(&closed.disk).unwrap());
            for call in 1..=closed.disk.calls() - start {
                for survival in [Survival::LoseAll, Survival::KeepAll, Survival::Random] {
                    damaged();
                    closed.disk.reseed(call);
                    closed.disk.stop_within(call);
                    drop(repair(&closed.disk));
                    closed.disk.crash(survival);
                    let what = format!("seed {seed}, {damage}, call {call}, {survival:?}");
                    let opened = repair(&closed.disk);
                    let opened = opened.unwrap_or_else(|error| panic!("{what}: {error}"));
                    assert_eq!(opened.recovered.hard_state, closed.truth.hard_state, "{what}");
                    assert!(opened.recovered.is_recovering || kind == IDENTITY, "{what}");
                    *repairs.entry(kind).or_insert(0) += 1;
                }
            }
        }
    }
    println!("repairs after a crash in a repair: {repairs:?}");
    assert_eq!(repairs.len(), 4, "each kind of file was repaired: {repairs:?}");
}
