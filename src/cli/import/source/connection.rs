//! A blocking RESP2 connection to a Redis or Valkey server. Replies are untrusted, and bounded.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

use anyhow::{Context, bail, ensure};
use bytes::BytesMut;
use raftkv_api_client::printable;
use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::encode::extend_encode_borrowed;
use redis_protocol::resp2::types::{BorrowedFrame, OwnedFrame};

use crate::output::Progress;

const BUFFER_BYTES: usize = 256 << 10;
const LINE_BYTES_MAX: u64 = 4096;
/// The size of one reply, which is held twice while it is decoded. Large values are streamed.
const REPLY_BYTES_MAX: u64 = 128 << 20;
const NESTING_MAX: usize = 8;

/// An error reply.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refused(pub(super) String);

impl Refused {
    /// Returns whether the server says that it has no such command. It may have been renamed.
    pub(super) fn is_unknown_command(&self) -> bool {
        self.0.to_ascii_lowercase().starts_with("err unknown command")
    }

    /// Returns whether this reply to SELECT says that the server has no such database.
    pub(super) fn is_unknown_database(&self) -> bool {
        let reasons = ["out of range", "invalid DB index", "cluster mode"];
        reasons.iter().any(|reason| self.0.contains(reason))
    }

    /// Returns whether the source will accept the same request later.
    pub(crate) fn is_transient(&self) -> bool {
        let codes = "LOADING NOMASTERLINK MASTERDOWN BUSY MOVED ASK TRYAGAIN CLUSTERDOWN";
        codes.split(' ').any(|code| self.0.starts_with(code))
            || self.0.starts_with("ERR max number of clients")
    }
}

/// Returns whether the error is a reply that waiting will not change.
pub(crate) fn is_permanent(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(|it: &Refused| !it.is_transient())
}

/// Returns whether a read has failed because of the socket's timeout.
pub(super) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// A reply other than an error. Integers are text too.
#[derive(Debug)]
pub(super) enum Value {
    Text(Vec<u8>),
    Array(Vec<Value>),
    Null,
}

impl Value {
    pub(super) fn bytes(&self) -> &[u8] {
        if let Self::Text(bytes) = self { bytes } else { &[] }
    }

    /// Returns the text, or nothing if it is not UTF-8.
    pub(super) fn text(&self) -> &str {
        str::from_utf8(self.bytes()).unwrap_or_default()
    }

    pub(super) fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    pub(super) fn number(&self) -> anyhow::Result<u64> {
        self.text().parse().context("a reply is not a number")
    }

    /// Returns the value after a name in a flat map.
    pub(super) fn get(&self, name: &str) -> Option<&Self> {
        let mut pairs = self.items().as_chunks().0.iter();
        pairs.find(|[key, _]| key.text() == name).map(|[_, value]| value)
    }

    /// Returns the text after a name in a flat map.
    pub(super) fn field(&self, name: &str) -> &str {
        self.get(name).map_or("", Self::text)
    }
}

impl From<OwnedFrame> for Value {
    fn from(frame: OwnedFrame) -> Self {
        match frame {
            OwnedFrame::SimpleString(text) | OwnedFrame::BulkString(text) => Self::Text(text),
            OwnedFrame::Integer(number) => Self::Text(number.to_string().into()),
            OwnedFrame::Array(items) => Self::Array(items.into_iter().map(Self::from).collect()),
            // `read_line` has already failed on an error.
            OwnedFrame::Null | OwnedFrame::Error(_) => Self::Null,
        }
    }
}

pub(super) trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

pub(super) struct Connection {
    pub(super) socket: TcpStream,
    pub(super) stream: BufReader<Box<dyn Stream>>,
}

pub(super) fn encode(args: &[&[u8]], request: &mut Vec<u8>) {
    let args: Vec<_> = args.iter().map(|arg| BorrowedFrame::BulkString(arg)).collect();
    let mut command = BytesMut::new();
    let length = extend_encode_borrowed(&mut command, &BorrowedFrame::Array(&args), false);
    request.extend(&command[..length.expect("the buffer grows to fit the frame")]);
}

impl Connection {
    pub(super) fn new(socket: TcpStream, stream: Box<dyn Stream>) -> Self {
        Self { socket, stream: BufReader::with_capacity(BUFFER_BYTES, stream) }
    }

    pub(super) fn write(&mut self, request: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(request)?;
        self.stream.get_mut().flush()
    }

    pub(super) fn send(&mut self, args: &[&[u8]]) -> io::Result<()> {
        let mut request = Vec::new();
        encode(args, &mut request);
        self.write(&request)
    }

    pub(super) fn call(&mut self, args: &[&[u8]]) -> anyhow::Result<Value> {
        self.send(args)?;
        self.receive()
    }

    /// As [`Connection::call`], but returns `None` if the server lacks or forbids the command.
    pub(super) fn call_if_allowed(&mut self, args: &[&[u8]]) -> anyhow::Result<Option<Value>> {
        match self.call(args) {
            Err(error) if is_permanent(&error) => Ok(None),
            reply => reply.map(Some),
        }
    }

    /// Returns the first line of a reply, which starts with an ASCII character. It skips the
    /// newlines that a source sends while it prepares a snapshot.
    pub(super) fn read_line(&mut self) -> anyhow::Result<String> {
        let mut progress = Progress::start();
        loop {
            let mut line = Vec::new();
            match (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
                Err(error) if is_timeout(&error) => bail!("timed out"),
                read => ensure!(read? > 0, "the connection was closed"),
            }
            let line = printable(&String::from_utf8_lossy(line.trim_ascii_end()));
            match line.split_at_checked(1) {
                _ if line.is_empty() => progress.update("waiting for the source's snapshot"),
                Some(("-", error)) => bail!(Refused(error.to_owned())),
                Some(("+" | ":" | "$" | "*", _)) => return Ok(line),
                _ => bail!("unexpected reply \"{line:.60}\""),
            }
        }
    }

    /// Reads the head of an array, whose items the caller reads next.
    pub(super) fn array_length(&mut self) -> anyhow::Result<u64> {
        self.length('*')?.map(u64::from).context("unexpected null reply")
    }

    /// Reads the head of a string, or a null. The caller reads the content, and then calls
    /// [`Connection::end_string`].
    pub(super) fn string_length(&mut self) -> anyhow::Result<Option<u32>> {
        self.length('$')
    }

    fn length(&mut self, marker: char) -> anyhow::Result<Option<u32>> {
        let line = self.read_line()?;
        match line.strip_prefix(marker).map(|digits| (digits, digits.parse())) {
            Some(("-1", _)) => Ok(None),
            Some((_, Ok(length))) => Ok(Some(length)),
            _ => bail!("unexpected reply \"{line:.60}\""),
        }
    }

    /// Passes so many bytes to `sink`, in pieces.
    pub(super) fn copy(
        &mut self,
        length: u32,
        mut sink: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut left = length as usize;
        while left > 0 {
            let bytes = match self.stream.fill_buf() {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                bytes => bytes?,
            };
            ensure!(!bytes.is_empty(), "the connection was closed");
            let count = left.min(bytes.len());
            sink(&bytes[..count])?;
            self.stream.consume(count);
            left -= count;
        }
        Ok(())
    }

    pub(super) fn read_array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.stream.read_exact(&mut bytes).map(|()| bytes)
    }

    pub(super) fn end_string(&mut self) -> anyhow::Result<()> {
        ensure!(self.read_array()? == *b"\r\n", "a string in a reply has the wrong length");
        Ok(())
    }

    pub(super) fn receive(&mut self) -> anyhow::Result<Value> {
        let mut reply = Vec::new();
        self.buffer_reply(&mut reply, &mut { REPLY_BYTES_MAX }, NESTING_MAX)?;
        let decoded = decode(&reply).ok().flatten().with_context(|| {
            let start = String::from_utf8_lossy(reply[..reply.len().min(60)].trim_ascii_end());
            format!("unexpected reply \"{}\"", printable(&start))
        })?;
        Ok(decoded.0.into())
    }

    /// Appends one complete reply, within the limits on size and nesting that the decoder lacks.
    fn buffer_reply(
        &mut self,
        reply: &mut Vec<u8>,
        bytes_left: &mut u64,
        depth_left: usize,
    ) -> anyhow::Result<()> {
        let line = self.read_line()?;
        let (kind, rest) = line.split_at(1);
        let length = rest.parse::<u64>().ok();
        let bytes = if kind == "$" { length.unwrap_or(0) } else { 0 };
        let bytes = bytes.saturating_add((rest.len() + size_of::<Value>()) as u64);
        ensure!(bytes <= *bytes_left && depth_left > 0, "a reply is too large");
        *bytes_left -= bytes;
        reply.extend(line.bytes().chain(*b"\r\n"));
        match (kind, length) {
            ("$", Some(length)) => {
                let read = (&mut self.stream).take(length + 2).read_to_end(reply)?;
                ensure!(read as u64 == length + 2, "the connection was closed");
            }
            ("*", Some(count)) => {
                for _ in 0..count {
                    self.buffer_reply(reply, bytes_left, depth_left - 1)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;
    use std::net::TcpListener;

    use super::*;

    fn receive(input: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let stream = Box::new(Cursor::new(input.as_bytes().to_vec()));
        match Connection::new(socket, stream).receive() {
            Ok(value) => value.items().iter().map(Value::text).collect::<Vec<_>>().join(","),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn replies_are_decoded_within_limits() {
        for (input, expected) in [
            ("\n*4\r\n+OK\r\n:-7\r\n$-1\r\n$3\r\na\r\n\r\n", "OK,-7,,a\r\n"),
            ("*1\r\n-ERR no\r\n", "ERR no"),
            ("$-2\r\n", "unexpected reply \"$-2\""),
            ("$5\r\nab", "the connection was closed"),
            ("$999999999999\r\n", "a reply is too large"),
            (&"*1\r\n".repeat(100_000), "a reply is too large"),
        ] {
            assert_eq!(receive(input), expected);
        }
    }
}
