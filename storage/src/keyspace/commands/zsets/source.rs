//! Inputs of ZUNION, ZINTER and ZDIFF: sorted sets, or sets whose members all score 1.

use bytes::Bytes;

use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::set::Set;
use crate::keyspace::values::zset::Zset;

/// The members of a key, each with a score.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source<'a> {
    /// There is no such key.
    Missing,
    /// A sorted set.
    Zset(&'a Zset),
    /// A set, whose members all score 1.
    Set(&'a Set),
}

/// Returns the source at a key, or WRONGTYPE.
pub(super) fn source_members<'a>(reader: &Reader<'a>, key: &[u8]) -> Result<Source<'a>, Reply> {
    match reader.kind::<Zset>(key) {
        Ok(zset) => Ok(zset.map_or(Source::Missing, Source::Zset)),
        Err(_) => Ok(reader.kind::<Set>(key)?.map_or(Source::Missing, Source::Set)),
    }
}

impl<'a> Source<'a> {
    pub(super) fn len(self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Zset(zset) => zset.len(),
            Self::Set(set) => set.len(),
        }
    }

    pub(super) fn score(self, name: &[u8]) -> Option<f64> {
        match self {
            Self::Missing => None,
            Self::Zset(zset) => zset.score(name),
            Self::Set(set) => set.contains(name).then_some(1.0),
        }
    }

    /// Returns all members as shared bytes, with their scores.
    pub(super) fn members(self) -> Box<dyn Iterator<Item = (f64, Bytes)> + 'a> {
        match self {
            Self::Missing => Box::new(std::iter::empty()),
            Self::Set(set) => {
                let mut sharer = Sharer::default();
                Box::new(set.iter_from(0).map(move |member| (1.0, member.share(&mut sharer))))
            }
            Self::Zset(zset) => {
                let mut sharer = Sharer::default();
                let members = zset.iter(0..zset.len());
                Box::new(
                    members.map(move |member| (member.score(), member.share_name(&mut sharer))),
                )
            }
        }
    }
}
