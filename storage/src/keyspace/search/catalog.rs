//! The catalog: the replicated definitions of all indexes, and the progress of their builds.
//!
//! ```text
//! catalog = (analyser u4, database u4 | built_until u64 | list of aliases | list of arguments)*
//! list    = count u64 | (length u32 | bytes)*
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use super::definition::Definition;
use super::stem::Analyser;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::encoding::{
    corrupt, read_array, read_bytes, read_u64, write_bytes,
};
use crate::keyspace::primitives::hash;

/// The value of [`Listing::built_until`] for a complete index: above every position.
pub(crate) const COMPLETE: u64 = 1 << hash::BITS;

/// The replicated state of one index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) definition: Arc<Definition>,
    /// The index reflects the keys below this position of the store.
    pub(crate) built_until: u64,
    pub(crate) aliases: BTreeSet<Vec<u8>>,
}

/// The indexes by database and name. A clone is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Catalog(Arc<BTreeMap<(DbIndex, Vec<u8>), Listing>>);

impl Catalog {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether one catalog is an unchanged clone of the other, in O(1).
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (DbIndex, &Listing)> {
        self.0.iter().map(|((db, _), listing)| (*db, listing))
    }

    /// Returns the indexes of a database, ordered by name.
    pub(crate) fn of(&self, db: DbIndex) -> impl Iterator<Item = &Listing> {
        self.iter().filter(move |(other, _)| *other == db).map(|(_, listing)| listing)
    }

    /// Returns the index with a name or an alias.
    pub(crate) fn find(&self, db: DbIndex, name: &[u8]) -> Option<&Listing> {
        let aliased = || self.of(db).find(|listing| listing.aliases.contains(name));
        self.0.get(&(db, name.to_vec())).or_else(aliased)
    }

    /// Adds an index, or replaces the one with its name.
    pub(crate) fn put(&mut self, db: DbIndex, listing: Listing) {
        Arc::make_mut(&mut self.0).insert((db, listing.definition.name().to_vec()), listing);
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(DbIndex, &[u8]) -> bool) {
        Arc::make_mut(&mut self.0).retain(|(db, name), _| is_kept(*db, name));
    }

    pub(crate) fn encode(&self) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        for (db, listing) in self.iter() {
            output.push((listing.definition.analyser as u8) << 4 | db.get());
            output.extend(listing.built_until.to_le_bytes());
            write_list(listing.aliases.iter(), &mut output)?;
            write_list(listing.definition.words.iter(), &mut output)?;
        }
        Ok(output)
    }

    pub(crate) fn decode(input: &mut &[u8]) -> io::Result<Self> {
        let (mut catalog, encoded) = (Self::default(), *input);
        let malformed = || corrupt("malformed search index");
        while !input.is_empty() {
            let [packed] = read_array(input)?;
            let db = DbIndex::new(packed & 0xf).ok_or_else(malformed)?;
            let analyser = Analyser::from_number(packed >> 4).ok_or_else(malformed)?;
            let built_until = read_u64(input)?.min(COMPLETE);
            let (aliases, words) = (read_list(input)?.into_iter().collect(), read_list(input)?);
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let definition = Definition::parse(&words).map_err(|_| malformed())?;
            let definition = Definition { analyser, ..definition }.into();
            catalog.put(db, Listing { definition, built_until, aliases });
        }
        if catalog.encode()? == encoded { Ok(catalog) } else { Err(malformed()) }
    }
}

fn write_list<'a>(
    mut items: impl ExactSizeIterator<Item = &'a Vec<u8>>,
    output: &mut Vec<u8>,
) -> io::Result<()> {
    output.extend((items.len() as u64).to_le_bytes());
    items.try_for_each(|item| write_bytes(item, output))
}

fn read_list(input: &mut &[u8]) -> io::Result<Vec<Vec<u8>>> {
    (0..read_u64(input)?).map(|_| read_bytes(input, usize::MAX)).collect()
}
