//! Incremental RESP request parser: finds request and argument boundaries in untrusted input.
//!
//! A request is an inline line or a flat array of bulk strings, so parsing never recurses. The
//! scanner is called repeatedly on a growing buffer, resumes where it stopped, and takes linear
//! time. It allocates for data that has arrived, never for a declared length, and enforces each
//! limit as early as possible.

use std::ops::Range;

use raftkv_storage::keyspace::Reply;

/// The size limits of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Arguments of one request, the command's name among them.
    pub args: usize,
    /// Bytes of one argument, except the payload of RESTORE.
    pub bulk_bytes: usize,
    /// Bytes of one request as it was sent.
    pub request_bytes: usize,
    /// Bytes of an inline request, and of a line that announces a length.
    pub inline_bytes: usize,
}

/// A framing error. The connection must close, because the start of the next request is unknown.
///
/// The messages are those of Redis, where Redis has the same error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// An inline request exceeds the length limit.
    #[error("Protocol error: too big inline request")]
    InlineTooBig,
    /// A line that no text protocol would send.
    #[error("Protocol error: NUL in inline request")]
    InlineNul,
    /// A quote is not closed, or is not followed by whitespace.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// The line with the argument count is too long.
    #[error("Protocol error: too big mbulk count string")]
    CountTooBig,
    /// The argument count is not a number, or exceeds the limit.
    #[error("Protocol error: invalid multibulk length")]
    InvalidCount,
    /// An argument is not a bulk string.
    #[error("Protocol error: expected '$', got '{}'", .0.escape_ascii())]
    ExpectedBulk(u8),
    /// The line with an argument's length is too long.
    #[error("Protocol error: too big bulk count string")]
    LengthTooBig,
    /// An argument's length is not a number, is negative or exceeds the limit.
    #[error("Protocol error: invalid bulk length")]
    InvalidLength,
    /// An argument is not followed by CRLF.
    #[error("Protocol error: expected CRLF after bulk string")]
    ExpectedEnd,
    /// All arguments together exceed the limit.
    #[error("Protocol error: too big request")]
    RequestTooBig,
}

impl From<raftkv_support::inline::UnbalancedQuotes> for ProtocolError {
    fn from(_: raftkv_support::inline::UnbalancedQuotes) -> Self {
        Self::UnbalancedQuotes
    }
}

impl ProtocolError {
    /// Returns the error reply. As in Redis it quotes an unexpected byte unescaped; only the log
    /// escapes it.
    #[must_use]
    pub fn reply(self) -> Reply {
        match self {
            Self::ExpectedBulk(byte) => {
                let text = [b"ERR Protocol error: expected '$', got '", &[byte][..], b"'"].concat();
                Reply::Error(text.into())
            }
            other => Reply::error(format!("ERR {other}")),
        }
    }
}

/// A complete request at the start of the buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// An array of this many bytes. Its arguments, if any, are [`Scanner::arguments`].
    Array(usize),
    /// An inline request of this many bytes, including the line ending.
    Inline(usize),
}

/// The parser state of one connection.
#[derive(Debug)]
pub struct Scanner {
    limits: Limits,
    /// The offset up to which the request has been parsed.
    position: usize,
    /// The number of bytes after `position` that are known to contain no line ending.
    searched: usize,
    state: ScanState,
    arguments: Vec<Range<u32>>,
    /// The argument count or length that exceeded its limit.
    excess: Option<usize>,
    /// The usual limits, while those for a client without a login apply.
    suspended: Option<Limits>,
}

/// The limits before authentication, as in Redis.
const ANONYMOUS: Limits =
    Limits { args: 10, bulk_bytes: 16 << 10, request_bytes: 64 << 10, inline_bytes: 16 << 10 };

/// The encoded size of an empty argument.
pub(crate) const ARGUMENT_BYTES_MIN: usize = b"$0\r\n\r\n".len();
/// The default of Redis' `proto-max-bulk-len`.
const REDIS_BULK_BYTES_MAX: usize = 512 << 20;

/// Lists of arguments up to this capacity are kept from one request to the next.
pub(crate) const LIST_CAPACITY_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScanState {
    /// Before the first byte of a request.
    Start,
    /// Before an argument, with the number of remaining arguments.
    Length { missing: usize },
    /// In an argument, with its length and the number of arguments after it.
    Content { length: usize, missing: usize },
}

impl Scanner {
    /// Returns a scanner that stands before a request.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        assert!(u32::try_from(limits.request_bytes).is_ok(), "request_bytes must fit in 32 bits");
        Self {
            limits,
            position: 0,
            searched: 0,
            state: ScanState::Start,
            arguments: Vec::new(),
            excess: None,
            suspended: None,
        }
    }

    /// Sets the limits of an argument and of a request, for a client with a login.
    #[inline]
    pub(crate) fn set_sizes(&mut self, bulk_bytes: usize, request_bytes: usize) {
        let limits = self.suspended.as_mut().unwrap_or(&mut self.limits);
        (limits.bulk_bytes, limits.request_bytes) = (bulk_bytes, request_bytes);
    }

    /// Sets whether the small limits for a client without a login apply.
    #[inline]
    pub(crate) fn set_anonymous(&mut self, is_anonymous: bool) {
        if is_anonymous != self.suspended.is_some() {
            let limits = self.suspended.take().unwrap_or(ANONYMOUS);
            let previous = std::mem::replace(&mut self.limits, limits);
            self.suspended = is_anonymous.then_some(previous);
        }
    }

    /// Returns the request at the start of `bytes`, or `None` if its end has not arrived.
    ///
    /// After `None` the caller comes again with the same bytes and more; after a request, with the
    /// bytes that follow it.
    ///
    /// # Errors
    ///
    /// A [`ProtocolError`] ends the connection.
    pub fn scan(&mut self, bytes: &[u8]) -> Result<Option<Request>, ProtocolError> {
        loop {
            let request = match self.state {
                ScanState::Start => match bytes.first() {
                    None => return Ok(None),
                    Some(b'*') => {
                        let Some(count) = self.count(bytes)? else { return Ok(None) };
                        self.arguments.clear();
                        // Redis ignores an array with a zero or negative length.
                        if count > 0 {
                            self.state = ScanState::Length { missing: count };
                            continue;
                        }
                        Request::Array(self.position)
                    }
                    Some(_) => {
                        let Some(length) = self.inline(bytes)? else { return Ok(None) };
                        Request::Inline(length)
                    }
                },
                ScanState::Length { missing } => {
                    let missing = missing - self.skip_short_arguments(bytes, missing);
                    if missing == 0 {
                        self.state = ScanState::Start;
                        return Ok(Some(Request::Array(std::mem::take(&mut self.position))));
                    }
                    self.state = ScanState::Length { missing };
                    let Some(length) = self.length(bytes)? else { return Ok(None) };
                    self.state = ScanState::Content { length, missing: missing - 1 };
                    continue;
                }
                ScanState::Content { length, missing } => {
                    if !self.content(bytes, length)? {
                        return Ok(None);
                    }
                    if missing > 0 {
                        self.state = ScanState::Length { missing };
                        continue;
                    }
                    Request::Array(self.position)
                }
            };
            (self.position, self.searched, self.state) = (0, 0, ScanState::Start);
            return Ok(Some(request));
        }
    }

    /// Returns how much is missing to the end of the argument that has begun, with its line end,
    /// when so many bytes of the request have come.
    #[must_use]
    pub fn missing(&self, arrived: usize) -> usize {
        match self.state {
            ScanState::Content { length, .. } => {
                (self.position + length + 2).saturating_sub(arrived)
            }
            ScanState::Start | ScanState::Length { .. } => 0,
        }
    }

    /// Returns where the arguments of the last array are, counted from its first byte.
    #[must_use]
    pub fn arguments(&self) -> &[Range<u32>] {
        &self.arguments
    }

    /// Takes the list of [`Scanner::arguments`], for use while the scanner cannot be borrowed.
    #[must_use]
    pub fn take_arguments(&mut self) -> Vec<Range<u32>> {
        std::mem::take(&mut self.arguments)
    }

    /// Puts the list back for reuse by the next request. An unusually long one is dropped.
    pub fn put_arguments(&mut self, mut list: Vec<Range<u32>>) {
        if self.state == ScanState::Start && list.capacity() <= LIST_CAPACITY_MAX {
            list.clear();
            self.arguments = list;
        }
    }

    /// Returns the reply for the error of the last scan: Redis' text, then the exceeded limit.
    pub(crate) fn explain(&self, error: ProtocolError) -> Reply {
        let Limits { args, bulk_bytes, request_bytes, inline_bytes } = self.limits;
        let is_anonymous = self.suspended.is_some();
        let limit = match (error, self.excess) {
            (ProtocolError::InvalidCount, Some(_)) if is_anonymous => {
                return Reply::error("ERR Protocol error: unauthenticated multibulk length");
            }
            (ProtocolError::InvalidLength, Some(_)) | (ProtocolError::RequestTooBig, _)
                if is_anonymous =>
            {
                return Reply::error("ERR Protocol error: unauthenticated bulk length");
            }
            (ProtocolError::InvalidCount, Some(_)) => {
                format!("{args} arguments (grows with --max-value-bytes)")
            }
            (ProtocolError::InvalidLength, Some(_)) => {
                format!("{bulk_bytes} bytes per argument (--max-value-bytes)")
            }
            (ProtocolError::RequestTooBig, _) => {
                format!("{request_bytes} bytes (grows with --max-value-bytes)")
            }
            (ProtocolError::InlineTooBig, _) => {
                format!("{inline_bytes} bytes; send longer commands as RESP arrays")
            }
            _ => return error.reply(),
        };
        Reply::error(format!("ERR {error}: the limit is {limit}"))
    }

    /// Returns whether the last scan failed on a size that a real Redis client may send.
    pub(crate) fn is_oversized(&self, error: ProtocolError) -> bool {
        self.suspended.is_none()
            && (error == ProtocolError::RequestTooBig
                || self.excess.is_some_and(|size| size <= REDIS_BULK_BYTES_MAX))
    }

    /// Returns whether the next argument is the payload of `RESTORE key ttl payload`. It holds a
    /// whole collection, which may be larger than one value.
    fn expects_dump(&self, bytes: &[u8]) -> bool {
        let [name, _, _] = &self.arguments[..] else { return false };
        bytes[name.start as usize..name.end as usize].eq_ignore_ascii_case(b"restore")
    }

    /// Reads `*<count>\r\n`.
    fn count(&mut self, bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
        let Limits { args, request_bytes, inline_bytes, .. } = self.limits;
        // The fast path, as for short arguments.
        if let [_, digit @ b'1'..=b'9', b'\r', b'\n', ..] = *bytes
            && usize::from(digit - b'0') <= args
            && request_bytes.min(inline_bytes) >= 4
        {
            (self.position, self.searched) = (4, 0);
            return Ok(Some(usize::from(digit - b'0')));
        }
        let Some(end) = self.line(bytes, ProtocolError::CountTooBig)? else { return Ok(None) };
        let count = bytes.get(1..end).and_then(integer).ok_or(ProtocolError::InvalidCount)?;
        let count = usize::try_from(count.max(0)).map_err(|_| ProtocolError::InvalidCount)?;
        if count > self.limits.args {
            self.excess = Some(count);
            return Err(ProtocolError::InvalidCount);
        }
        if bytes[end + 1] != b'\n' {
            return Err(ProtocolError::InvalidCount);
        }
        self.advance(end + 2)?;
        Ok(Some(count))
    }

    /// The fast path: skips up to `count` arguments that are short, complete and within all limits.
    /// Returns their number. Every error is left to the general path.
    #[inline]
    fn skip_short_arguments(&mut self, bytes: &[u8], count: usize) -> usize {
        let Limits { bulk_bytes, request_bytes, inline_bytes, .. } = self.limits;
        let bytes = &bytes[..bytes.len().min(request_bytes)];
        let digit = |byte: &u8| usize::from(byte - b'0');
        for skipped in 0..count {
            let (head, length) = match bytes.get(self.position..) {
                Some([b'$', ones @ b'0'..=b'9', b'\r', b'\n', ..]) => (4, digit(ones)),
                Some([b'$', tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..]) => {
                    (5, 10 * digit(tens) + digit(ones))
                }
                _ => return skipped,
            };
            let (start, end) = (self.position + head, self.position + head + length);
            let is_allowed = length <= bulk_bytes && head <= inline_bytes;
            if !is_allowed || bytes.get(end..end + 2) != Some(b"\r\n") {
                return skipped;
            }
            self.arguments.push(narrow(start)..narrow(end));
            (self.position, self.searched) = (end + 2, 0);
        }
        count
    }

    /// Reads `$<length>\r\n`.
    fn length(&mut self, bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
        match bytes.get(self.position) {
            None => return Ok(None),
            Some(b'$') => {}
            Some(other) => return Err(ProtocolError::ExpectedBulk(*other)),
        }
        let start = self.position + 1;
        let Some(end) = self.line(bytes, ProtocolError::LengthTooBig)? else { return Ok(None) };
        let length = bytes.get(start..end).and_then(integer).ok_or(ProtocolError::InvalidLength)?;
        let length = usize::try_from(length).map_err(|_| ProtocolError::InvalidLength)?;
        if length > self.limits.bulk_bytes && !self.expects_dump(bytes) {
            self.excess = Some(length);
            return Err(ProtocolError::InvalidLength);
        }
        if bytes[end + 1] != b'\n' {
            return Err(ProtocolError::InvalidLength);
        }
        self.advance(end + 2)?;
        // Reject an excessive declared length before its bytes arrive.
        if self.position + length + 2 > self.limits.request_bytes {
            return Err(ProtocolError::RequestTooBig);
        }
        Ok(Some(length))
    }

    /// Skips an argument and its CRLF. Returns false if they are incomplete.
    fn content(&mut self, bytes: &[u8], length: usize) -> Result<bool, ProtocolError> {
        let end = self.position + length;
        match (bytes.get(end), bytes.get(end + 1)) {
            (Some(b'\r'), Some(b'\n')) => {}
            (Some(b'\r') | None, None) => return Ok(false),
            _ => return Err(ProtocolError::ExpectedEnd),
        }
        self.arguments.push(narrow(self.position)..narrow(end));
        self.advance(end + 2)?;
        Ok(true)
    }

    /// Returns where the line that begins at `position` has its `\r`, once the byte after it has
    /// arrived too.
    fn line(
        &mut self,
        bytes: &[u8],
        too_big: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let unseen = &bytes[self.position + self.searched..];
        let found = unseen.iter().position(|byte| *byte == b'\r');
        self.searched += found.unwrap_or(unseen.len());
        if self.searched > self.limits.inline_bytes {
            return Err(too_big);
        }
        let end = self.position + self.searched;
        Ok(found.filter(|_| end + 1 < bytes.len()).map(|_| end))
    }

    /// Returns how long the inline request is, with its line end.
    fn inline(&mut self, bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
        let unseen = &bytes[self.searched..];
        let found = unseen.iter().position(|byte| matches!(byte, b'\n' | 0));
        self.searched += found.unwrap_or(unseen.len());
        if self.searched > self.limits.inline_bytes {
            return Err(ProtocolError::InlineTooBig);
        }
        match found.map(|_| bytes[self.searched]) {
            None => Ok(None),
            Some(b'\n') => Ok(Some(self.searched + 1)),
            Some(_) => Err(ProtocolError::InlineNul),
        }
    }

    fn advance(&mut self, position: usize) -> Result<(), ProtocolError> {
        if position > self.limits.request_bytes {
            return Err(ProtocolError::RequestTooBig);
        }
        (self.position, self.searched) = (position, 0);
        Ok(())
    }
}

fn narrow(position: usize) -> u32 {
    u32::try_from(position).expect("positions stay below request_bytes, which fits: see new()")
}

/// Reads a decimal number as strictly as Redis does: no plus, no leading zeros, no spaces.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    // One digit is by far the most usual length.
    if let [digit @ b'0'..=b'9'] = text {
        return Some(i64::from(digit - b'0'));
    }
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    if !matches!(digits.first(), Some(b'1'..=b'9')) {
        return None;
    }
    let negative = digits.len() < text.len();
    let mut value = 0_i64;
    for digit in digits {
        let digit = i64::from(match digit {
            b'0'..=b'9' => digit - b'0',
            _ => return None,
        });
        value = value.checked_mul(10)?;
        value = if negative { value.checked_sub(digit)? } else { value.checked_add(digit)? };
    }
    Some(value)
}
