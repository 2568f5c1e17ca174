//! The number syntax of C's `strtod`, which CJSON reads in place of JSON's.

/// Whether the text begins with a form that `decode_invalid_numbers(false)` forbids.
pub(super) fn is_nonstandard(text: &[u8]) -> bool {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    text.starts_with(b"+")
        || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..])
        || skip_word(unsigned, "inf").or_else(|| skip_word(unsigned, "nan")).is_some()
}

/// Returns the longest prefix that `strtod` converts.
pub(super) fn prefix(text: &[u8]) -> Option<&[u8]> {
    let unsigned = skip_sign(text);
    let rest = skip_word(unsigned, "0x")
        .and_then(|hex| skip_numeral(hex, u8::is_ascii_hexdigit, "p"))
        .or_else(|| skip_numeral(unsigned, u8::is_ascii_digit, "e"))
        .or_else(|| skip_word(unsigned, "infinity"))
        .or_else(|| skip_word(unsigned, "inf"))
        .or_else(|| skip_nan(unsigned))?;
    Some(&text[..text.len() - rest.len()])
}

fn skip_numeral<'a>(text: &'a [u8], is_digit: fn(&u8) -> bool, marker: &str) -> Option<&'a [u8]> {
    text.strip_prefix(b".").unwrap_or(text).first().filter(|first| is_digit(first))?;
    let rest = skip_while(text, is_digit);
    let rest = rest.strip_prefix(b".").map_or(rest, |fraction| skip_while(fraction, is_digit));
    match skip_word(rest, marker).map(skip_sign) {
        Some(exponent @ [b'0'..=b'9', ..]) => Some(skip_while(exponent, u8::is_ascii_digit)),
        _ => Some(rest),
    }
}

/// Skips `nan` or `nan(payload)`.
fn skip_nan(text: &[u8]) -> Option<&[u8]> {
    let rest = skip_word(text, "nan")?;
    let Some(payload) = rest.strip_prefix(b"(") else { return Some(rest) };
    let end = skip_while(payload, |byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    end.strip_prefix(b")").or(Some(rest))
}

fn skip_sign(text: &[u8]) -> &[u8] {
    if let [b'+' | b'-', rest @ ..] = text { rest } else { text }
}

fn skip_word<'a>(text: &'a [u8], word: &str) -> Option<&'a [u8]> {
    let (start, rest) = text.split_at_checked(word.len())?;
    start.eq_ignore_ascii_case(word.as_bytes()).then_some(rest)
}

fn skip_while(text: &[u8], accepts: fn(&u8) -> bool) -> &[u8] {
    &text[text.iter().take_while(|byte| accepts(byte)).count()..]
}
