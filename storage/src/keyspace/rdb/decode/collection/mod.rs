//! Decodes lists, sets, sorted sets and hashes. [`Layout`] describes their encodings.

pub(super) mod template;

use std::io::BufRead;

use super::chunks::Chunker;
use super::source::{Fault, Source};
use super::types::{Container, Deadlines, Format, Layout};
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::rdb::encoding::bad_data;
use crate::keyspace::rdb::intset::Intset;
use crate::keyspace::rdb::listpack::{Entry, Listpack, Packed, Position};
use crate::keyspace::rdb::part::element::{Element, Type};
use crate::keyspace::rdb::ziplist::{Ziplist, Zipmap};

const INVALID_SCORE: Fault = Fault::Damaged("a score is not a number");
const INVALID_DEADLINE: Fault = Fault::Damaged("the deadline of a field is out of range");

/// The progress through one collection.
#[derive(Debug)]
pub(super) struct CollectionDecoder {
    layout: Layout,
    /// The elements or packed blocks that are still to be read from the source.
    left: u64,
    earliest_deadline: u64,
    /// The first string of an element, or a packed block.
    first: Vec<u8>,
    second: Vec<u8>,
    /// Where decoding of the packed block has paused.
    paused: Option<(Format, Position)>,
}

impl CollectionDecoder {
    pub(super) fn new(layout: Layout, source: &mut Source<impl BufRead>) -> Result<Self, Fault> {
        let earliest_deadline = match layout.deadlines {
            Deadlines::WithEarliest => u64::from_le_bytes(source.array()?),
            _ => 0,
        };
        let left = if let Container::Packed(_) = layout.container { 1 } else { source.count()? };
        let (first, second) = Default::default();
        Ok(Self { layout, left, earliest_deadline, first, second, paused: None })
    }

    pub(super) fn value_type(&self) -> Type {
        self.layout.value_type
    }

    /// Decodes some elements. Returns false once the value has ended.
    pub(super) fn advance(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Chunker,
    ) -> Result<bool, Fault> {
        if let Some((format, position)) = self.paused.take() {
            return self.unpack(format, Some(position), output).map(|()| true);
        }
        let Some(left) = self.left.checked_sub(1) else { return Ok(false) };
        self.left = left;
        let format = match self.layout.container {
            Container::Strings | Container::TextScores => None,
            Container::Packed(format) => Some(format),
            Container::Ziplists => Some(Format::Ziplist),
            Container::Nodes => match source.number()? {
                1 => None,
                2 => Some(Format::Listpack),
                _ => return Err(Fault::Damaged("invalid kind of list node")),
            },
        };
        if let Some(format) = format {
            output.read_packed(source, &mut self.first)?;
            self.unpack(format, None, output)?;
        } else {
            self.read_element(source, output)?;
        }
        Ok(true)
    }

    fn read_element(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Chunker,
    ) -> Result<(), Fault> {
        let mut deadline = match self.layout.deadlines {
            Deadlines::Absolute => deadline_of(source.number()?, 1)?,
            Deadlines::WithEarliest => deadline_of(source.number()?, self.earliest_deadline)?,
            Deadlines::None | Deadlines::Trailing => None,
        };
        output.read_text(source, &mut self.first)?;
        let element = match self.layout.value_type {
            Type::Zset => {
                let score = self.read_score(source)?;
                Element::Scored(&self.first, score)
            }
            Type::Hash => {
                output.read_text(source, &mut self.second)?;
                if self.layout.deadlines == Deadlines::Trailing {
                    deadline = source.time()?;
                }
                Element::Field { name: &self.first, value: &self.second, deadline }
            }
            _ => Element::Member(&self.first),
        };
        output.push(element);
        Ok(())
    }

    fn read_score(&mut self, source: &mut Source<impl BufRead>) -> Result<f64, Fault> {
        let score = if self.layout.container == Container::TextScores {
            match source.byte()? {
                253 => None,
                254 => Some(f64::INFINITY),
                255 => Some(f64::NEG_INFINITY),
                length => {
                    source.raw(length, &mut self.second)?;
                    double::parse(&self.second)
                }
            }
        } else {
            Some(f64::from_le_bytes(source.array()?))
        };
        score.filter(|score| !score.is_nan()).ok_or(INVALID_SCORE)
    }

    /// Decodes the packed block until it ends or a chunk is full.
    fn unpack(
        &mut self,
        format: Format,
        from: Option<Position>,
        output: &mut Chunker,
    ) -> Result<(), Fault> {
        if output.is_refused() {
            return Ok(());
        }
        let (bytes, layout) = (&self.first[..], self.layout);
        let (paused, error) = match format {
            Format::Listpack => {
                (unpack(Listpack::new(bytes), layout, from, output), "invalid listpack")
            }
            Format::Ziplist => {
                (unpack(Ziplist::new(bytes), layout, from, output), "invalid ziplist")
            }
            Format::Zipmap => (unpack(Zipmap::new(bytes), layout, from, output), "invalid zipmap"),
            Format::Intset => (unpack(Intset::new(bytes), layout, from, output), "invalid intset"),
        };
        self.paused = paused.map_err(|_| Fault::Damaged(error))?.map(|at| (format, at));
        Ok(())
    }
}

/// Decodes a field's deadline from a number that is zero for none, and 1 for the time `first`.
fn deadline_of(number: u64, first: u64) -> Result<Option<u64>, Fault> {
    let Some(offset) = number.checked_sub(1) else { return Ok(None) };
    let deadline = first.checked_add(offset).filter(|time| i64::try_from(*time).is_ok());
    deadline.map(Some).ok_or(INVALID_DEADLINE)
}

fn unpack<'a>(
    entries: Result<impl Packed<'a>, Reply>,
    layout: Layout,
    from: Option<Position>,
    output: &mut Chunker,
) -> Result<Option<Position>, Reply> {
    let mut entries = entries?;
    if let Some(position) = from {
        entries.seek(position);
    }
    while let Some(first) = entries.next()? {
        let name = &first.text();
        match layout.value_type {
            Type::Zset => {
                let score = match entries.expect()? {
                    Entry::Number(score) => Some(score as f64),
                    Entry::String(text) => double::parse(text).filter(|score| !score.is_nan()),
                };
                output.push(Element::Scored(name, score.ok_or_else(bad_data)?));
            }
            Type::Hash => {
                let value = &entries.expect()?.text();
                let has_deadline = layout.deadlines != Deadlines::None;
                let deadline = match has_deadline.then(|| entries.expect()).transpose()? {
                    None | Some(Entry::Number(0)) => None,
                    Some(Entry::Number(time @ 1..)) => Some(time.cast_unsigned()),
                    Some(_) => return Err(bad_data()),
                };
                output.push(Element::Field { name, value, deadline });
            }
            _ => output.push(Element::Member(name)),
        }
        if output.is_full() {
            return Ok(Some(entries.position()));
        }
    }
    Ok(None)
}
