//! The limits that forwarding and HTTP put on the replies of one batch.

use std::num::NonZeroU32;

use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::reply_codec;

/// The sizes above which the replies of a batch cannot reach its client.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplyLimits {
    pub(super) bytes: Option<NonZeroU32>,
    pub(super) text_bytes: Option<NonZeroU32>,
}

impl ReplyLimits {
    pub(super) fn encode(bytes: usize) -> Option<NonZeroU32> {
        NonZeroU32::new(bytes.max(1).try_into().ok()?)
    }

    /// Deducts a reply's size from the limits, or fails if it does not fit. A short one always
    /// fits.
    pub(super) fn deduct(&mut self, reply: &Reply) -> Result<(), Reply> {
        const SHORT_BYTES: usize = 128;
        let rest = |left: NonZeroU32, bytes: usize, route: &str| {
            let capacity = left.get() as usize;
            if bytes > capacity.max(SHORT_BYTES) {
                return Err(Reply::error(format!(
                    "ERR a reply of {bytes} bytes exceeds the {left} bytes that are left for \
                     {route}; read less at once"
                )));
            }
            Ok(Self::encode(capacity.saturating_sub(bytes)))
        };
        if let Some(left) = self.bytes {
            self.bytes = rest(left, reply.bytes(), "a forwarded batch")?;
        }
        if let Some(left) = self.text_bytes {
            self.text_bytes = rest(left, text_bytes(reply), "the HTTP response")?;
        }
        Ok(())
    }
}

/// Returns about the size of a reply as JSON, with base64 for bytes that are not text.
fn text_bytes(reply: &Reply) -> usize {
    let escaped = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
        ..b' ' => 6,
        _ => 1,
    };
    3 + match reply.in_protocol(true) {
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => match str::from_utf8(bytes) {
            Ok(_) => bytes.iter().map(escaped).sum(),
            Err(_) => 11 + bytes.len().div_ceil(3) * 4,
        },
        Reply::Array(items) | Reply::Set(items) => items.iter().map(text_bytes).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            pairs.iter().map(|(key, value)| 2 + text_bytes(key) + text_bytes(value)).sum()
        }
        // These count as the tagged pair that `reply_codec` encodes. The 3 is added above.
        tagged @ (Reply::Status(_)
        | Reply::Boolean(_)
        | Reply::BigNumber(_)
        | Reply::Formatted(..)
        | Reply::ByProtocol(_)
        | Reply::ReadReport(_)) => text_bytes(&reply_codec::to_tagged(tagged.clone())) - 3,
        Reply::Error(text) => 40 + text.len(),
        _ => 20,
    }
}
