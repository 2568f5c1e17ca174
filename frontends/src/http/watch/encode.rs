//! Server-Sent Events encoding (HTML standard, section 9.2).
//!
//! A change has no event name, so that `onmessage` receives it. Its data is one line of JSON.

use std::io::Write;

use base64::Engine;
use bytes::{Buf, Bytes};
use raftkv_storage::keyspace::feed::{Event, EventKind, EventValue, Position};

use crate::http::message::error::Failure;
use crate::http::message::response::BASE64;

/// A longer value is encoded in pieces of this size. It is a multiple of 3, for base64.
pub(super) const PIECE_BYTES: usize = 24 << 10;
/// Tells EventSource to reconnect after half a second.
const RETRY: &str = "retry: 500\n";
const END_OF_EVENT: &[u8] = b"}\n\n";

/// The part of a large value that is not encoded yet.
#[derive(Debug)]
pub(super) struct LargeValue {
    /// The position of its event.
    pub(super) position: Position,
    rest: Bytes,
    is_text: bool,
}

impl LargeValue {
    /// Encodes the next piece. Returns whether that completes the event.
    pub(super) fn encode_piece(&mut self, output: &mut Vec<u8>) -> bool {
        let mut end = self.rest.len().min(PIECE_BYTES);
        // A piece of text ends before a character's first byte.
        while self.is_text && self.rest.get(end).is_some_and(|byte| byte & 0xc0 == 0x80) {
            end -= 1;
        }
        let piece = &self.rest[..end];
        contents(piece, str::from_utf8(piece).ok().filter(|_| self.is_text), output);
        self.rest.advance(end);
        if self.rest.is_empty() {
            output.push(b'"');
            output.extend_from_slice(END_OF_EVENT);
        }
        self.rest.is_empty()
    }
}

/// Encodes the start of a stream. Its ID lets a client resume before it has seen any change.
pub(super) fn start(position: Position) -> Vec<u8> {
    format!("{RETRY}id: {position}\n\n").into_bytes()
}

/// Encodes an event, or only its start if it returns a value.
pub(super) fn event(event: Event<'_>, output: &mut Vec<u8>) -> Option<LargeValue> {
    let Event { position, kind, key, type_name, value } = event;
    let name = match kind {
        EventKind::Put => "put",
        EventKind::Delete => "delete",
        EventKind::Expire => "expire",
    };
    let _ = write!(output, "id: {position}\ndata: {{\"event\":\"{name}\"");
    field("key", key, output);
    let revision = position.revision;
    let _ = write!(output, r#","type":"{type_name}","version":{revision},"revision":{revision}"#);
    match value {
        EventValue::None => {}
        EventValue::Omitted => output.extend_from_slice(br#","value_omitted":true"#),
        EventValue::Inline(value) => field("value", value, output),
        EventValue::Shared(value) if value.len() <= PIECE_BYTES => field("value", value, output),
        EventValue::Shared(value) => {
            let is_text = str::from_utf8(value).is_ok();
            open_field("value", is_text, output);
            return Some(LargeValue { position, rest: value.clone(), is_text });
        }
    }
    output.extend_from_slice(END_OF_EVENT);
    None
}

/// Encodes a block that only advances the client's last event ID.
pub(super) fn progress(position: Position, output: &mut Vec<u8>) {
    let _ = write!(output, "id: {position}\n\n");
}

/// Encodes a comment, which keeps proxies from closing an idle connection.
pub(super) fn keep_alive(output: &mut Vec<u8>) {
    output.extend_from_slice(b":\n\n");
}

/// Encodes the last event of a stream.
pub(super) fn end(failure: &Failure, output: &mut Vec<u8>) {
    output.extend_from_slice(b"event: end\ndata: ");
    output.extend(failure.text().1);
    output.extend_from_slice(b"\n\n");
}

/// Encodes a whole stream that ends at once.
pub(super) fn refusal(failure: &Failure) -> Vec<u8> {
    let mut output = RETRY.as_bytes().to_vec();
    end(failure, &mut output);
    output
}

fn field(name: &str, bytes: &[u8], output: &mut Vec<u8>) {
    let text = str::from_utf8(bytes).ok();
    open_field(name, text.is_some(), output);
    contents(bytes, text, output);
    output.push(b'"');
}

fn open_field(name: &str, is_text: bool, output: &mut Vec<u8>) {
    let _ = write!(output, ",\"{name}{}\":\"", if is_text { "" } else { "_base64" });
}

/// Encodes the inside of a JSON string: `text` if there is one, or else `bytes` as base64.
fn contents(bytes: &[u8], text: Option<&str>, output: &mut Vec<u8>) {
    let Some(text) = text else { return output.extend_from_slice(BASE64.encode(bytes).as_bytes()) };
    let quote = output.len();
    serde_json::to_writer(&mut *output, text).expect("writing a string to memory cannot fail");
    output.pop();
    output.remove(quote);
}
