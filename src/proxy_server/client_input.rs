//! Parses a client's input with the scanner of the nodes, and passes on each complete command.

use bytes::{Buf, BytesMut};
use raftkv_frontends::resp::scanner::{Limits, ProtocolError, Request, Scanner};
use raftkv_proxy::Conversation;
use raftkv_proxy::protocol::put_command;
use raftkv_storage::keyspace::Reply;
use raftkv_support::inline;

/// The limits of a node. It applies its own limit on sizes, which an operator can raise.
const INLINE_BYTES_MAX: usize = 64 << 10;
const ARGUMENT_BYTES_MIN: usize = b"$0\r\n\r\n".len();
const REQUEST_BYTES_MAX: usize = 1 << 30;

#[derive(Debug)]
pub(crate) struct ClientInput {
    /// The start of an incomplete command.
    partial: BytesMut,
    scanner: Scanner,
    request_bytes_max: usize,
}

impl ClientInput {
    /// A command is held twice while it is sent, and so may take a quarter of the memory limit.
    pub(crate) fn new(max_memory_bytes: usize) -> Self {
        let bytes = (max_memory_bytes / 4).min(REQUEST_BYTES_MAX);
        let limits = Limits {
            args: bytes / ARGUMENT_BYTES_MIN,
            bulk_bytes: bytes,
            request_bytes: bytes,
            inline_bytes: INLINE_BYTES_MAX,
        };
        Self { partial: BytesMut::new(), scanner: Scanner::new(limits), request_bytes_max: bytes }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.partial.len() + size_of_val(self.scanner.arguments())
    }

    /// Returns the start of an incomplete command.
    pub(crate) fn partial(&self) -> &[u8] {
        &self.partial
    }

    /// Frees an incomplete command. No further input may follow.
    pub(crate) fn clear(&mut self) {
        self.partial = BytesMut::new();
        drop(self.scanner.take_arguments());
    }

    /// Takes new bytes, and returns the number of commands that they complete.
    ///
    /// # Errors
    ///
    /// The client's last reply, after a protocol error.
    pub(crate) fn push(&mut self, bytes: &[u8], to: &mut Conversation) -> Result<u64, Reply> {
        let mut partial = std::mem::take(&mut self.partial);
        let is_continued = !partial.is_empty();
        if is_continued {
            partial.extend_from_slice(bytes);
        }
        let input = if is_continued { &partial[..] } else { bytes };
        let (used, commands) = self.parse(input, to).map_err(|error| self.explain(error))?;
        if used == input.len() {
            let arguments = self.scanner.take_arguments();
            self.scanner.put_arguments(arguments);
        } else if is_continued {
            partial.advance(used);
            self.partial = partial;
        } else {
            self.partial = bytes[used..].into();
        }
        Ok(commands)
    }

    fn parse(
        &mut self,
        input: &[u8],
        to: &mut Conversation,
    ) -> Result<(usize, u64), ProtocolError> {
        let (mut rest, mut commands, mut words) = (input, 0, Vec::new());
        while let Some(request) = self.scanner.scan(rest)? {
            let (Request::Array(length) | Request::Inline(length)) = request;
            let frame = rest.split_off(..length).expect("the scanner has seen the whole request");
            if let Request::Array(_) = request {
                let ranges = self.scanner.arguments().iter();
                words.clear();
                words.extend(ranges.map(|range| &frame[range.start as usize..range.end as usize]));
                to.push(frame, &words);
            } else {
                let (words, mut encoded) = (inline::split(frame)?, BytesMut::new());
                put_command(&mut encoded, &words);
                to.push(&encoded, &Vec::from_iter(words.iter().map(Vec::as_slice)));
            }
            commands += 1;
        }
        Ok((input.len() - rest.len(), commands))
    }

    fn explain(&self, error: ProtocolError) -> Reply {
        match error {
            ProtocolError::InvalidLength | ProtocolError::RequestTooBig => Reply::error(format!(
                "ERR {error}: the proxy takes up to {} bytes (a quarter of its --max-memory)",
                self.request_bytes_max
            )),
            _ => error.reply(),
        }
    }
}
