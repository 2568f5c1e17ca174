//! Collections: the enum of all value types except strings.
//!
//! A new type implements [`Content`], and gets a variant and a snapshot tag here.

use std::io::{self, Read};

use super::content::Content;
use super::hash::Hash;
use super::json::document::Document;
use super::list::List;
use super::relocation::Relocation;
use super::set::Set;
use super::stream::Stream;
use super::zset::Zset;
use crate::keyspace::primitives::digest::Digester;
use crate::keyspace::primitives::encoding::corrupt;

/// A value with multiple elements. A clone shares them.
#[derive(Clone, Debug)]
pub(crate) enum Collection {
    Hash(Hash),
    List(List),
    Set(Set),
    Zset(Zset),
    Stream(Stream),
    Document(Document),
}

/// A concrete collection type, with conversions to and from [`Collection`].
pub(crate) trait Kind: Content + Clone + Default {
    /// Returns the value, if it is of this type.
    fn of(collection: &Collection) -> Option<&Self>;

    /// Returns the value for modification, if it is of this type.
    fn of_mut(collection: &mut Collection) -> Option<&mut Self>;

    /// Converts it to a [`Collection`].
    fn into_collection(self) -> Collection;
}

/// Implements [`Kind`] for types that have a [`Collection`] variant of the same name.
macro_rules! impl_kind {
    ($($kind:ident),*) => {$(
        impl Kind for $kind {
            fn of(collection: &Collection) -> Option<&Self> {
                if let Collection::$kind(value) = collection { Some(value) } else { None }
            }

            fn of_mut(collection: &mut Collection) -> Option<&mut Self> {
                if let Collection::$kind(value) = collection { Some(value) } else { None }
            }

            fn into_collection(self) -> Collection {
                Collection::$kind(self)
            }
        }
    )*};
}

impl_kind!(Hash, List, Set, Zset, Stream, Document);

impl Collection {
    /// Returns the type-independent interface of the value.
    pub(crate) fn content(&self) -> &dyn Content {
        match self {
            Self::Hash(hash) => hash,
            Self::List(list) => list,
            Self::Set(set) => set,
            Self::Zset(zset) => zset,
            Self::Stream(stream) => stream,
            Self::Document(document) => document,
        }
    }

    /// Returns a hash of everything that a client could see.
    pub(crate) fn digest(&self) -> u128 {
        let mut digester = Digester::default();
        self.content().write_to(&mut digester).expect("writing to a digester cannot fail");
        digester.finish()
    }

    /// Returns the type tag in snapshots. Tag 0 ends the keys, and tag 1 is a string.
    pub(crate) fn type_tag(&self) -> u8 {
        match self {
            Self::Hash(_) => Hash::TAG,
            Self::List(_) => List::TAG,
            Self::Set(_) => Set::TAG,
            Self::Zset(_) => Zset::TAG,
            Self::Stream(_) => Stream::TAG,
            Self::Document(_) => Document::TAG,
        }
    }

    /// Reads a value of a type from a snapshot.
    pub(crate) fn read_from(tag: u8, input: &mut dyn Read) -> io::Result<Self> {
        match tag {
            Hash::TAG => Hash::read_from(input).map(Self::Hash),
            List::TAG => List::read_from(input).map(Self::List),
            Set::TAG => Set::read_from(input).map(Self::Set),
            Zset::TAG => Zset::read_from(input).map(Self::Zset),
            Stream::TAG => Stream::read_from(input).map(Self::Stream),
            Document::TAG => Document::read_from(input).map(Self::Document),
            _ => Err(corrupt(format!("unknown value type {tag}"))),
        }
    }

    /// Moves its allocations; see [`Relocation`].
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) {
        match self {
            Self::Hash(hash) => hash.relocate(relocation),
            Self::List(list) => list.relocate(relocation),
            Self::Set(set) => set.relocate(relocation),
            Self::Zset(zset) => zset.relocate(relocation),
            Self::Stream(stream) => stream.relocate(relocation),
            Self::Document(document) => document.relocate(relocation),
        }
    }
}
