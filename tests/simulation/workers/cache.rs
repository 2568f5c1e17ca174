//! Cache workload: writes many times `maxmemory`. No write may be refused, and the keys that SWAPDB
//! takes out of the cache must stay. Under `volatile-lru`, so must the cache keys without a TTL.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::keyspace::{ClusterSettings, Reply, View};
use raftkv_test_support::random::Random;

use super::{Heard, Work};
use crate::check::violation;
use crate::clients::TTL_MAX;
use crate::commands::{Command, Commands, words};
use crate::plan::{Plan, SECOND};

pub(crate) const MAXMEMORY: u64 = 400_000;

const TTL_SECONDS: u64 = TTL_MAX / SECOND;

/// Returns whether a run has the policy `volatile-lru`. The modulus is independent of those that
/// choose the kind of run.
fn is_volatile(plan: &Plan) -> bool {
    plan.seed % 7 < 4
}

/// Returns the settings that declare the cache. No other workload uses databases 6 and 7.
pub(crate) fn flags(plan: &Plan) -> ClusterSettings {
    if !plan.workers.contains(&Work::Cacher) {
        return ClusterSettings::default();
    }
    let flags = ClusterSettings::default().with(CacheScope::PREFIXES, b"cache:").unwrap();
    let flags = flags.with(CacheScope::DATABASES, b"7").unwrap();
    match is_volatile(plan) {
        true => flags.with(ClusterSettings::POLICY, b"volatile-lru").unwrap(),
        false => flags,
    }
}

fn commands(lines: &str) -> Vec<Command> {
    lines.split("; ").map(words).collect()
}

/// The figures that the last two replies of a request report.
#[derive(Clone, Copy, Debug)]
enum Probe {
    /// The number of swaps, and the size of database 6.
    Size,
    /// How often this tag was given a TTL, and its TTL.
    Tag(usize),
}

#[derive(Debug)]
pub(crate) struct Cacher {
    random: Random,
    is_volatile: bool,
    probe: Option<Probe>,
    /// The size of database 6 after each number of swaps.
    sizes: BTreeMap<i64, i64>,
    /// The tags that were seen without a TTL, and how often each had been given one by then.
    persistent: BTreeMap<usize, i64>,
}

impl Cacher {
    pub(crate) fn new(random: Random, plan: &Plan) -> Self {
        let (sizes, persistent) = Default::default();
        Self { random, is_volatile: is_volatile(plan), probe: None, sizes, persistent }
    }

    pub(crate) fn next(&mut self) -> Commands {
        if self.is_volatile && self.random.one_in(3) {
            return self.change_tag();
        }
        let [key, read, bytes] = [500, 500, 60_000].map(|end| self.random.below(end));
        let mut write = format!("SETRANGE cache:{key} {bytes} x");
        if self.is_volatile {
            write += &format!("; EXPIRE cache:{key} {TTL_SECONDS}");
        }
        self.probe = None;
        let change = match self.random.below(40) {
            0..5 => return Commands::Pipeline(commands(&format!("STRLEN cache:{read}"))),
            5..15 => return Commands::Pipeline(commands(&write)),
            15 => "SWAPDB 6 7; INCR swaps".to_owned(),
            _ => format!("{write}; SELECT 7; HSET {} f v; SELECT 0", key % 20),
        };
        let lines = format!("{change}; INCRBY swaps 0; SELECT 6; DBSIZE");
        self.probe = Some(Probe::Size);
        Commands::Transaction { seen: Vec::new(), commands: commands(&lines) }
    }

    /// Adds or removes the TTL of a small cache key, which the leader may have chosen to evict.
    fn change_tag(&mut self) -> Commands {
        let tag = self.random.below(4);
        let change = match self.random.below(6) {
            0 => format!("SET cache:tag{tag} v"),
            1 => format!("EXPIRE cache:tag{tag} {TTL_SECONDS}; INCR ttls:{tag}"),
            _ => format!("PERSIST cache:tag{tag}"),
        };
        self.probe = Some(Probe::Tag(tag));
        let lines = format!("{change}; INCRBY ttls:{tag} 0; TTL cache:tag{tag}");
        Commands::Transaction { seen: Vec::new(), commands: commands(&lines) }
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let Heard::Done(replies) = heard else { return };
        if replies.iter().any(|reply| matches!(reply, Reply::Error(_))) {
            violation!("eviction", "a write beside a cache is refused: {replies:?}");
        }
        match (self.probe, *replies) {
            (Some(Probe::Size), [.., Reply::Integer(swaps), Reply::Integer(size)]) => {
                if let Some(old) = self.sizes.insert(*swaps, *size).filter(|old| old != size) {
                    violation!("eviction", "database 6 is no cache, but went from {old} to {size}");
                }
            }
            (Some(Probe::Tag(tag)), [.., Reply::Integer(ttls), Reply::Integer(ttl)]) => {
                if *ttl == -1 {
                    self.persistent.insert(tag, *ttls);
                } else if self.persistent.get(&tag) == Some(ttls) {
                    violation!("eviction", "cache:tag{tag} had no TTL, but is gone");
                }
            }
            _ => {}
        }
    }
}

pub(super) fn check_end(view: &View) {
    if view.used_memory() > MAXMEMORY {
        violation!("eviction", "{} bytes remain above the limit", view.used_memory() - MAXMEMORY);
    }
}
