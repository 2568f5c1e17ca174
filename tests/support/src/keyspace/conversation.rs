//! Blocking RESP client that returns replies as raw bytes or as parsed values.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use raftkv_storage::keyspace::Reply;

/// Read timeout for a reply.
const TIMEOUT: Duration = Duration::from_secs(20);

/// One connection to a server, of either protocol.
pub struct Conversation {
    stream: BufReader<UnixStream>,
    /// The bytes of the last reply.
    raw: Vec<u8>,
}

impl Conversation {
    pub fn new(stream: UnixStream) -> Self {
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket takes a timeout");
        Self { stream: BufReader::new(stream), raw: Vec::new() }
    }

    pub fn send(&mut self, args: &[Vec<u8>]) {
        let mut request = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            request.extend(format!("${}\r\n", arg.len()).into_bytes());
            request.extend(arg);
            request.extend(b"\r\n");
        }
        self.stream.get_mut().write_all(&request).expect("the server reads");
    }

    /// Sends a command, and returns the reply.
    pub fn call(&mut self, args: &[Vec<u8>]) -> Reply {
        self.send(args);
        self.reply()
    }

    /// Reads the next reply.
    pub fn reply(&mut self) -> Reply {
        self.raw.clear();
        self.part()
    }

    /// Returns the bytes of the last reply.
    pub fn raw(&self) -> &[u8] {
        &self.raw
    }

    /// Sends requests of which the last is QUIT, and returns all that is answered, byte for byte.
    pub fn converse(mut self, requests: &[u8]) -> Vec<u8> {
        self.stream.get_mut().write_all(requests).expect("the server reads");
        let mut answers = Vec::new();
        self.stream.read_to_end(&mut answers).expect("the server answers");
        answers
    }

    /// Reads a reply or a part of one. What a reply of ours has no name for keeps the byte that it
    /// begins with.
    fn part(&mut self) -> Reply {
        let start = self.raw.len();
        self.stream.read_until(b'\n', &mut self.raw).expect("the server answers");
        let line = self.raw[start..].strip_suffix(b"\r\n").expect("a whole line");
        let (kind, text) = line.split_first().expect("a reply begins with its type");
        let (kind, text) = (*kind, String::from_utf8_lossy(text).into_owned());
        let number = || text.parse::<i64>().expect("a number");
        match kind {
            b'+' if text == "OK" => Reply::Ok,
            b'+' => Reply::Simple(text.leak()),
            b'-' => Reply::error(text),
            b':' => Reply::Integer(number()),
            b'_' | b',' | b'#' | b'(' => {
                Reply::Simple(format!("{}{text}", char::from(kind)).leak())
            }
            b'$' if number() < 0 => Reply::Null,
            b'$' => self.bytes(number()),
            b'=' => match self.bytes(number()) {
                Reply::Bulk(bytes) => Reply::Verbatim(bytes),
                other => other,
            },
            b'*' if number() < 0 => Reply::NullArray,
            b'*' => Reply::Array((0..number()).map(|_| self.part()).collect()),
            b'~' => Reply::Set((0..number()).map(|_| self.part()).collect()),
            b'%' => Reply::Map((0..number()).map(|_| (self.part(), self.part())).collect()),
            other => panic!("unexpected reply type {}", char::from(other)),
        }
    }

    fn bytes(&mut self, length: i64) -> Reply {
        let length = usize::try_from(length).expect("a length");
        let start = self.raw.len();
        self.raw.resize(start + length + 2, 0);
        self.stream.read_exact(&mut self.raw[start..]).expect("the server answers");
        Reply::bulk(&self.raw[start..start + length])
    }
}
