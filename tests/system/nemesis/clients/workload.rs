//! Workload generator: unique values on a rotating set of keys.

use std::time::{Duration, Instant};

use raftkv_storage::keyspace::slots::{Shard, slot_of};
use raftkv_test_support::linearizability::{Condition, Op};
use raftkv_test_support::random::Random;

use crate::nemesis::record::Protocol;

/// Keys with this number or a higher one are counters.
const COUNTERS: u32 = 1 << 31;
/// Clients move to new keys at this interval, so that the history of one key stays short enough to
/// be checked.
const EPOCH: Duration = Duration::from_millis(700);
/// The number of keys in each epoch.
const EPOCH_KEYS: u64 = 12;
/// The key numbers of one round, enough for some minutes.
const ROUND_KEYS: u32 = 10_000;
/// One value in this many is large.
const LARGE_ONE_IN: u64 = 40;
const LARGE_BYTES: usize = 6000;

/// Identifies a round in keys and values, so that no two rounds share any.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    pub(crate) number: u64,
    start: Instant,
}

impl Round {
    /// Returns the round that begins now. Its number is the hash tag of its keys, so a shard skips
    /// the numbers that others own.
    pub(crate) fn after(previous: u64, shard: Option<Shard>) -> Self {
        let is_own = |number: &u64| {
            shard.is_none_or(|shard| shard.owner(slot_of(number.to_string().as_bytes())) == shard)
        };
        Self { number: (previous + 1..u64::MAX).find(is_own).unwrap(), start: Instant::now() }
    }

    /// Returns the prefix of all keys of the round.
    pub(crate) fn prefix(self) -> String {
        format!("{{{}}}/", self.number)
    }

    fn epoch(self) -> u64 {
        let passed = self.start.elapsed().as_millis() / EPOCH.as_millis();
        u64::try_from(passed).expect("round time overflows")
    }
}

/// Draws the requests of one client.
#[derive(Debug)]
pub(crate) struct Workload {
    client: u32,
    round: Round,
    pub(crate) random: Random,
    values: u64,
}

/// Returns the name of a key.
pub(crate) fn name(key: u32) -> String {
    let (kind, key) = if key < COUNTERS { ("key", key) } else { ("counter", key - COUNTERS) };
    format!("{{{}}}/{kind}{}", key / ROUND_KEYS, key % ROUND_KEYS)
}

impl Workload {
    pub(crate) fn new(seed: u64, round: Round, client: u32) -> Self {
        let random = Random::for_part(seed, &format!("round {} client {client}", round.number));
        Self { client, round, random, values: 0 }
    }

    fn key(&mut self) -> u32 {
        let key = self.round.epoch() * EPOCH_KEYS + self.random.below_u64(EPOCH_KEYS);
        assert!(key < ROUND_KEYS.into(), "the round has used all its keys");
        u32::try_from(self.round.number * u64::from(ROUND_KEYS) + key).expect("few keys")
    }

    /// Returns a value that is unique within the run.
    pub(crate) fn unique(&mut self) -> Vec<u8> {
        self.values += 1;
        format!("{}.{}.{}.", self.round.number, self.client, self.values).into_bytes()
    }

    fn value(&mut self) -> Vec<u8> {
        let mut value = self.unique();
        let large = self.random.one_in(LARGE_ONE_IN);
        let length = if large { LARGE_BYTES } else { self.random.below_u64(60) as usize };
        value.resize(value.len().max(length), b'.');
        value
    }

    /// Returns the next key and operation. `version` returns the last version that the client has
    /// seen for a key.
    pub(crate) fn next(&mut self, by: Protocol, version: impl Fn(u32) -> Option<u64>) -> (u32, Op) {
        let key = self.key();
        match by {
            Protocol::Http => (key, self.http_op(version(key))),
            Protocol::Resp if self.random.one_in(8) => (COUNTERS + key, Op::Increment(1)),
            Protocol::Resp => (key, self.resp_op()),
        }
    }

    fn http_op(&mut self, version: Option<u64>) -> Op {
        match (self.random.below_u64(10), version) {
            (0..=3, _) => Op::Get,
            (4..=5, Some(version)) => Op::set(self.value()).when(Condition::Version(version)),
            (6, Some(version)) => Op::Delete { condition: Condition::Version(version) },
            (4..=6, None) => Op::set(self.value()).when(Condition::Absent),
            (7, _) => Op::set(self.value()).when(Condition::Present),
            (8, _) => Op::set(self.value()).living(self.ttl()),
            _ => Op::set(self.value()),
        }
    }

    fn resp_op(&mut self) -> Op {
        match self.random.below_u64(16) {
            0..=6 => Op::Get,
            7..=9 => Op::set(self.value()),
            10 => Op::set(self.value()).when(Condition::Absent),
            11 => Op::set(self.value()).when(Condition::Present),
            12 => Op::set(self.value()).living(self.ttl()),
            13 => Op::Delete { condition: Condition::None },
            14 => Op::GetDelete,
            _ => Op::Append(self.unique()),
        }
    }

    /// Returns a time to live, in the unit of the history: microseconds.
    fn ttl(&mut self) -> u64 {
        self.random.within(&(20..1500)) * 1000
    }
}
