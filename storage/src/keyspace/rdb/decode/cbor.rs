//! Converts a CBOR item (RFC 8949) to JSON text. Redis 8.8 stores its documents in CBOR.
//!
//! An array of numbers can be a little-endian typed array (RFC 8746), or one of bfloat16. Its
//! floats are widened exactly. No memory is reserved by a length in the input.

use std::io::Write;

use ciborium_ll::{Decoder, Header, simple};

use crate::keyspace::values::json::limits::DEPTH_MAX;

const MALFORMED: Error = Error::Damaged("a JSON document has malformed CBOR");
const NOT_JSON: Error = Error::Damaged("a JSON document has a CBOR item that JSON lacks");

/// Why an item cannot be converted.
#[derive(Debug)]
pub(super) enum Error {
    Damaged(&'static str),
    /// The item is nested more deeply than a document may be.
    TooDeep,
    /// The text has exceeded its limit, and had this many bytes by then.
    TooLong(usize),
}

/// Returns the text of the one item in `input`.
pub(super) fn to_json(input: &[u8], bytes_max: usize) -> Result<Vec<u8>, Error> {
    let mut converter = Converter { input, text: Vec::new(), bytes_max };
    let header = converter.header()?;
    converter.item(header, 0)?;
    if converter.input.is_empty() { Ok(converter.text) } else { Err(MALFORMED) }
}

struct Converter<'a> {
    input: &'a [u8],
    text: Vec<u8>,
    bytes_max: usize,
}

impl<'a> Converter<'a> {
    fn header(&mut self) -> Result<Header, Error> {
        Decoder::from(&mut self.input).pull().map_err(|_| MALFORMED)
    }

    /// Takes the content of a string. Redis writes none of indefinite length.
    fn content(&mut self, length: Option<usize>) -> Result<&'a [u8], Error> {
        length.and_then(|length| self.input.split_off(..length)).ok_or(MALFORMED)
    }

    fn put(&mut self, text: impl std::fmt::Display) -> Result<(), Error> {
        write!(self.text, "{text}").expect("writing to a vector cannot fail");
        if self.text.len() > self.bytes_max { Err(Error::TooLong(self.text.len())) } else { Ok(()) }
    }

    /// Converts an item that is inside `depth` containers.
    fn item(&mut self, header: Header, depth: usize) -> Result<(), Error> {
        match header {
            Header::Array(_) | Header::Map(_) | Header::Tag(_) if depth >= DEPTH_MAX => {
                Err(Error::TooDeep)
            }
            Header::Positive(number) => self.put(number),
            Header::Negative(number) => self.put(-1 - i128::from(number)),
            Header::Float(number) => self.float(number),
            Header::Simple(simple::FALSE) => self.put(false),
            Header::Simple(simple::TRUE) => self.put(true),
            Header::Simple(simple::NULL) => self.put("null"),
            Header::Text(length) => {
                let string = str::from_utf8(self.content(length)?).map_err(|_| MALFORMED)?;
                self.put(serde_json::Value::from(string))
            }
            Header::Array(length) => {
                self.sequence(['[', ']'], length, |this, header| this.item(header, depth + 1))
            }
            Header::Map(length) => self.sequence(['{', '}'], length, |this, name| {
                let Header::Text(_) = name else { return Err(NOT_JSON) };
                this.item(name, depth + 1)?;
                this.put(':')?;
                let value = this.header()?;
                this.item(value, depth + 1)
            }),
            Header::Tag(tag) => self.typed_array(tag),
            Header::Simple(_) | Header::Bytes(_) => Err(NOT_JSON),
            Header::Break => Err(MALFORMED),
        }
    }

    /// Converts the elements of an array or map. `element` gets the first header of each.
    fn sequence(
        &mut self,
        [open, close]: [char; 2],
        length: Option<usize>,
        element: impl Fn(&mut Self, Header) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.put(open)?;
        for position in 0..length.unwrap_or(usize::MAX) {
            let header = self.header()?;
            if length.is_none() && header == Header::Break {
                break;
            }
            self.put(if position > 0 { "," } else { "" })?;
            element(self, header)?;
        }
        self.put(close)
    }

    fn float(&mut self, number: f64) -> Result<(), Error> {
        // The debug form has the shortest exact digits, and always a fraction or an exponent.
        if number.is_finite() { self.put(format_args!("{number:?}")) } else { Err(NOT_JSON) }
    }

    fn typed_array(&mut self, tag: u64) -> Result<(), Error> {
        use Header::{Float, Positive};
        match tag {
            64 => self.numbers(|bytes| Positive(u8::from_le_bytes(bytes).into())),
            69 => self.numbers(|bytes| Positive(u16::from_le_bytes(bytes).into())),
            70 => self.numbers(|bytes| Positive(u32::from_le_bytes(bytes).into())),
            71 => self.numbers(|bytes| Positive(u64::from_le_bytes(bytes))),
            72 => self.numbers(|bytes| signed(i8::from_le_bytes(bytes).into())),
            77 => self.numbers(|bytes| signed(i16::from_le_bytes(bytes).into())),
            78 => self.numbers(|bytes| signed(i32::from_le_bytes(bytes).into())),
            79 => self.numbers(|bytes| signed(i64::from_le_bytes(bytes))),
            84 => self.numbers(binary16),
            85 => self.numbers(|bytes| Float(f32::from_le_bytes(bytes).into())),
            86 => self.numbers(|bytes| Float(f64::from_le_bytes(bytes))),
            // A bfloat16 is the upper half of a binary32.
            65_536 => {
                self.numbers::<2>(|[low, high]| Float(f32::from_le_bytes([0, 0, low, high]).into()))
            }
            _ => Err(NOT_JSON),
        }
    }

    fn numbers<const N: usize>(&mut self, number: fn([u8; N]) -> Header) -> Result<(), Error> {
        let Header::Bytes(length) = self.header()? else { return Err(MALFORMED) };
        let (numbers, []) = self.content(length)?.as_chunks() else { return Err(MALFORMED) };
        self.put('[')?;
        for (position, bytes) in numbers.iter().enumerate() {
            self.put(if position > 0 { "," } else { "" })?;
            self.item(number(*bytes), 0)?;
        }
        self.put(']')
    }
}

fn signed(number: i64) -> Header {
    u64::try_from(number).map_or(Header::Negative(!number.cast_unsigned()), Header::Positive)
}

/// Decodes the bytes as CBOR's own half-precision float, which is big-endian.
fn binary16([low, high]: [u8; 2]) -> Header {
    Decoder::from(&[0xf9, high, low][..]).pull().expect("any 16 bits are a float")
}
