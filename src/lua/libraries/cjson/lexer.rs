//! JSON tokenizer over bytes. Strings need not be UTF-8, and may contain control characters.

use std::borrow::Cow;

use super::number;

#[derive(PartialEq, Eq)]
pub(super) enum Token<'a> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    String(Cow<'a, [u8]>),
    Number(&'a [u8]),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

impl Token<'_> {
    /// Returns the token's name in error messages.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::String(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::End => "T_END",
            Self::Invalid(reason) => reason,
        }
    }
}

pub(super) struct Lexer<'a> {
    text: &'a [u8],
    offset: usize,
    token_offset: usize,
    allows_nonstandard_numbers: bool,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a [u8], allows_nonstandard_numbers: bool) -> Self {
        Self { text, offset: 0, token_offset: 0, allows_nonstandard_numbers }
    }

    /// Returns the position of the last token, or of the fault in it, counted from 1.
    pub(super) fn position(&self) -> usize {
        self.token_offset + 1
    }

    pub(super) fn next_token(&mut self) -> Token<'a> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.text.get(self.offset) {
            self.offset += 1;
        }
        self.token_offset = self.offset;
        let rest = &self.text[self.offset..];
        let (token, length) = match rest.first() {
            None => (Token::End, 0),
            Some(b'{') => (Token::ObjectBegin, 1),
            Some(b'}') => (Token::ObjectEnd, 1),
            Some(b'[') => (Token::ArrayBegin, 1),
            Some(b']') => (Token::ArrayEnd, 1),
            Some(b':') => (Token::Colon, 1),
            Some(b',') => (Token::Comma, 1),
            Some(b'"') => string(rest),
            _ if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            _ if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            _ if rest.starts_with(b"null") => (Token::Null, 4),
            _ => self.number(rest),
        };
        self.offset += length;
        if let Token::Invalid(_) = token {
            self.token_offset = self.offset;
        }
        token
    }

    fn number(&self, text: &'a [u8]) -> (Token<'a>, usize) {
        let is_nonstandard = number::is_nonstandard(text);
        let is_allowed = !is_nonstandard || self.allows_nonstandard_numbers;
        let is_number = matches!(text, [b'-' | b'0'..=b'9', ..]) || is_nonstandard && is_allowed;
        match number::prefix(text) {
            _ if !is_number => (Token::Invalid("invalid token"), 0),
            Some(numeral) if is_allowed => (Token::Number(numeral), numeral.len()),
            _ => (Token::Invalid("invalid number"), 0),
        }
    }
}

/// Reads a string from its opening quote. Returns its length, or the offset of its fault.
fn string(text: &[u8]) -> (Token<'_>, usize) {
    let mut unescaped = Vec::new();
    let mut start = 1;
    while let Some(length) = text[start..].iter().position(|byte| matches!(byte, b'"' | b'\\')) {
        let end = start + length;
        let is_closed = text[end] == b'"';
        if is_closed && unescaped.is_empty() {
            return (Token::String(text[start..end].into()), end + 1);
        }
        unescaped.extend_from_slice(&text[start..end]);
        if is_closed {
            return (Token::String(unescaped.into()), end + 1);
        }
        match escape(&text[end..]) {
            Ok((character, length)) => {
                unescaped.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                start = end + length;
            }
            Err(reason) => return (Token::Invalid(reason), end),
        }
    }
    (Token::Invalid("unexpected end of string"), text.len())
}

/// Reads an escape sequence from its backslash. Returns the character and the sequence's length.
fn escape(text: &[u8]) -> Result<(char, usize), &'static str> {
    const UNIT_BYTES: usize = r"\u0000".len();
    let character = match text.get(1) {
        Some(&byte @ (b'"' | b'\\' | b'/')) => byte.into(),
        Some(b'b') => '\x08',
        Some(b'f') => '\x0c',
        Some(b'n') => '\n',
        Some(b'r') => '\r',
        Some(b't') => '\t',
        Some(b'u') => {
            let units = text.as_chunks::<UNIT_BYTES>().0.iter().map_while(|unit| utf16_unit(unit));
            return match char::decode_utf16(units).next() {
                Some(Ok(character)) => Ok((character, character.len_utf16() * UNIT_BYTES)),
                _ => Err("invalid unicode escape code"),
            };
        }
        _ => return Err("invalid escape code"),
    };
    Ok((character, 2))
}

fn utf16_unit(escape: &[u8]) -> Option<u16> {
    let mut digits = escape.strip_prefix(br"\u")?.iter();
    digits.try_fold(0, |unit, &digit| Some(unit << 4 | char::from(digit).to_digit(16)? as u16))
}
