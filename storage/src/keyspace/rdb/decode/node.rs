//! Decodes the entries in one listpack of a [stream](crate::keyspace::rdb::stream).

use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::rdb::encoding::bad_data;
use crate::keyspace::rdb::listpack::{Entry, Listpack, Packed, Position};
use crate::keyspace::rdb::stream::{DELETED, SAME_FIELDS, elements};
use crate::keyspace::values::stream::id::Id;

/// The progress through one node. It borrows nothing, so each call gets the node's bytes.
#[derive(Debug)]
pub(crate) struct NodeDecoder {
    id: Id,
    /// The field names that entries can share.
    names: Position,
    names_len: i64,
    next: Position,
    /// The live and the deleted entries: as the node claims, and as found so far.
    claimed: (i64, i64),
    found: (i64, i64),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeEntry {
    Live(Id),
    Deleted,
}

impl NodeDecoder {
    pub(in crate::keyspace::rdb) fn new(id: Id, mut entries: Listpack<'_>) -> Result<Self, Reply> {
        let claimed = (entries.number()?, entries.number()?);
        let names_len = entries.number()?;
        let names = entries.position();
        for _ in 0..names_len {
            entries.expect()?;
        }
        if entries.number()? != 0 {
            return Err(bad_data());
        }
        Ok(Self { id, names, names_len, next: entries.position(), claimed, found: (0, 0) })
    }

    /// Decodes the next entry. `visit` gets its field names and values in turn, each with whether
    /// it is one of the shared names.
    pub(in crate::keyspace::rdb) fn next<'a>(
        &mut self,
        mut entries: Listpack<'a>,
        mut visit: impl FnMut(Entry<'a>, bool) -> Result<(), Reply>,
    ) -> Result<Option<NodeEntry>, Reply> {
        let mut names = entries.clone();
        entries.seek(self.next);
        let flags = match entries.next()? {
            Some(Entry::Number(flags)) => flags,
            None if self.found == self.claimed => return Ok(None),
            _ => return Err(bad_data()),
        };
        let id = Id {
            ms: self.id.ms.wrapping_add(entries.number()?.cast_unsigned()),
            sequence: self.id.sequence.wrapping_add(entries.number()?.cast_unsigned()),
        };
        let is_shared = flags & SAME_FIELDS != 0;
        let fields = if is_shared { self.names_len } else { entries.number()? }.max(0);
        names.seek(self.names);
        for _ in 0..fields {
            visit(if is_shared { names.expect() } else { entries.expect() }?, is_shared)?;
            visit(entries.expect()?, false)?;
        }
        if entries.number()? != elements(fields as usize, is_shared) {
            return Err(bad_data());
        }
        self.next = entries.position();
        if flags & DELETED != 0 {
            self.found.1 += 1;
            return Ok(Some(NodeEntry::Deleted));
        }
        self.found.0 += 1;
        if fields == 0 { Err(bad_data()) } else { Ok(Some(NodeEntry::Live(id))) }
    }
}
