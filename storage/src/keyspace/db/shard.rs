//! Fixed shards: the division of the hash slots, and the record that gives a Raft group its share.
//!
//! ```text
//! record = index u16 | count u16 | deployment u128 | owner u128 | epoch u64 | claimed at u64
//!          [ | founded at u64 ]
//! ```
//!
//! Integers are little-endian, and an owner of zero is none. The last field needs feature level 8,
//! and is omitted if it is zero.

use std::cmp::Reverse;
use std::fmt;
use std::ops::RangeInclusive;

use crate::keyspace::primitives::encoding::{read_array, read_u64};
use crate::types::ClusterId;

const SLOTS: u32 = 16_384;

/// One of a deployment's equal slot ranges, divided as by `redis-cli --cluster create`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Shard {
    index: u16,
    count: u16,
}

impl Shard {
    /// The most shards of a deployment.
    pub const COUNT_MAX: u16 = 256;

    /// Returns `None` unless there are 2 to [`Shard::COUNT_MAX`] shards, and `index` is below that.
    #[must_use]
    pub fn new(index: u16, count: u16) -> Option<Self> {
        ((2..=Self::COUNT_MAX).contains(&count) && index < count).then_some(Self { index, count })
    }

    /// Returns the shard's number, from zero.
    #[must_use]
    pub fn index(self) -> u16 {
        self.index
    }

    /// Returns the number of shards in the deployment.
    #[must_use]
    pub fn count(self) -> u16 {
        self.count
    }

    /// Returns all shards of the deployment, in order.
    pub fn all(self) -> impl Iterator<Item = Self> {
        (0..self.count).map(move |index| Self { index, ..self })
    }

    /// Returns the shard's slots.
    #[must_use]
    pub fn slots(self) -> RangeInclusive<u16> {
        let count = u32::from(self.count);
        let first = |index: u16| ((2 * SLOTS * u32::from(index) + count) / (2 * count)) as u16;
        first(self.index)..=first(self.index + 1) - 1
    }

    /// Returns the deployment's shard that has a slot, which must be below 16,384.
    #[inline(always)]
    #[must_use]
    pub fn owner(self, slot: u16) -> Self {
        let index = (2 * u64::from(slot) + 1) * u64::from(self.count) / u64::from(2 * SLOTS);
        Self { index: index as u16, ..self }
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "shard {} of {}", self.index, self.count)
    }
}

/// The replicated record that a keyspace is one shard of a deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ShardRecord {
    /// The shard.
    pub shard: Shard,
    /// The ID that all shards of the deployment share.
    pub deployment: ClusterId,
    /// The group that may serve the slots. A restored group has another ID, and must claim them.
    pub owner: Option<ClusterId>,
    /// Rises when the operator replaces an owner.
    pub epoch: u64,
    /// The log time of the claim.
    pub claimed_ms: u64,
    /// The time of the first claim in this succession of owners. A copy of a deployment begins its
    /// own succession. Zero in a first claim with epoch 0, and if the time is unknown. If the
    /// highest bit is set, the other bits are only an upper bound.
    pub founded_ms: u64,
}

impl ShardRecord {
    /// Returns the record of data that no group has claimed.
    #[must_use]
    pub fn new(shard: Shard, deployment: ClusterId) -> Self {
        Self { shard, deployment, owner: None, epoch: 0, claimed_ms: 0, founded_ms: 0 }
    }

    /// Orders the claims of one succession: the highest epoch wins, and within it the first claim.
    #[must_use]
    pub fn rank(&self) -> impl Ord + Copy + use<> {
        (self.epoch, Reverse(self.claimed_ms), self.owner)
    }

    /// Returns the stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let shard = [self.shard.index, self.shard.count].map(u16::to_le_bytes);
        let ids = [self.deployment.0, self.owner.map_or(0, |id| id.0)].map(u128::to_le_bytes);
        let claim = [self.epoch, self.claimed_ms].map(u64::to_le_bytes);
        let founded = Vec::from_iter((self.founded_ms > 0).then(|| self.founded_ms.to_le_bytes()));
        [shard.concat(), ids.concat(), claim.concat(), founded.concat()].concat()
    }

    /// Decodes the output of [`ShardRecord::encode`]. Returns `None` for malformed input.
    #[must_use]
    pub fn decode(mut input: &[u8]) -> Option<Self> {
        let input = &mut input;
        let mut number = || read_array(input).ok().map(u16::from_le_bytes);
        let shard = Shard::new(number()?, number()?)?;
        let mut id = || read_array(input).ok().map(u128::from_le_bytes).map(ClusterId);
        let (deployment, owner) = (id()?, Some(id()?).filter(|id| id.0 != 0));
        let (epoch, claimed_ms) = (read_u64(input).ok()?, read_u64(input).ok()?);
        let founded_ms =
            if input.is_empty() { 0 } else { read_u64(input).ok().filter(|it| *it > 0)? };
        input.is_empty().then_some(Self { shard, deployment, owner, epoch, claimed_ms, founded_ms })
    }
}
