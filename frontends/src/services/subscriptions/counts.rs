//! A table of subscriber counts by topic and name.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftkv_storage::keyspace::pubsub::ChannelKind;

/// The estimated memory that a table needs for one name, without the name itself.
pub(super) const ENTRY_BYTES: usize = 128;

/// The kind of a subscription. Each kind has its own namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Topic {
    /// SUBSCRIBE.
    Channel,
    /// PSUBSCRIBE.
    Pattern,
    /// SSUBSCRIBE.
    Shard,
}

impl Topic {
    /// Every kind, in the order of declaration.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

impl From<ChannelKind> for Topic {
    fn from(kind: ChannelKind) -> Self {
        match kind {
            ChannelKind::Plain => Self::Channel,
            ChannelKind::Shard => Self::Shard,
        }
    }
}

/// One node's number of subscribers to a channel or pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Count {
    /// The namespace of the name.
    pub topic: Topic,
    /// The channel or pattern.
    pub name: Bytes,
    /// Zero when the last subscriber has left.
    pub subscribers: u32,
}

/// The counts of one node. Names without subscribers are not stored.
#[derive(Debug, Default)]
pub(super) struct Counts {
    topics: [BTreeMap<Bytes, u32>; Topic::ALL.len()],
    bytes: usize,
}

impl Counts {
    pub(super) fn get(&self, topic: Topic, name: &[u8]) -> u32 {
        self.topics[topic as usize].get(name).copied().unwrap_or(0)
    }

    /// Stores a count and returns the previous one.
    pub(super) fn set(&mut self, Count { topic, name, subscribers }: &Count) -> u32 {
        let names = &mut self.topics[*topic as usize];
        let previous = if *subscribers == 0 {
            names.remove(name)
        } else {
            self.bytes += ENTRY_BYTES + name.len();
            names.insert(name.clone(), *subscribers)
        };
        self.bytes -= previous.map_or(0, |_| ENTRY_BYTES + name.len());
        previous.unwrap_or(0)
    }

    pub(super) fn iter(&self, topic: Topic) -> impl Iterator<Item = Count> {
        let names = self.topics[topic as usize].iter();
        names.map(move |(name, &subscribers)| Count { topic, name: name.clone(), subscribers })
    }

    pub(super) fn len(&self, topic: Topic) -> usize {
        self.topics[topic as usize].len()
    }

    /// Returns the estimated memory use, which is zero for an empty table.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}
