//! Decodes a [stream](crate::keyspace::rdb::stream), with the additions of each [`StreamForm`].
//!
//! ```text
//! consumer  = string: name | seen u64 | active i64 | length | ID*
//! group     = ... | length | consumer* | length | ID*             entries that XNACK released
//! stream    = ... | length | group* | producers
//! producers = duration | size | length | (string | length | (string | ID)*)* | added | duplicates
//! ```
//!
//! A pending list can be too large to hold. So the decoder checks that each pending entry has one
//! owner by comparing sums of hashes of the IDs.

use std::io::BufRead;

use super::chunks::Chunker;
use super::node::{NodeDecoder, NodeEntry};
use super::source::{Fault, Source};
use super::types::StreamForm;
use crate::keyspace::primitives::hash::position;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::varint;
use crate::keyspace::rdb::listpack::Listpack;
use crate::keyspace::rdb::part::element::{Consumer, Element, Group};
use crate::keyspace::values::stream::history::History;
use crate::keyspace::values::stream::id::{ID_BYTES, Id};
use crate::keyspace::values::stream::producers::{Receipt, Window};

/// Shared field names may expand a node to this multiple of its size. With its default settings,
/// Redis stays below 100.
const EXPANSION_MAX: usize = 1024;

/// What is read next.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Nodes,
    Groups,
    Pending,
    Consumers,
    Owned,
    Released,
    Producers,
    Receipts,
    End,
}

/// The progress through one stream.
#[derive(Debug)]
pub(super) struct StreamDecoder {
    form: StreamForm,
    stage: Stage,
    /// How many nodes, IDs or receipts, groups, and consumers or producers are still to be read.
    left: u64,
    groups_left: u64,
    consumers_left: u64,
    history: History,
    node: Option<NodeDecoder>,
    /// The current node or name.
    bytes: Vec<u8>,
    /// The fields of the current entry, or the current idempotent ID.
    texts: Vec<u8>,
    shared_bytes: u64,
    /// The hashes of the group's pending IDs, minus those of the IDs that have an owner.
    unowned: u64,
    has_pending: bool,
    has_unnamed_consumer: bool,
    pub(super) has_producers: bool,
}

impl StreamDecoder {
    pub(super) fn new(form: StreamForm, source: &mut Source<impl BufRead>) -> Result<Self, Fault> {
        Ok(Self {
            form,
            stage: Stage::Nodes,
            left: source.count()?,
            groups_left: 0,
            consumers_left: 0,
            history: History::default(),
            node: None,
            bytes: Vec::new(),
            texts: Vec::new(),
            shared_bytes: 0,
            unowned: 0,
            has_pending: false,
            has_unnamed_consumer: false,
            has_producers: false,
        })
    }

    /// Decodes at most one element. Returns false once the value has ended.
    pub(super) fn advance(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Chunker,
    ) -> Result<bool, Fault> {
        if let Some(node) = self.node.take().filter(|_| !output.is_refused()) {
            return self.read_entry(node, output).map(|()| true);
        }
        let left = match self.stage {
            Stage::Groups => &mut self.groups_left,
            Stage::Consumers | Stage::Producers => &mut self.consumers_left,
            _ => &mut self.left,
        };
        let has_more = *left > 0;
        *left = left.saturating_sub(1);
        match (self.stage, has_more) {
            (Stage::Nodes, true) => self.read_node(source, output)?,
            (Stage::Nodes, false) => self.read_counters(source, output)?,
            (Stage::Groups, true) => self.read_group(source, output)?,
            (Stage::Groups, false) if !output.bounds.level.follows_redis_8_8() => {
                self.skip_producers(source)?;
            }
            (Stage::Groups, false) => self.read_window(source, output)?,
            (Stage::Pending, true) => {
                let (id, time) = (source.array()?, u64::from_le_bytes(source.array()?));
                let count = source.number()?.cast_signed();
                self.unowned = self.unowned.wrapping_add(position(&id));
                output.push(Element::Pending { id: Id::from_bytes(id), time, count });
            }
            (Stage::Pending, false) => {
                (self.consumers_left, self.stage) = (source.count()?, Stage::Consumers);
            }
            (Stage::Consumers, true) => self.read_consumer(source, output)?,
            (Stage::Consumers, false) => {
                self.left = if self.form >= StreamForm::Released { source.count()? } else { 0 };
                self.stage = Stage::Released;
            }
            (Stage::Released, true) => {
                let id = self.read_owned(source)?;
                // Below that level the entry stays with the unnamed consumer.
                if output.bounds.level.follows_redis_8_8() {
                    output.push(Element::Released(id));
                }
            }
            (Stage::Released, false) => self.end_group(output)?,
            (Stage::Producers, true) => {
                output.read_text(source, &mut self.bytes)?;
                (self.left, self.stage) = (source.count()?, Stage::Receipts);
            }
            (Stage::Producers, false) => self.read_receipt_counters(source, output)?,
            (Stage::Receipts, true) => {
                output.read_text(source, &mut self.texts)?;
                let (producer, message) = (&self.bytes, &self.texts);
                output.push(Element::Receipt(Receipt { producer, message, id: read_id(source)? }));
            }
            (Stage::Receipts, false) => self.stage = Stage::Producers,
            (Stage::Owned, true) => output.push(Element::Owned(self.read_owned(source)?)),
            (Stage::Owned, false) => self.stage = Stage::Consumers,
            (Stage::End, _) => return Ok(false),
        }
        Ok(true)
    }

    fn read_node(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Chunker,
    ) -> Result<(), Fault> {
        let id = source.string(&mut self.bytes, ID_BYTES)?.ok();
        let id = id.and_then(|()| self.bytes[..].try_into().ok()).map(Id::from_bytes);
        let id = id.ok_or(Fault::Damaged("invalid ID of a stream node"))?;
        output.read_packed(source, &mut self.bytes)?;
        if !output.is_refused() {
            let node = Listpack::new(&self.bytes).and_then(|entries| NodeDecoder::new(id, entries));
            (self.node, self.shared_bytes) = (Some(node.map_err(invalid_node)?), 0);
        }
        Ok(())
    }

    fn read_entry(&mut self, mut node: NodeDecoder, output: &mut Chunker) -> Result<(), Fault> {
        let (mut bytes, limit) = (0, output.bounds.chunk_bytes_max);
        self.texts.clear();
        let entries = Listpack::new(&self.bytes).map_err(invalid_node)?;
        let found = node.next(entries, |text, is_shared| {
            let text = text.text();
            bytes += text.len() + 1;
            self.shared_bytes += if is_shared { text.len() as u64 } else { 0 };
            if bytes <= limit {
                varint::put_bytes(&mut self.texts, &text);
            }
            Ok(())
        });
        let Some(found) = found.map_err(invalid_node)? else { return Ok(()) };
        self.node = Some(node);
        let shared_max = self.bytes.len().saturating_mul(EXPANSION_MAX);
        output.limit("an expansion of field names", self.shared_bytes, shared_max);
        let NodeEntry::Live(id) = found else { return Ok(()) };
        if id <= self.history.last {
            return Err(Fault::Damaged("stream entries are out of order"));
        }
        if self.history.left == 0 {
            self.history.first = id;
        }
        (self.history.last, self.history.left) = (id, self.history.left + 1);
        output.limit("a stream entry", bytes as u64, limit);
        output.push(Element::Entry { id, texts: &self.texts });
        Ok(())
    }

    fn read_counters(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Chunker,
    ) -> Result<(), Fault> {
        let (count, last_id) = (source.number()?, read_id(source)?);
        let (mut max_deleted_id, mut entries_added) = (Id::MIN, count);
        if self.form >= StreamForm::Counters {
            // The first ID follows from the entries.
            read_id(source)?;
            (max_deleted_id, entries_added) = (read_id(source)?, source.number()?);
        }
        let is_complete = count == self.history.left || output.is_refused();
        let is_countable = (count..=i64::MAX.cast_unsigned()).contains(&entries_added);
        if !is_complete || !is_countable || last_id < self.history.last {
            return Err(Fault::Damaged("the counters of a stream do not match its entries"));
        }
        (self.history.last, self.history.added) = (last_id, entries_added);
        output.push(Element::Counters { last_id, max_deleted_id, entries_added });
        (self.groups_left, self.stage) = (source.count()?, Stage::Groups);
        Ok(())
    }

    fn read_group(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Chunker,
    ) -> Result<(), Fault> {
        output.read_text(source, &mut self.bytes)?;
        let last_id = read_id(source)?;
        let entries_read = match self.form {
            StreamForm::Original => self.history.count_to(last_id),
            _ => Some(source.number()?.cast_signed()).filter(|read| *read != -1),
        };
        if entries_read.is_some_and(i64::is_negative) {
            return Err(Fault::Damaged("a consumer group has read a negative number of entries"));
        }
        let group = Group { name: &self.bytes, last_id, entries_read, is_repeated: false };
        output.push(Element::Group(group));
        (self.left, self.stage) = (source.count()?, Stage::Pending);
        (self.has_pending, self.has_unnamed_consumer) = (self.left > 0, false);
        Ok(())
    }

    fn read_consumer(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Chunker,
    ) -> Result<(), Fault> {
        output.read_text(source, &mut self.bytes)?;
        let seen = u64::from_le_bytes(source.array()?);
        let active = if self.form >= StreamForm::ActiveTime { source.time()? } else { Some(seen) };
        self.has_unnamed_consumer |= self.bytes.is_empty();
        let consumer = Consumer { name: &self.bytes, seen, active, is_repeated: false };
        output.push(Element::Consumer(consumer));
        (self.left, self.stage) = (source.count()?, Stage::Owned);
        Ok(())
    }

    fn read_owned(&mut self, source: &mut Source<impl BufRead>) -> Result<Id, Fault> {
        let id = source.array()?;
        self.unowned = self.unowned.wrapping_sub(position(&id));
        Ok(Id::from_bytes(id))
    }

    fn end_group(&mut self, output: &mut Chunker) -> Result<(), Fault> {
        if self.unowned != 0 {
            return Err(Fault::Damaged("the pending entries of a group and its consumers differ"));
        }
        if self.has_pending && !self.has_unnamed_consumer {
            output.push(Element::OwnersEnd);
        }
        self.stage = Stage::Groups;
        Ok(())
    }

    fn read_window(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Chunker,
    ) -> Result<(), Fault> {
        if self.form < StreamForm::Producers {
            self.stage = Stage::End;
            return Ok(());
        }
        let window = Window::new(source.number()?, source.number()?);
        let window =
            window.ok_or(Fault::Damaged("the IDMP limits of a stream are out of range"))?;
        if window != Window::default() {
            output.push(Element::Window(window));
        }
        (self.consumers_left, self.stage) = (source.count()?, Stage::Producers);
        Ok(())
    }

    fn read_receipt_counters(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Chunker,
    ) -> Result<(), Fault> {
        let (added, duplicates) = (source.number()?, source.number()?);
        if (added, duplicates) != (0, 0) {
            output.push(Element::ReceiptCounters { added, duplicates });
        }
        self.stage = Stage::End;
        Ok(())
    }

    fn skip_producers(&mut self, source: &mut Source<impl BufRead>) -> Result<(), Fault> {
        self.stage = Stage::End;
        if self.form < StreamForm::Producers {
            return Ok(());
        }
        let (_duration, _size) = (source.number()?, source.number()?);
        for _ in 0..source.count()? {
            self.has_producers = true;
            source.skip_string()?;
            for _ in 0..source.count()? {
                source.skip_string()?;
                read_id(source)?;
            }
        }
        let (_added, _duplicates) = (source.number()?, source.number()?);
        Ok(())
    }
}

fn read_id(source: &mut Source<impl BufRead>) -> Result<Id, Fault> {
    Ok(Id { ms: source.number()?, sequence: source.number()? })
}

fn invalid_node(_: Reply) -> Fault {
    Fault::Damaged("invalid listpack of stream entries")
}
