//! The elements of a collection in a part, and their encoding.
//!
//! ```text
//! element = 0 member | text                  ·  1 scored member | text | f64
//!         · 2 field | text | text            ·  3 field | text | text | deadline u64
//!         · 4 entry | ID | text of text*     ·  5 counters | last ID | deleted ID | added u64
//!         · 6 group | repeated u8 | text | last ID | entries read i64
//!         · 7 pending | ID | time u64 | count i64
//!         · 8 consumer | repeated u8 | text | seen u64 | active i64
//!         · 9 owned | ID                     ·  10 end of owners
//!         · 11 released | ID                 ·  12 window | duration u64 | size u64
//!         · 13 receipt | text | text | ID    ·  14 receipt counters | added u64 | duplicates u64
//! text    = length varint | bytes
//! ```
//!
//! Numbers are little-endian, and −1 means none. As in an RDB file, a group lists its pending
//! entries before their owners. Until then they belong to the consumer with the empty name.
//! Elements 11 to 14 need feature level 6.

use crate::keyspace::primitives::varint;
use crate::keyspace::values::json::document::Document;
use crate::keyspace::values::stream::id::Id;
use crate::keyspace::values::stream::producers::{Receipt, Window};

/// The type of a value. The numbers are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    String = 0,
    List = 1,
    Set = 2,
    Zset = 3,
    Hash = 4,
    Stream = 5,
    /// Its payload is a [fragment](super::fragment) instead of elements.
    Document = 6,
}

impl Type {
    pub(super) const ALL: [Self; 7] =
        [Self::String, Self::List, Self::Set, Self::Zset, Self::Hash, Self::Stream, Self::Document];

    pub(crate) fn is_mergeable(self) -> bool {
        !matches!(self, Self::String | Self::Document)
    }

    pub(super) fn name(self) -> &'static str {
        ["string", "list", "set", "zset", "hash", "stream", Document::TYPE_NAME][self as usize]
    }
}

/// Encoded elements, or the bytes of a string.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) payload: Vec<u8>,
    /// The number of elements in earlier chunks.
    pub(crate) start: u64,
    pub(crate) is_last: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Element<'a> {
    /// An element of a list or set.
    Member(&'a [u8]),
    Scored(&'a [u8], f64),
    Field {
        name: &'a [u8],
        value: &'a [u8],
        deadline: Option<u64>,
    },
    /// A stream entry. [`Texts`] reads its field names and values.
    Entry {
        id: Id,
        texts: &'a [u8],
    },
    Counters {
        last_id: Id,
        max_deleted_id: Id,
        entries_added: u64,
    },
    Group(Group<'a>),
    /// A pending entry of the preceding group.
    Pending {
        id: Id,
        time: u64,
        count: i64,
    },
    /// A consumer of the preceding group.
    Consumer(Consumer<'a>),
    /// A pending entry that belongs to the preceding consumer.
    Owned(Id),
    /// Removes the group's consumer with the empty name, unless it still has pending entries.
    OwnersEnd,
    /// A pending entry of the preceding group that XNACK has released.
    Released(Id),
    /// The limits for idempotent producers. This and the following come after the groups.
    Window(Window),
    Receipt(Receipt<'a>),
    ReceiptCounters {
        added: u64,
        duplicates: u64,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Group<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) last_id: Id,
    pub(crate) entries_read: Option<i64>,
    /// Whether an earlier part has introduced the group.
    pub(crate) is_repeated: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Consumer<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) seen: u64,
    pub(crate) active: Option<u64>,
    /// Whether an earlier part has introduced the consumer.
    pub(crate) is_repeated: bool,
}

impl Group<'_> {
    pub(crate) fn repeated(self) -> Self {
        Self { is_repeated: true, ..self }
    }
}

impl Consumer<'_> {
    pub(crate) fn repeated(self) -> Self {
        Self { is_repeated: true, ..self }
    }
}

impl Element<'_> {
    /// Returns the length of its longest string.
    pub(crate) fn longest(&self) -> usize {
        match self {
            Self::Member(name)
            | Self::Scored(name, _)
            | Self::Group(Group { name, .. })
            | Self::Consumer(Consumer { name, .. }) => name.len(),
            Self::Field { name, value, .. } => name.len().max(value.len()),
            Self::Entry { texts, .. } => Texts(texts).map(<[u8]>::len).max().unwrap_or(0),
            Self::Receipt(receipt) => receipt.producer.len().max(receipt.message.len()),
            Self::Counters { .. } | Self::Pending { .. } | Self::Owned(_) | Self::OwnersEnd => 0,
            Self::Released(_) | Self::Window(_) | Self::ReceiptCounters { .. } => 0,
        }
    }

    /// Returns whether it is part of a stream's state of idempotent producers.
    pub(crate) fn is_of_producers(&self) -> bool {
        matches!(self, Self::Window(_) | Self::Receipt(_) | Self::ReceiptCounters { .. })
    }

    pub(crate) fn put(self, output: &mut Vec<u8>) {
        match self {
            Self::Member(name) => {
                output.push(0);
                varint::put_bytes(output, name);
            }
            Self::Scored(name, score) => {
                output.push(1);
                varint::put_bytes(output, name);
                output.extend(score.to_le_bytes());
            }
            Self::Field { name, value, deadline } => {
                output.push(2 + u8::from(deadline.is_some()));
                varint::put_bytes(output, name);
                varint::put_bytes(output, value);
                output.extend(deadline.iter().flat_map(|deadline| deadline.to_le_bytes()));
            }
            Self::Entry { id, texts } => {
                output.push(4);
                output.extend(id.to_bytes());
                varint::put_bytes(output, texts);
            }
            Self::Counters { last_id, max_deleted_id, entries_added } => {
                output.push(5);
                output.extend(last_id.to_bytes());
                output.extend(max_deleted_id.to_bytes());
                output.extend(entries_added.to_le_bytes());
            }
            Self::Group(group) => {
                output.extend([6, group.is_repeated.into()]);
                varint::put_bytes(output, group.name);
                output.extend(group.last_id.to_bytes());
                output.extend(group.entries_read.unwrap_or(-1).to_le_bytes());
            }
            Self::Pending { id, time, count } => {
                output.push(7);
                output.extend(id.to_bytes());
                output.extend(time.to_le_bytes());
                output.extend(count.to_le_bytes());
            }
            Self::Consumer(consumer) => {
                output.extend([8, consumer.is_repeated.into()]);
                varint::put_bytes(output, consumer.name);
                output.extend(consumer.seen.to_le_bytes());
                output.extend(consumer.active.unwrap_or(u64::MAX).to_le_bytes());
            }
            Self::Owned(id) | Self::Released(id) => {
                output.push(if let Self::Owned(_) = self { 9 } else { 11 });
                output.extend(id.to_bytes());
            }
            Self::OwnersEnd => output.push(10),
            Self::Window(window) => put_numbers(output, 12, [window.duration_s, window.size]),
            Self::Receipt(receipt) => {
                output.push(13);
                varint::put_bytes(output, receipt.producer);
                varint::put_bytes(output, receipt.message);
                output.extend(receipt.id.to_bytes());
            }
            Self::ReceiptCounters { added, duplicates } => {
                put_numbers(output, 14, [added, duplicates]);
            }
        }
    }
}

fn put_numbers(output: &mut Vec<u8>, tag: u8, numbers: [u64; 2]) {
    output.push(tag);
    output.extend(numbers.map(u64::to_le_bytes).as_flattened());
}

/// Iterates over encoded texts. It stops before malformed bytes, which then remain in the field.
#[derive(Clone, Debug)]
pub(crate) struct Texts<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Texts<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = varint::take(self.0).ok()?;
        let (text, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some(text)
    }
}

impl Texts<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    fn id(&mut self) -> Option<Id> {
        self.array().map(Id::from_bytes)
    }

    fn number(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Takes a number that also fits an `i64`.
    fn natural(&mut self) -> Option<u64> {
        self.number().filter(|number| i64::try_from(*number).is_ok())
    }
}

/// Iterates over encoded elements. It stops before malformed bytes, which then remain in the field.
#[derive(Clone, Debug)]
pub(crate) struct Elements<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    fn next(&mut self) -> Option<Element<'a>> {
        let mut input = Texts(self.0);
        let [tag] = input.array()?;
        let element = match tag {
            0 => Element::Member(input.next()?),
            1 => {
                let (name, score) = (input.next()?, f64::from_bits(input.number()?));
                Element::Scored(name, Some(score).filter(|score| !score.is_nan())?)
            }
            2 | 3 => Element::Field {
                name: input.next()?,
                value: input.next()?,
                deadline: if tag == 3 { Some(input.natural()?) } else { None },
            },
            4 => Element::Entry { id: input.id()?, texts: input.next()? },
            5 => Element::Counters {
                last_id: input.id()?,
                max_deleted_id: input.id()?,
                entries_added: input.natural()?,
            },
            6 => Element::Group(Group {
                is_repeated: input.array()? != [0],
                name: input.next()?,
                last_id: input.id()?,
                entries_read: i64::try_from(input.number()?).ok(),
            }),
            7 => Element::Pending {
                id: input.id()?,
                time: input.number()?,
                count: input.number()?.cast_signed(),
            },
            8 => Element::Consumer(Consumer {
                is_repeated: input.array()? != [0],
                name: input.next()?,
                seen: input.number()?,
                active: Some(input.number()?).filter(|active| *active != u64::MAX),
            }),
            9 => Element::Owned(input.id()?),
            10 => Element::OwnersEnd,
            11 => Element::Released(input.id()?),
            12 => Element::Window(Window::new(input.number()?, input.number()?)?),
            13 => Element::Receipt(Receipt {
                producer: input.next()?,
                message: input.next()?,
                id: input.id()?,
            }),
            14 => Element::ReceiptCounters { added: input.number()?, duplicates: input.number()? },
            _ => return None,
        };
        self.0 = input.0;
        Some(element)
    }
}
