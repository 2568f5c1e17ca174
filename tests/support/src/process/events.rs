//! Blocking Server-Sent Events client for `GET /watch` and for subscriptions.
//!
//! As in a browser, a block takes effect only at its closing blank line: a block with just an ID
//! moves the last event ID, and an incomplete block at the end of the stream is discarded.

use std::io::{self, BufRead};
use std::time::Duration;

use serde_json::Value as Json;

use super::client::{Address, Http};

/// One event of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The last event ID, including this event's own. Empty if the stream has had none.
    pub id: String,
    /// The `event` field, by default `message`.
    pub name: String,
    pub data: Json,
}

/// A complete block of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Block {
    Event(Event),
    /// A block without data, such as an ID or a comment.
    Progress,
}

/// The reason why a stream did not start.
#[derive(Debug)]
pub enum OpenError {
    Connection(io::Error),
    /// A status other than 200, with its JSON body.
    Refused(u16, Json),
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        Self::Connection(error)
    }
}

/// An open stream. Reading can continue after a timeout.
#[derive(Debug)]
pub struct EventStream {
    body: ChunkedBody,
    /// Body bytes after the last complete block.
    pending: Vec<u8>,
    last_event_id: Option<String>,
}

impl EventStream {
    /// Sends a GET with more header lines. `timeout` applies to the connection and to each read.
    pub fn open(
        at: impl Address,
        path: &str,
        headers: &[&str],
        timeout: Duration,
    ) -> Result<Self, OpenError> {
        let mut http = Http::connect_within(at, timeout)?;
        let head = http.request("GET", path, headers, b"")?;
        if head.status != 200 {
            let body = serde_json::from_slice(&http.receive_body(&head)?);
            return Err(OpenError::Refused(head.status, body.map_err(io::Error::from)?));
        }
        assert!(head.is_chunked, "the response to GET {path} is not a stream");
        let body = ChunkedBody { http, size_line: Vec::new(), chunk_left: 0, is_complete: false };
        Ok(Self { body, pending: Vec::new(), last_event_id: None })
    }

    /// Returns the `Last-Event-ID` for a reconnection, if a block that was read had an ID.
    pub fn last_event_id(&self) -> Option<&str> {
        self.last_event_id.as_deref()
    }

    /// Returns the next event, or `None` at the end of the stream. Each progress block restarts the
    /// timeout.
    pub fn next_event(&mut self) -> io::Result<Option<Event>> {
        while let Some(block) = self.next_block()? {
            if let Block::Event(event) = block {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// Returns the next block, or `None` at the end of the stream. Panics if its data is not JSON.
    pub fn next_block(&mut self) -> io::Result<Option<Block>> {
        Ok(self.next_text()?.map(|block| self.parse(&block)))
    }

    /// Returns the text of the next block with its blank line, or `None` at the end of the stream.
    pub fn next_text(&mut self) -> io::Result<Option<String>> {
        let mut searched = 0;
        loop {
            if let Some(at) = self.pending[searched..].windows(2).position(|end| end == b"\n\n") {
                let block = self.pending.drain(..searched + at + 2).collect();
                return Ok(Some(String::from_utf8(block).unwrap()));
            }
            searched = self.pending.len().saturating_sub(1);
            if !self.body.read_into(&mut self.pending)? {
                return Ok(None);
            }
        }
    }

    fn parse(&mut self, block: &str) -> Block {
        let (mut name, mut data) = ("message", Vec::new());
        for line in block.lines() {
            let (field, value) = line.split_once(':').unwrap_or((line, ""));
            let value = value.strip_prefix(' ').unwrap_or(value);
            match field {
                "id" => self.last_event_id = Some(value.to_owned()),
                "event" => name = value,
                "data" => data.push(value),
                _ => {}
            }
        }
        if data.is_empty() {
            return Block::Progress;
        }
        let data = serde_json::from_str(&data.join("\n"));
        Block::Event(Event {
            id: self.last_event_id.clone().unwrap_or_default(),
            name: name.to_owned(),
            data: data.unwrap_or_else(|error| panic!("{error} in the data of {block:?}")),
        })
    }
}

/// Incremental decoder of the chunked transfer coding.
#[derive(Debug)]
struct ChunkedBody {
    http: Http,
    /// The part of a chunk's size line that arrived before a timeout.
    size_line: Vec<u8>,
    chunk_left: usize,
    is_complete: bool,
}

impl ChunkedBody {
    /// Appends the next bytes. Returns false after the last chunk, or if the connection is closed.
    fn read_into(&mut self, bytes: &mut Vec<u8>) -> io::Result<bool> {
        while self.chunk_left == 0 {
            if self.is_complete {
                return Ok(false);
            }
            self.http.stream.read_until(b'\n', &mut self.size_line)?;
            if !self.size_line.ends_with(b"\n") {
                return Ok(false);
            }
            let size = String::from_utf8_lossy(self.size_line.trim_ascii());
            // An empty line ends the previous chunk.
            if !size.is_empty() {
                self.chunk_left = usize::from_str_radix(&size, 16).map_err(io::Error::other)?;
                self.is_complete = self.chunk_left == 0;
            }
            self.size_line.clear();
        }
        let available = self.http.stream.fill_buf()?;
        let count = available.len().min(self.chunk_left);
        bytes.extend(&available[..count]);
        self.http.stream.consume(count);
        self.chunk_left -= count;
        Ok(count > 0)
    }
}
