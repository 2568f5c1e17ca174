//! SORT input: borrowed elements of a list, set or sorted set.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;

use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::reply::{Reply, WRONG_TYPE};
use crate::keyspace::values::collection::Collection;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::list::List;
use crate::keyspace::values::sequence::{Piece, Sharer};
use crate::keyspace::values::set::{self, Set};
use crate::keyspace::values::value::Value;
use crate::keyspace::values::zset::{self, Zset};

#[derive(Clone, Copy, Debug)]
pub(super) enum SortSource<'a> {
    Missing,
    List(&'a List),
    Set(&'a Set),
    Zset(&'a Zset),
}

#[derive(Debug)]
pub(super) enum Element<'a> {
    List(Piece<'a>),
    Set(set::Member<'a>),
    Zset(zset::Member<'a>),
}

impl<'a> SortSource<'a> {
    /// Returns the collection at a key.
    pub(super) fn of(reader: &Reader<'a>, key: &[u8]) -> Result<Self, Reply> {
        let Some(item) = reader.get(key) else { return Ok(Self::Missing) };
        match item.value() {
            Value::Collection(Collection::List(list)) => Ok(Self::List(list)),
            Value::Collection(Collection::Set(set)) => Ok(Self::Set(set)),
            Value::Collection(Collection::Zset(zset)) => Ok(Self::Zset(zset)),
            _ => Err(WRONG_TYPE),
        }
    }

    pub(super) fn len(self) -> usize {
        match self {
            Self::Missing => 0,
            Self::List(list) => list.len(),
            Self::Set(set) => set.len(),
            Self::Zset(zset) => zset.len(),
        }
    }

    pub(super) fn is_set(self) -> bool {
        matches!(self, Self::Set(_))
    }

    /// Returns the elements in a range of positions. `is_back` reverses a collection that has a
    /// defined order.
    pub(super) fn slice(self, range: Range<usize>, is_back: bool) -> Vec<Element<'a>> {
        let from_end = self.len() - range.end..self.len() - range.start;
        let count = range.len();
        match self {
            Self::Missing => Vec::new(),
            Self::List(list) if is_back => {
                list.iter_back_from(from_end.end).take(count).map(Element::List).collect()
            }
            Self::List(list) => {
                list.iter_from(range.start).take(count).map(Element::List).collect()
            }
            Self::Set(set) => set.iter_from(range.start).take(count).map(Element::Set).collect(),
            Self::Zset(zset) if is_back => zset.iter_back(from_end).map(Element::Zset).collect(),
            Self::Zset(zset) => zset.iter(range).map(Element::Zset).collect(),
        }
    }
}

impl<'a> Element<'a> {
    /// Returns the bytes.
    pub(super) fn name(&self) -> Cow<'a, [u8]> {
        match self {
            Self::List(piece) => Cow::Borrowed(piece.as_bytes()),
            Self::Set(member) => member.name(),
            Self::Zset(member) => Cow::Borrowed(member.name()),
        }
    }

    /// Returns the bytes for use in a reply.
    pub(super) fn share(&self, sharer: &mut Sharer) -> Bytes {
        match self {
            Self::List(piece) => sharer.share(piece, 0..piece.as_bytes().len()),
            Self::Set(member) => member.share(sharer),
            Self::Zset(member) => member.share_name(sharer),
        }
    }
}
