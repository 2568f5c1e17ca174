//! A JSON document as the value of a key, and its encoding in snapshots.
//!
//! ```text
//! value = 0 (null) | 1 (false) | 2 (true) | 3 i64 | 4 u64 | 5 f64 | 6 string
//!       | 7 count u64, value* | 8 count u64, (string, value)*
//! ```
//!
//! It is binary so that no digest depends on how a number is printed.

use std::io::{self, Read, Write};

use super::array::Array;
use super::error::JsonError;
use super::limits::{DEPTH_MAX, DOCUMENT_BYTES_MAX};
use super::object::Object;
use super::tree::Entry;
use super::value::Json;
use crate::keyspace::primitives::encoding::{
    corrupt, read_array, read_bytes, read_u64, write_bytes,
};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::relocation::Relocation;

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const INT: u8 = 3;
const UINT: u8 = 4;
const FLOAT: u8 = 5;
const STRING: u8 = 6;
const ARRAY: u8 = 7;
const OBJECT: u8 = 8;

/// A JSON value within the limits of depth and size.
#[derive(Clone, Debug, Default)]
pub(crate) struct Document {
    root: Json,
}

impl Document {
    /// The type tag in snapshots. It must never change.
    pub(crate) const TAG: u8 = 7;
    pub(crate) const TYPE_NAME: &str = "ReJSON-RL";

    /// Checks the limits, which visits every value.
    pub(crate) fn new(root: Json) -> Result<Self, JsonError> {
        if root.footprint() > DOCUMENT_BYTES_MAX {
            return Err(JsonError::TooLarge(DOCUMENT_BYTES_MAX));
        }
        if root.depth() > DEPTH_MAX { Err(JsonError::TooDeep) } else { Ok(Self { root }) }
    }

    pub(crate) fn root(&self) -> &Json {
        &self.root
    }

    /// Changes the document. The caller keeps it within the limits.
    pub(crate) fn edit<R>(&mut self, change: impl FnOnce(&mut Json) -> R) -> R {
        change(&mut self.root)
    }

    /// Reads and validates the output of [`Content::write_to`].
    pub(crate) fn read_from(input: &mut dyn Read) -> io::Result<Self> {
        read(input, DEPTH_MAX).map(|root| Self { root })
    }

    /// Moves its allocations; see [`Relocation`].
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) {
        self.root.relocate(relocation);
    }
}

impl Content for Document {
    fn type_name(&self) -> &'static str {
        Self::TYPE_NAME
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    /// Clients never see this count. It is never zero, so an empty array or object keeps its key.
    fn len(&self) -> usize {
        self.root.weight()
    }

    fn footprint(&self) -> usize {
        self.root.footprint()
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        write(&self.root, output)
    }
}

fn write(value: &Json, output: &mut dyn Write) -> io::Result<()> {
    let mut tagged = |tag: u8, word: u64| {
        let mut bytes = [tag; 9];
        bytes[1..].copy_from_slice(&word.to_le_bytes());
        output.write_all(&bytes)
    };
    match value {
        Json::Null => output.write_all(&[NULL]),
        Json::Bool(value) => output.write_all(&[if *value { TRUE } else { FALSE }]),
        Json::Int(value) => tagged(INT, value.cast_unsigned()),
        Json::Uint(value) => tagged(UINT, *value),
        Json::Float(value) => tagged(FLOAT, value.to_bits()),
        Json::Str(text) => {
            output.write_all(&[STRING])?;
            write_bytes(text.as_bytes(), output)
        }
        Json::Array(array) => {
            tagged(ARRAY, array.len() as u64)?;
            array.iter().try_for_each(|element| write(element, output))
        }
        Json::Object(object) => {
            tagged(OBJECT, object.len() as u64)?;
            object.iter().try_for_each(|(name, value)| {
                write_bytes(name.as_bytes(), output)?;
                write(value, output)
            })
        }
    }
}

fn read(input: &mut dyn Read, depth_left: usize) -> io::Result<Json> {
    let [tag] = read_array(input)?;
    Ok(match tag {
        NULL => Json::Null,
        FALSE | TRUE => Json::Bool(tag == TRUE),
        INT => Json::Int(read_u64(input)?.cast_signed()),
        UINT => read_u64(input)?.into(),
        FLOAT => Json::float(f64::from_bits(read_u64(input)?))
            .ok_or_else(|| corrupt("JSON number is not finite"))?,
        STRING => read_string(input)?.into(),
        ARRAY | OBJECT if depth_left == 0 => return Err(corrupt("JSON is nested too deeply")),
        ARRAY => {
            let elements = (0..read_u64(input)?).map(|_| read(input, depth_left - 1));
            elements.collect::<io::Result<Array>>()?.into()
        }
        OBJECT => {
            let (mut object, count) = (Object::default(), read_u64(input)?);
            for _ in 0..count {
                object.insert(&read_string(input)?, read(input, depth_left - 1)?);
            }
            if object.len() as u64 != count {
                return Err(corrupt("JSON object repeats a name"));
            }
            object.shrink();
            object.into()
        }
        _ => return Err(corrupt(format!("unknown JSON value type {tag}"))),
    })
}

fn read_string(input: &mut dyn Read) -> io::Result<String> {
    let bytes = read_bytes(input, DOCUMENT_BYTES_MAX)?;
    String::from_utf8(bytes).map_err(|_| corrupt("JSON string is not UTF-8"))
}
