//! The kinds of tokens that can start an operand. They decide the reach of `-`, `~` and `@f:`.

use crate::keyspace::search::terms;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token {
    Word,
    Number,
    Parameter,
    /// A word with wildcards.
    Pattern,
    Phrase,
    /// `-` or `~`.
    Prefix,
    /// The end of a group or of the filter.
    End,
    Other,
}

impl Token {
    pub(super) fn of(text: &[u8]) -> Self {
        match (text, word_length(text)) {
            ([] | [b')', ..] | [b'=', b'>', ..], _) => Self::End,
            ([b'w', b'\'', ..] | [b'*', b'$', ..], _) => Self::Pattern,
            ([b'*', rest @ ..], _) if word_length(rest) > 0 => Self::Pattern,
            ([b'$', ..], _) => Self::Parameter,
            ([b'"' | b'\'', ..], _) => Self::Phrase,
            ([b'-' | b'~', ..], 0) => Self::Prefix,
            (_, length) if length == 0 || text.starts_with(b"ismissing(") => Self::Other,
            (_, length) if text.get(length) == Some(&b'*') => Self::Pattern,
            (_, length) if length == number_length(text) => Self::Number,
            _ => Self::Word,
        }
    }

    /// Returns whether it is one word without wildcards.
    pub(super) fn is_plain(self) -> bool {
        matches!(self, Self::Word | Self::Number | Self::Parameter)
    }
}

/// Returns the length of the word at the start of a text. Unlike in a document, a number is one
/// word with its sign and its fraction.
pub(super) fn word_length(text: &[u8]) -> usize {
    terms::word_length(text).max(number_length(text))
}

fn number_length(text: &[u8]) -> usize {
    let end_of_part = |start: usize, markers: &[&str]| {
        markers.iter().find_map(|marker| {
            let rest = text[start..].strip_prefix(marker.as_bytes())?;
            let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
            (digits > 0).then_some(start + marker.len() + digits)
        })
    };
    let Some(end) = end_of_part(0, &["", "-"]) else { return 0 };
    let end = end_of_part(end, &["."]).unwrap_or(end);
    end_of_part(end, &["e", "E", "e-", "E-"]).unwrap_or(end)
}
