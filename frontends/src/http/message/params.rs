//! Request parameter parsing: the key in the path, the query string and the content headers.
//!
//! Parsing is strict. Ignoring a misspelled parameter or condition could list every key instead of
//! a prefix, or turn a compare-and-set into an overwrite.

use std::borrow::Cow;

use axum::http::header::{
    ACCEPT, CONTENT_ENCODING, CONTENT_RANGE, CONTENT_TYPE, HeaderName, ORIGIN, TRANSFER_ENCODING,
};
use axum::http::{HeaderMap, StatusCode, Uri};
use bytes::Bytes;
use percent_encoding::percent_decode;
use raftkv_storage::keyspace::DbIndex;

use super::error::Failure;

/// The longest key, as for the Redis protocol.
pub(crate) const MAX_KEY_BYTES: usize = 64 << 10;

/// Returns the bytes that percent-encoded text stands for; a `%` must be followed by two
/// hexadecimal digits.
pub(crate) fn decode(text: &[u8]) -> Option<Bytes> {
    let mut rest = text.iter();
    while let Some(byte) = rest.next() {
        let mut hex = || rest.next().is_some_and(u8::is_ascii_hexdigit);
        if *byte == b'%' && !(hex() && hex()) {
            return None;
        }
    }
    Some(Vec::from(Cow::from(percent_decode(text))).into())
}

/// Returns the key in the path: all that follows `/kv/`.
pub(crate) fn key(uri: &Uri) -> Result<Bytes, Failure> {
    let Some(encoded) = uri.path().strip_prefix("/kv/") else { return Err(Failure::UnknownRoute) };
    let Some(key) = decode(encoded.as_bytes()) else {
        return Err(Failure::Invalid("invalid_key", "invalid percent-encoding in the key".into()));
    };
    if key.is_empty() {
        return Err(Failure::Invalid("invalid_key", "the key must not be empty".into()));
    }
    if key.len() > MAX_KEY_BYTES {
        return Err(Failure::KeyTooLong);
    }
    Ok(key)
}

/// Returns the values of the parameters `names`, in the order of the names. A `+` is a space, as in
/// forms.
pub(crate) fn query<const N: usize>(
    uri: &Uri,
    names: [&str; N],
) -> Result<[Option<Bytes>; N], Failure> {
    let invalid = |message: String| Failure::Invalid("invalid_query", message);
    let mut values = [const { None }; N];
    for pair in uri.query().unwrap_or("").split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let Some(at) = names.iter().position(|known| *known == name) else {
            let name: String = name.chars().take(64).collect();
            let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            return Err(invalid(format!("unknown parameter {name:?}; this request takes {known}")));
        };
        if values[at].is_some() {
            return Err(invalid(format!("{name} is given twice")));
        }
        let Some(value) = decode(value.replace('+', " ").as_bytes()) else {
            return Err(invalid(format!("invalid percent-encoding in {name}")));
        };
        values[at] = Some(value);
    }
    Ok(values)
}

/// Fails with `advice` if the query has a parameter that belongs to a similar request.
pub(crate) fn refuse(uri: &Uri, name: &str, advice: &str) -> Result<(), Failure> {
    if uri.query().unwrap_or("").split('&').any(|pair| pair.split('=').next() == Some(name)) {
        return Err(Failure::Invalid("invalid_query", format!("the parameter {name} {advice}")));
    }
    Ok(())
}

/// Returns a whole number out of a parameter, if it is within bounds.
pub(crate) fn number(value: &[u8], least: u64, most: u64) -> Option<u64> {
    let text = std::str::from_utf8(value).ok()?;
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| text.parse().ok()).flatten().filter(|number| (least..=most).contains(number))
}

/// Parses the `db` parameter, which defaults to 0.
pub(crate) fn database(value: Option<&[u8]>) -> Result<DbIndex, Failure> {
    let Some(value) = value else { return Ok(DbIndex::ZERO) };
    number(value, 0, u64::MAX).and_then(DbIndex::new).ok_or_else(|| {
        let message = format!("db must be a whole number from 0 to {}", DbIndex::COUNT - 1);
        Failure::Invalid("invalid_query", message)
    })
}

/// Refuses a write whose headers would otherwise be ignored at the cost of data: a partial update
/// (RFC 9110, section 14.5), or a transfer coding that is not decoded (RFC 9112, section 6.1).
pub(crate) fn check_write(headers: &HeaderMap) -> Result<(), Failure> {
    let mut codings = elements(headers, &TRANSFER_ENCODING)
        .filter(|coding| !coding.eq_ignore_ascii_case(b"identity"));
    // Hyper has checked that the last coding is chunked, and decodes only that one.
    if codings.nth(1).is_some() {
        let reason = "the only supported Transfer-Encoding is chunked".to_owned();
        return Err(Failure::Rejected(StatusCode::NOT_IMPLEMENTED, reason));
    }
    if headers.contains_key(CONTENT_RANGE) {
        let message = "Content-Range is not supported: a write applies to the whole value";
        return Err(Failure::Invalid("invalid_body", message.to_owned()));
    }
    Ok(())
}

/// Returns the elements of a comma-separated header, over all its lines.
fn elements<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let lines = headers.get_all(name).into_iter();
    let elements = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    elements.map(<[u8]>::trim_ascii).filter(|element| !element.is_empty())
}

/// The default media types of clients: none, that of curl, wget and urllib, and that of `fetch`.
const DEFAULT_TYPES: [&str; 3] = ["", "application/x-www-form-urlencoded", "text/plain"];

/// The forms a body can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// `application/json`.
    Json,
    /// `application/octet-stream`: the value itself.
    Bytes,
}

impl Form {
    /// Returns the form with this media type, which may be followed by parameters.
    fn of(media_type: &str) -> Option<Self> {
        let name = media_type.split(';').next().unwrap_or("").trim();
        if name.eq_ignore_ascii_case("application/json") {
            Some(Self::Json)
        } else if name.eq_ignore_ascii_case("application/octet-stream") {
            Some(Self::Bytes)
        } else {
            None
        }
    }

    /// Returns the form of the request's body. A client's default type means JSON, except from a
    /// browser, which marks every PUT with `Origin`.
    pub(crate) fn sent(headers: &HeaderMap) -> Result<Self, Failure> {
        // Compressed bytes would be stored as they are, and served without their encoding.
        if elements(headers, &CONTENT_ENCODING).any(|name| !name.eq_ignore_ascii_case(b"identity"))
        {
            return Err(Failure::Unsupported(
                "Content-Encoding is not supported; send plain bytes",
            ));
        }
        let mut values = headers.get_all(CONTENT_TYPE).iter();
        let first = values.next();
        if values.any(|other| Some(other) != first) {
            return Err(Failure::MediaType);
        }
        let media_type = first.map_or(Ok(""), |value| value.to_str());
        let media_type = media_type.map_err(|_| Failure::MediaType)?;
        if let Some(form) = Self::of(media_type) {
            return Ok(form);
        }
        let name = media_type.split(';').next().unwrap_or("").trim();
        let is_default = DEFAULT_TYPES.iter().any(|known| known.eq_ignore_ascii_case(name));
        let is_browser = headers.contains_key(ORIGIN) || headers.contains_key("sec-fetch-site");
        if is_default && !is_browser { Ok(Self::Json) } else { Err(Failure::MediaType) }
    }

    /// Fails unless the request's body is JSON. A browser must name that type, which a page of
    /// another site cannot do without a preflight.
    pub(crate) fn require_json(headers: &HeaderMap) -> Result<(), Failure> {
        match Self::sent(headers) {
            Ok(Self::Bytes) | Err(Failure::MediaType) => {
                Err(Failure::Unsupported("send Content-Type: application/json"))
            }
            result => result.map(drop),
        }
    }

    /// Returns the form the client wants back: the one it weighs more, the first of equals, JSON if
    /// it names neither.
    pub(crate) fn wanted(headers: &HeaderMap) -> Self {
        let mut best = (0.0, Self::Json);
        let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
        for range in values.flat_map(|value| value.split(',')) {
            let weight = range
                .split(';')
                .filter_map(|part| part.trim().strip_prefix(['q', 'Q'])?.strip_prefix('='))
                .find_map(|weight| weight.trim().parse::<f32>().ok())
                .unwrap_or(1.0);
            if let Some(form) = Self::of(range)
                && weight > best.0
            {
                best = (weight, form);
            }
        }
        best.1
    }
}
