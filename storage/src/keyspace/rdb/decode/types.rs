//! RDB versions, and the meaning of each type byte.
//!
//! Redis and Valkey share the formats up to version 11. From there on they assign type bytes
//! independently, and Valkey counts its versions from 80. A later version may give a type byte or
//! an opcode another meaning, so no part of an unknown version is read.

use super::source::Fault;
use crate::keyspace::rdb::part::element::Type;

/// The version of Redis 8.10, which adds hash templates.
pub(crate) const TEMPLATES_VERSION: u16 = 15;
/// The version of Valkey 9.0 and 9.1.
pub(crate) const VALKEY_VERSION: u16 = 80;

/// The server whose type bytes and opcodes the data uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    Redis { has_templates: bool },
    Valkey,
}

impl Dialect {
    /// Returns the dialect of an RDB version, if that version can be read.
    pub(crate) fn of(version: u16) -> Option<Self> {
        match version {
            0..TEMPLATES_VERSION => Some(Self::Redis { has_templates: false }),
            TEMPLATES_VERSION => Some(Self::Redis { has_templates: true }),
            VALKEY_VERSION => Some(Self::Valkey),
            _ => None,
        }
    }
}

/// How a value is encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoding {
    String,
    Collection(Layout),
    Template(TemplateForm),
    Stream(StreamForm),
    /// A JSON document, or another module's value.
    Module,
    /// The array type of Redis 8.8, which raftkv does not have.
    Array,
}

/// The encoding of a list, set, sorted set or hash.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(super) value_type: Type,
    pub(super) container: Container,
    pub(super) deadlines: Deadlines,
}

/// The container of the elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Container {
    /// A count, and the strings of each element. A score is an `f64`.
    Strings,
    /// As `Strings`, but a score is text with a length byte.
    TextScores,
    /// One string in a packed format.
    Packed(Format),
    /// A count of ziplists.
    Ziplists,
    /// A count of nodes. Each is 1 and an element, or 2 and a listpack.
    Nodes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Listpack,
    Ziplist,
    Zipmap,
    Intset,
}

/// How a hash stores the deadlines of its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deadlines {
    None,
    /// A number before each field, or after each value in a listpack. Zero means no deadline.
    Absolute,
    /// As `Absolute`, but the value starts with its earliest deadline. Outside a listpack, the
    /// numbers count from that deadline, starting at 1.
    WithEarliest,
    /// A time after each value.
    Trailing,
}

/// The encoding of a hash whose field names are in a template.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TemplateForm {
    /// Whether the hash carries its template. Otherwise it refers to one of the file's.
    pub(super) has_names: bool,
    /// Whether the values are in one listpack.
    pub(super) is_packed: bool,
}

/// The stream encodings. Each adds to the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamForm {
    /// Redis 5.0.
    Original,
    /// Redis 7.0: counters of added and read entries.
    Counters,
    /// Redis 7.2: the active time of consumers.
    ActiveTime,
    /// Redis 8.6: idempotent producers.
    Producers,
    /// Redis 8.8: pending entries that XNACK has released.
    Released,
}

impl Encoding {
    pub(crate) fn of(type_byte: u8, dialect: Dialect) -> Result<Self, Fault> {
        use Container::{Nodes, Packed, Strings, TextScores, Ziplists};
        use Format::{Intset, Listpack, Ziplist, Zipmap};
        let layout = |value_type, container, deadlines| {
            Self::Collection(Layout { value_type, container, deadlines })
        };
        let plain = |value_type, container| layout(value_type, container, Deadlines::None);
        Ok(match (type_byte, dialect) {
            (0, _) => Self::String,
            (1, _) => plain(Type::List, Strings),
            (2, _) => plain(Type::Set, Strings),
            (3, _) => plain(Type::Zset, TextScores),
            (4, _) => plain(Type::Hash, Strings),
            (5, _) => plain(Type::Zset, Strings),
            (6, _) => return Err(Fault::Damaged("a module value of a Redis 4.0 preview")),
            (7, _) => Self::Module,
            (9, _) => plain(Type::Hash, Packed(Zipmap)),
            (10, _) => plain(Type::List, Packed(Ziplist)),
            (11, _) => plain(Type::Set, Packed(Intset)),
            (12, _) => plain(Type::Zset, Packed(Ziplist)),
            (13, _) => plain(Type::Hash, Packed(Ziplist)),
            (14, _) => plain(Type::List, Ziplists),
            (15, _) => Self::Stream(StreamForm::Original),
            (16, _) => plain(Type::Hash, Packed(Listpack)),
            (17, _) => plain(Type::Zset, Packed(Listpack)),
            (18, _) => plain(Type::List, Nodes),
            (19, _) => Self::Stream(StreamForm::Counters),
            (20, _) => plain(Type::Set, Packed(Listpack)),
            (21, _) => Self::Stream(StreamForm::ActiveTime),
            (22, Dialect::Valkey) => layout(Type::Hash, Strings, Deadlines::Trailing),
            (22, Dialect::Redis { .. }) => layout(Type::Hash, Strings, Deadlines::Absolute),
            (23, Dialect::Redis { .. }) => {
                layout(Type::Hash, Packed(Listpack), Deadlines::Absolute)
            }
            (24, Dialect::Redis { .. }) => layout(Type::Hash, Strings, Deadlines::WithEarliest),
            (25, Dialect::Redis { .. }) => {
                layout(Type::Hash, Packed(Listpack), Deadlines::WithEarliest)
            }
            (26, Dialect::Redis { .. }) => Self::Stream(StreamForm::Producers),
            (27, Dialect::Redis { .. }) => Self::Stream(StreamForm::Released),
            (28, Dialect::Redis { .. }) => Self::Array,
            (29..=32, Dialect::Redis { has_templates: true }) => Self::Template(TemplateForm {
                has_names: matches!(type_byte, 29 | 31),
                is_packed: matches!(type_byte, 29 | 30),
            }),
            _ => return Err(Fault::Unsupported(format!("unknown value type {type_byte}"))),
        })
    }
}
