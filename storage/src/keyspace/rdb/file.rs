//! Streaming reader of RDB files, for imports.
//!
//! ```text
//! file = "REDIS" | 4 digits  ·  "VALKEY" | 3 digits
//!      | (opcode | operands  ·  type | string: key | value)* | 0xff | checksum u64
//! ```
//!
//! The checksum exists from version 5 on, and is zero if the server did not compute it. The same
//! file and limits always give the same records.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, BufRead};

use super::decode::foreign::{self, KEY_METADATA};
use super::decode::source::{Fault, Skipped, Source};
use super::decode::types::{Dialect, Encoding, TEMPLATES_VERSION, VALKEY_VERSION};
use super::decode::{Bounds, Decoder, Refusal, Step, Templates};
use super::export::{AUX, DEADLINE_MS, END, SELECT, TABLE_SIZES};
use super::functions::LIBRARY;
use super::part::{KEY_BYTES_MAX, Limits, OVERHEAD_BYTES, Part};
use super::payload::PAYLOAD_BYTES_MAX;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::primitives::db_index::DbIndex;

/// No version has a type byte from this one on; the opcodes count down from 255.
const OPCODE_MIN: u8 = 224;
/// Redis Enterprise puts this and a number before each key of a database that has values on flash.
const RAM_LRU: u8 = 107;
/// Redis Enterprise can put this and the number of a hash slot before a key.
const SLOT_NUMBER: u8 = 121;
const HASH_TEMPLATE: u8 = 242;
/// Valkey's meaning of the opcode that is [`KEY_METADATA`] in Redis.
const SLOT_IMPORT: u8 = 243;
const SLOT_INFO: u8 = 244;
/// A library as the previews of Redis 7.0 wrote it.
const PREVIEW_LIBRARY: u8 = 246;
const MODULE_AUX: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const DEADLINE_SECONDS: u8 = 253;

/// The reader holds a listpack, intset, library or auxiliary field of up to this size.
pub(super) const BLOCK_BYTES_MAX: usize = 64 << 20;
/// An error shows this much of a key.
const SHOWN_KEY_BYTES: usize = 128;

/// One item of an RDB file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// An auxiliary field, such as `redis-ver`. Auxiliary data of a module is skipped, and reported
    /// under the name `module-aux` with the module's type name as the value.
    Aux {
        /// The name of the field.
        name: Vec<u8>,
        /// Its value.
        value: Vec<u8>,
    },
    /// The source of a function library.
    Library(Vec<u8>),
    /// A value, or a part of a large one. The parts of a key are consecutive.
    Part(Part),
    /// A key that raftkv cannot hold. It can follow parts of that key, none of which is the last.
    Unsupported {
        /// The database.
        db: u64,
        /// The key. It is empty if the key itself is too large to read.
        key: Vec<u8>,
        /// The type or the limit.
        reason: String,
    },
    /// Metadata that raftkv cannot hold. It follows the last part of its key.
    Dropped {
        /// The database.
        db: u64,
        /// The key.
        key: Vec<u8>,
        /// The kind of metadata.
        what: &'static str,
    },
}

/// Why a file cannot be read: damage, truncation, an unknown version, or an I/O error.
#[derive(Debug)]
pub struct ReadError {
    /// How many bytes had been read when the error was found.
    pub offset: u64,
    key: Option<Vec<u8>>,
    fault: Fault,
}

impl ReadError {
    /// Returns the error of the input, if that failed.
    #[must_use]
    pub fn io_error(&self) -> Option<&io::Error> {
        if let Fault::Io(error) = &self.fault { Some(error) } else { None }
    }

    /// Returns whether the input ended before the file did.
    #[must_use]
    pub fn is_truncation(&self) -> bool {
        matches!(self.fault, Fault::Truncated | Fault::TruncatedString { .. })
    }

    /// Returns whether the file may be intact, but has a version, a value type or an opcode that
    /// this reader does not know, or hash templates that exceed its limits.
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        matches!(self.fault, Fault::Unsupported(_))
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "cannot read RDB data at offset {}", self.offset)?;
        if let Some(key) = &self.key {
            let shown = &key[..key.len().min(SHOWN_KEY_BYTES)];
            let more = if shown.len() < key.len() { "..." } else { "" };
            write!(formatter, ", in key \"{}{more}\"", shown.escape_ascii())?;
        }
        write!(formatter, ": {}", self.fault)
    }
}

impl std::error::Error for ReadError {}

/// Reads an RDB file record by record, in bounded memory.
pub struct FileReader<R> {
    source: Source<R>,
    limits: Limits,
    level: FeatureLevel,
    dialect: Dialect,
    has_checksum: bool,
    templates: Templates,
    db: u64,
    /// The current key, and the metadata from the opcodes before it.
    key: Vec<u8>,
    deadline_ms: Option<u64>,
    has_metadata: bool,
    /// Present while a value is being read.
    decoder: Option<Decoder>,
    dropped: VecDeque<Record>,
    has_ended: bool,
    has_failed: bool,
}

impl<R> fmt::Debug for FileReader<R> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("FileReader").field("db", &self.db).finish_non_exhaustive()
    }
}

impl<R: BufRead> FileReader<R> {
    /// Reads the header.
    ///
    /// # Errors
    ///
    /// If the input is not an RDB file, or its version is too new.
    pub fn new(input: R, limits: Limits) -> Result<Self, ReadError> {
        let mut source = Source::with_checksum(input);
        let (version, dialect) =
            read_header(&mut source).map_err(|fault| ReadError { offset: 0, key: None, fault })?;
        Ok(Self {
            source,
            limits,
            level: FeatureLevel::V4,
            dialect,
            has_checksum: version >= 5,
            templates: Templates::default(),
            db: 0,
            key: Vec::new(),
            deadline_ms: None,
            has_metadata: false,
            decoder: None,
            dropped: VecDeque::new(),
            has_ended: false,
            has_failed: false,
        })
    }

    /// Sets the feature level of the cluster that will store the parts; the default is 4. Below
    /// level 6, idempotent producers are dropped, and entries that XNACK has released belong to a
    /// consumer with an empty name.
    #[must_use]
    pub fn for_level(self, level: FeatureLevel) -> Self {
        Self { level, ..self }
    }

    /// Returns how many bytes have been read.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.source.offset()
    }

    /// Returns the next record, or `None` once the file has ended with a correct checksum. The
    /// input then continues directly after the file.
    ///
    /// # Errors
    ///
    /// If the file is damaged or the input fails. Every later call fails too.
    pub fn next_record(&mut self) -> Result<Option<Record>, ReadError> {
        self.read_record().map_err(|fault| {
            self.has_failed = true;
            let is_in_key = self.decoder.take().is_some() || !self.key.is_empty();
            let key = is_in_key.then(|| std::mem::take(&mut self.key));
            ReadError { offset: self.offset(), key, fault }
        })
    }

    fn read_record(&mut self) -> Result<Option<Record>, Fault> {
        if self.has_failed {
            return Err(Fault::Damaged("an earlier read has failed"));
        }
        let mut record = self.dropped.pop_front();
        while record.is_none() && !self.has_ended {
            record = match &mut self.decoder {
                Some(decoder) => {
                    let step = decoder.next(&mut self.source, &mut self.templates)?;
                    self.record_of(step)
                }
                None => self.read_opcode()?,
            };
        }
        Ok(record)
    }

    fn read_opcode(&mut self) -> Result<Option<Record>, Fault> {
        let source = &mut self.source;
        match source.byte()? {
            HASH_TEMPLATE if self.dialect == (Dialect::Redis { has_templates: true }) => {
                self.templates.define(source)?;
            }
            KEY_METADATA if self.dialect != Dialect::Valkey => {
                foreign::skip_key_metadata(source)?;
                self.has_metadata = true;
            }
            SLOT_IMPORT => {
                // The name of the job, and its ranges of slots.
                source.skip_string()?;
                let ranges = source.count()?;
                skip_numbers(source, 2 * ranges)?;
            }
            SLOT_INFO => skip_numbers(source, 3)?,
            LIBRARY => return Ok(Some(Record::Library(read_block(source)?))),
            PREVIEW_LIBRARY => return Ok(Some(Record::Library(read_preview_library(source)?))),
            MODULE_AUX => {
                let value = foreign::skip_module(source)?.into_bytes();
                return Ok(Some(Record::Aux { name: b"module-aux".to_vec(), value }));
            }
            IDLE_TIME | RAM_LRU | SLOT_NUMBER => skip_numbers(source, 1)?,
            FREQUENCY => source.byte().map(drop)?,
            AUX => {
                let (name, value) = (read_block(source)?, read_block(source)?);
                return Ok(Some(Record::Aux { name, value }));
            }
            TABLE_SIZES => skip_numbers(source, 2)?,
            DEADLINE_MS => self.deadline_ms = source.time()?,
            DEADLINE_SECONDS => {
                let seconds = i32::from_le_bytes(source.array()?);
                self.deadline_ms = Some(u64::try_from(seconds).unwrap_or(0) * 1000);
            }
            SELECT => self.db = source.number()?,
            END => self.read_checksum()?,
            opcode @ OPCODE_MIN.. => {
                return Err(Fault::Unsupported(format!("unknown opcode {opcode}")));
            }
            type_byte => self.begin_value(type_byte)?,
        }
        Ok(None)
    }

    fn begin_value(&mut self, type_byte: u8) -> Result<(), Fault> {
        // The key is read first, so that the error for an unknown type can name it.
        let read = self.source.string(&mut self.key, 16 * KEY_BYTES_MAX);
        if read.is_err() {
            self.key.clear();
        }
        let encoding = Encoding::of(type_byte, self.dialect)?;
        let key_bytes = match read? {
            Ok(()) => self.key.len() as u64,
            Err(Skipped(bytes)) => bytes,
        };
        let Limits { value_bytes_max, part_bytes, part_bytes_max } = self.limits;
        let part_bytes_max = part_bytes_max.min(PAYLOAD_BYTES_MAX);
        let bounds = Bounds {
            string_bytes_max: value_bytes_max,
            element_bytes_max: value_bytes_max,
            packed_bytes_max: BLOCK_BYTES_MAX.max(part_bytes_max.min(value_bytes_max)),
            chunk_bytes: part_bytes,
            chunk_bytes_max: part_bytes_max.saturating_sub(OVERHEAD_BYTES + self.key.len()),
            level: self.level,
        };
        let decoder = self.decoder.insert(Decoder::new(encoding, bounds));
        if DbIndex::new(self.db).is_none() {
            decoder.refuse(Refusal::Database(self.db));
        }
        let limit = KEY_BYTES_MAX.min(part_bytes_max.saturating_sub(OVERHEAD_BYTES));
        if key_bytes > limit as u64 {
            decoder.refuse(Refusal::Size { what: "a key", bytes: key_bytes, limit });
        }
        Ok(())
    }

    fn record_of(&mut self, step: Step) -> Option<Record> {
        let (db, deadline_ms) = (self.db, self.deadline_ms);
        let key = match &step {
            Step::Chunk(_, chunk) if !chunk.is_last => self.key.clone(),
            _ => self.end_value(matches!(step, Step::Chunk(..))),
        };
        match step {
            Step::Chunk(value_type, chunk) => {
                let db = DbIndex::new(db).expect("keys of other databases are refused");
                Some(Record::Part(Part::new(db, key, deadline_ms, value_type, chunk)))
            }
            Step::Refused(refusal) => {
                Some(Record::Unsupported { db, key, reason: refusal.to_string() })
            }
            Step::Empty => None,
        }
    }

    /// Forgets the current value, and returns its key.
    fn end_value(&mut self, is_kept: bool) -> Vec<u8> {
        let has_producers = self.decoder.as_ref().is_some_and(Decoder::has_dropped_producers);
        for (is_present, what) in [
            (self.has_metadata, "key metadata of a module"),
            (has_producers, "the state of idempotent producers (IDMP)"),
        ] {
            if is_present && is_kept {
                self.dropped.push_back(Record::Dropped {
                    db: self.db,
                    key: self.key.clone(),
                    what,
                });
            }
        }
        (self.decoder, self.deadline_ms, self.has_metadata) = (None, None, false);
        std::mem::take(&mut self.key)
    }

    fn read_checksum(&mut self) -> Result<(), Fault> {
        let computed = self.source.take_checksum()?.expect("a file has one end");
        if self.has_checksum {
            let stored = u64::from_le_bytes(self.source.array()?);
            self.source.release()?;
            if stored != 0 && stored != computed {
                return Err(Fault::Other(format!(
                    "the checksum is {stored:016x}, but the data before it has {computed:016x}"
                )));
            }
        }
        self.has_ended = true;
        Ok(())
    }
}

fn read_header(source: &mut Source<impl BufRead>) -> Result<(u16, Dialect), Fault> {
    const NOT_RDB: Fault = Fault::Damaged("it does not start with an RDB header");
    let header = source.array::<9>()?;
    let (digits, is_valkey) = match &header {
        [b'R', b'E', b'D', b'I', b'S', digits @ ..] => (&digits[..], false),
        [b'V', b'A', b'L', b'K', b'E', b'Y', digits @ ..] => (&digits[..], true),
        _ => return Err(NOT_RDB),
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(NOT_RDB);
    }
    let version = digits.iter().fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0'));
    match Dialect::of(version) {
        Some(dialect) if version > 0 && is_valkey == (dialect == Dialect::Valkey) => {
            Ok((version, dialect))
        }
        _ => Err(Fault::Unsupported(format!(
            "RDB version {version} is not supported; raftkv reads versions 1 to \
             {TEMPLATES_VERSION} (Redis 8.10) and {VALKEY_VERSION} (Valkey 9.1)"
        ))),
    }
}

fn skip_numbers(source: &mut Source<impl BufRead>, count: u64) -> Result<(), Fault> {
    (0..count).try_for_each(|_| source.number().map(drop))
}

fn read_block(source: &mut Source<impl BufRead>) -> Result<Vec<u8>, Fault> {
    let mut block = Vec::new();
    match source.string(&mut block, BLOCK_BYTES_MAX)? {
        Ok(()) => Ok(block),
        Err(Skipped(bytes)) => Err(Fault::Other(format!(
            "a library or auxiliary field of {bytes} bytes exceeds {BLOCK_BYTES_MAX} bytes"
        ))),
    }
}

/// Reads a name, an engine, an optional description and code. Adds the first line that releases
/// require.
fn read_preview_library(source: &mut Source<impl BufRead>) -> Result<Vec<u8>, Fault> {
    let (name, engine) = (read_block(source)?, read_block(source)?);
    if source.number()? != 0 {
        source.skip_string()?;
    }
    let code = read_block(source)?;
    Ok([&b"#!"[..], &engine, b" name=", &name, b"\n", &code].concat())
}
