//! Minimal blocking RESP and HTTP/1.1 clients with timeouts.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use raftkv_storage::keyspace::Reply;

use super::codec::{Decode, decode};
pub use super::codec::{Value, encode};

/// The default timeout for a reply, long enough for a busy machine.
pub const ANSWER_DEADLINE: Duration = Duration::from_secs(20);

/// A server's address: a loopback port, or a full socket address.
pub trait Address: Copy {
    fn address(self) -> SocketAddr;
}

impl Address for u16 {
    fn address(self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self).into()
    }
}

impl Address for SocketAddr {
    fn address(self) -> SocketAddr {
        self
    }
}

fn open(at: impl Address, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&at.address(), timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// A RESP2 or RESP3 connection.
#[derive(Debug)]
pub struct Resp<S = TcpStream> {
    stream: BufReader<S>,
    /// The last reply, followed by input that is not yet decoded.
    input: BytesMut,
    reply_bytes: usize,
}

impl Resp {
    pub fn connect(at: impl Address) -> io::Result<Self> {
        Self::connect_within(at, ANSWER_DEADLINE)
    }

    /// Connects. `timeout` applies to the connection attempt and to each read and write.
    pub fn connect_within(at: impl Address, timeout: Duration) -> io::Result<Self> {
        open(at, timeout).map(Self::over)
    }

    /// Ends the connection now. Dropping it may not: a process that another thread is starting
    /// holds a copy of the socket until its `exec`.
    pub fn close(self) {
        self.stream.get_ref().shutdown(Shutdown::Both).unwrap();
    }
}

impl Resp<UnixStream> {
    pub fn unix(stream: UnixStream) -> Self {
        stream.set_read_timeout(Some(ANSWER_DEADLINE)).unwrap();
        Self::over(stream)
    }
}

impl<S: Read + Write> Resp<S> {
    /// Uses a stream that is open already, such as one with TLS.
    pub fn over(stream: S) -> Self {
        Self { stream: BufReader::new(stream), input: BytesMut::new(), reply_bytes: 0 }
    }

    /// Sends a command and returns its reply. `Err` means that the connection failed, so the
    /// outcome is unknown.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<Value, String> {
        self.send(args).and_then(|()| self.receive()).map_err(|error| error.to_string())
    }

    /// Sends the words of a line, and returns the reply. Panics if the connection fails.
    #[track_caller]
    pub fn run(&mut self, line: &str) -> Value {
        self.send_line(line);
        self.receive().unwrap()
    }

    /// Sends the words of a line, and returns the reply as text, or `closed`.
    pub fn say(&mut self, line: &str) -> String {
        let reply = self.call(&line.split(' ').collect::<Vec<_>>());
        reply.map_or("closed".into(), |reply| reply.to_string())
    }

    /// Returns a number from INFO.
    pub fn info(&mut self, field: &str) -> i64 {
        let info = self.say("INFO everything");
        let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.unwrap_or_else(|| panic!("no {field} in {info}")).parse().unwrap()
    }

    #[track_caller]
    pub fn send_line(&mut self, line: &str) {
        self.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
    }

    pub fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<()> {
        let mut request = Vec::new();
        encode(args, &mut request);
        self.send_raw(&request)
    }

    pub fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    pub fn receive(&mut self) -> io::Result<Value> {
        self.receive_as()
    }

    /// Reads the next reply or push. It can be called again after a timeout.
    pub fn receive_as<T: Decode>(&mut self) -> io::Result<T> {
        self.input.advance(std::mem::take(&mut self.reply_bytes));
        let mut end = 0;
        let reply = decode(&mut self.stream, &mut self.input, &mut end)?;
        self.reply_bytes = end;
        Ok(reply)
    }

    /// Returns the bytes of the last reply.
    pub fn raw(&self) -> &[u8] {
        &self.input[..self.reply_bytes]
    }

    /// Like [`Resp::call`], but returns the keyspace's type and panics if the connection fails.
    pub fn reply_to<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        self.send(args).and_then(|()| self.receive_as()).unwrap()
    }

    /// Sends requests of which the last closes the connection, and returns all reply bytes.
    pub fn converse(mut self, requests: &[u8]) -> Vec<u8> {
        self.send_raw(requests).unwrap();
        let mut replies = self.input[self.reply_bytes..].to_vec();
        self.stream.read_to_end(&mut replies).unwrap();
        replies
    }
}

/// Sends a GET and returns status and body.
pub fn http_get(at: impl Address, path: &str) -> io::Result<(u16, Vec<u8>)> {
    http(at, "GET", path, b"")
}

/// Sends a request with a JSON body and returns status and body.
pub fn http(at: impl Address, method: &str, path: &str, body: &[u8]) -> io::Result<(u16, Vec<u8>)> {
    Http::connect_within(at, ANSWER_DEADLINE)?.call(method, path, &["Connection: close"], body)
}

/// A connection that speaks HTTP/1.1.
#[derive(Debug)]
pub struct Http {
    pub(super) stream: BufReader<TcpStream>,
}

/// The status of a response, and the framing of its body.
pub(super) struct Head {
    pub(super) status: u16,
    length: Option<usize>,
    pub(super) is_chunked: bool,
}

impl Http {
    /// Connects. `timeout` applies to the connection attempt and to each read and write.
    pub fn connect_within(at: impl Address, timeout: Duration) -> io::Result<Self> {
        Ok(Self { stream: BufReader::new(open(at, timeout)?) })
    }

    /// Sends a request with a JSON body and more header lines, and returns status and body.
    pub fn call(
        &mut self,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &[u8],
    ) -> io::Result<(u16, Vec<u8>)> {
        let head = self.request(method, path, headers, body)?;
        Ok((head.status, self.receive_body(&head)?))
    }

    /// Sends a request, and reads the response up to its body.
    pub(super) fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &[u8],
    ) -> io::Result<Head> {
        let mut request = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n");
        for header in headers {
            request.push_str(header);
            request.push_str("\r\n");
        }
        let length = body.len();
        request.push_str(&format!(
            "Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n"
        ));
        let mut request = request.into_bytes();
        request.extend(body);
        self.stream.get_mut().write_all(&request)?;
        self.receive_head()
    }

    fn receive_head(&mut self) -> io::Result<Head> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.ok_or(io::ErrorKind::InvalidData)?;
        let (mut length, mut is_chunked) = (None, false);
        loop {
            line.clear();
            if self.stream.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let header = line.trim_end().to_ascii_lowercase();
            if header.is_empty() {
                break;
            }
            if let Some(value) = header.strip_prefix("content-length:") {
                length = value.trim().parse::<usize>().ok();
            }
            is_chunked |= header == "transfer-encoding: chunked";
        }
        Ok(Head { status, length, is_chunked })
    }

    pub(super) fn receive_body(&mut self, head: &Head) -> io::Result<Vec<u8>> {
        if head.is_chunked {
            return self.receive_chunks();
        }
        let mut body = vec![0; head.length.unwrap_or(0)];
        self.stream.read_exact(&mut body)?;
        Ok(body)
    }

    fn receive_chunks(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let mut line = String::new();
            self.stream.read_line(&mut line)?;
            let length = usize::from_str_radix(line.trim_end(), 16).map_err(io::Error::other)?;
            let start = body.len();
            body.resize(start + length, 0);
            self.stream.read_exact(&mut body[start..])?;
            self.stream.read_exact(&mut [0; 2])?;
            if length == 0 {
                return Ok(body);
            }
        }
    }
}
