//! Inputs of ZUNION, ZINTER and ZDIFF: sorted sets, or sets whose members all score 1.

use bytes::Bytes;

use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::members::{self, Merge};
use crate::keyspace::values::sequence::{Sequence, Sharer};
use crate::keyspace::values::set::Set;
use crate::keyspace::values::zset::{self, Member, Zset};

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

    /// Returns a function that finds the score of a member of `first` in this source. It must get
    /// those members in the order of [`Source::members_by_hash`].
    pub(super) fn scores_of(self, first: Self) -> impl FnMut(&[u8]) -> Option<f64> + use<'a> {
        let index = self.index().filter(|_| first.index().is_some());
        let mut merge = index.and_then(|it| Merge::new(it, zset::name_in_index, first.len()));
        move |name| match &mut merge {
            Some(merge) => {
                let entry = merge.find(u32::from_be_bytes(members::head(name)), name)?;
                Some(Member::by_member(entry).score())
            }
            None => self.score(name),
        }
    }

    /// Returns the index by member, if this is a large sorted set.
    fn index(self) -> Option<&'a Sequence> {
        if let Self::Zset(zset) = self { zset.ordered() } else { None }
    }

    /// As [`Source::members`], but a large sorted set returns them in hash order.
    pub(super) fn members_by_hash(self) -> Box<dyn Iterator<Item = (f64, Bytes)> + 'a> {
        let Some(index) = self.index() else { return self.members() };
        let (members, mut sharer) = (index.iter().map(Member::by_member), Sharer::default());
        Box::new(members.map(move |member| (member.score(), member.share_name(&mut sharer))))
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
