//! RESP client: pipelined SET and GET.

use bytes::{Buf, BytesMut};

use super::{Client, Request, Socket, Target, key_name};
use crate::common::Fallible;

/// Waits, without a timeout, until the primary and one replica have synced all earlier writes of
/// the connection. One per pipeline batch is therefore enough.
const WAITAOF: &[u8] = b"*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n0\r\n";

/// A connection that speaks RESP2.
#[derive(Debug)]
pub(crate) struct Resp {
    socket: Socket,
    /// What follows the key of a SET.
    value: Vec<u8>,
    request: Vec<u8>,
    waits_for_aof: bool,
}

impl Client for Resp {
    async fn connect(target: &Target) -> Fallible<Self> {
        let value = &target.value;
        let value = format!("\r\n${}\r\n{value}\r\n", value.len()).into_bytes();
        let socket = Socket::connect_with(target.address, &target.access).await?;
        Ok(Self { socket, value, request: Vec::new(), waits_for_aof: target.waits_for_aof })
    }

    async fn call(&mut self, requests: &[Request]) -> Fallible<usize> {
        self.request.clear();
        for request in requests {
            let key = key_name(request.key);
            if request.is_write {
                self.request.extend_from_slice(b"*3\r\n$3\r\nSET\r\n$16\r\n");
                self.request.extend_from_slice(key.as_bytes());
                self.request.extend_from_slice(&self.value);
            } else {
                self.request.extend_from_slice(b"*2\r\n$3\r\nGET\r\n$16\r\n");
                self.request.extend_from_slice(key.as_bytes());
                self.request.extend_from_slice(b"\r\n");
            }
        }
        let waits = self.waits_for_aof && requests.iter().any(|request| request.is_write);
        if waits {
            self.request.extend_from_slice(WAITAOF);
        }
        self.socket.write(&self.request).await?;
        let (mut answers, mut errors) = (0, 0);
        while answers < requests.len() {
            match take_answer(&mut self.socket.received)? {
                Some(is_error) => (answers, errors) = (answers + 1, errors + usize::from(is_error)),
                None => self.socket.receive().await?,
            }
        }
        if waits {
            check_waitaof(&mut self.socket).await?;
        }
        Ok(errors)
    }
}

/// Reads the reply to [`WAITAOF`]. Fails unless it counts the primary and at least one replica.
async fn check_waitaof(socket: &mut Socket) -> Fallible<()> {
    let reply = [socket.line().await?, socket.line().await?, socket.line().await?];
    match reply.each_ref().map(String::as_str) {
        ["*2", ":1", ":1" | ":2"] => Ok(()),
        _ => Err(format!("WAITAOF 1 1 0 replied {reply:?}").into()),
    }
}

/// Takes the first answer, if all of it is there, and returns whether it is an error or no value.
fn take_answer(received: &mut BytesMut) -> Fallible<Option<bool>> {
    let Some(end) = received.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let is_bulk = received[0] == b'$' && received[1] != b'-';
    let mut length = end + 1;
    if is_bulk {
        let digits = std::str::from_utf8(&received[1..end])?.trim_end();
        length += digits.parse::<usize>()? + 2;
    }
    if received.len() < length {
        received.reserve(length - received.len());
        return Ok(None);
    }
    let is_error = match received[0] {
        b'+' => false,
        b'$' => !is_bulk,
        b'-' => true,
        other => return Err(format!("an answer that begins with {other:#x}").into()),
    };
    received.advance(length);
    Ok(Some(is_error))
}
