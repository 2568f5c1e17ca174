//! Server-Sent Events of a subscription: one line such as `data: message,CHANNEL,PAYLOAD` each.
//!
//! Clients take every `data:` line as a message, so a line break in a field could forge one. Such a
//! field is written as a JSON string, which `@upstash/redis` decodes to the original text.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use axum::body::Body;
use bytes::Bytes;
use tokio::sync::mpsc;

use crate::http::message::response;
use crate::http::watch::window::Window;

/// A longer field is encoded and sent in pieces of this size.
const PIECE_BYTES: usize = 16 << 10;
const START: &[u8] = b"data: ";
const END: &[u8] = b"\n\n";

/// The writing end of an event stream.
pub(super) struct Events {
    /// The window bounds what this channel and hyper hold.
    sender: mpsc::UnboundedSender<Bytes>,
    window: Arc<Window>,
    output: Vec<u8>,
    is_within_event: bool,
}

impl Events {
    /// Returns a writer, and the response body that it feeds.
    pub(super) fn new() -> (Self, Body) {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let events =
            Self { sender, window: Arc::default(), output: Vec::new(), is_within_event: false };
        let body = response::streamed("/upstash", move |context| {
            receiver.poll_recv(context).map(|it| it.map(Ok))
        });
        (events, body)
    }

    /// Resolves when the body is dropped.
    pub(super) fn abandoned(&self) -> impl Future<Output = ()> + use<> {
        let sender = self.sender.clone();
        async move { sender.closed().await }
    }

    /// Adds an event, and waits while the client is behind.
    pub(super) async fn add(&mut self, fields: &[impl AsRef<[u8]>]) {
        self.is_within_event = true;
        for (position, field) in fields.iter().enumerate() {
            self.output.extend(if position == 0 { START } else { b"," });
            self.add_field(field.as_ref()).await;
        }
        self.output.extend(END);
        self.is_within_event = false;
    }

    async fn add_field(&mut self, mut field: &[u8]) {
        let is_quoted = has_line_break(field).await;
        self.output.extend(is_quoted.then_some(b'"'));
        while !field.is_empty() {
            let (piece, rest) = field.split_at(piece_length(field));
            let text = String::from_utf8_lossy(piece);
            if is_quoted {
                let quoted = serde_json::to_vec(&text).expect("a string is valid JSON");
                self.output.extend(&quoted[1..quoted.len() - 1]);
            } else {
                self.output.extend(text.as_bytes());
            }
            if self.output.len() >= PIECE_BYTES {
                self.flush().await;
            }
            field = rest;
        }
        self.output.extend(is_quoted.then_some(b'"'));
    }

    /// Adds a comment, which keeps proxies from closing an idle connection.
    pub(super) fn keep_alive(&mut self) {
        self.output.extend(b":\n\n");
    }

    /// Sends what was added, once the client has taken enough of the earlier output.
    pub(super) async fn flush(&mut self) {
        let window = &self.window;
        poll_fn(|it| if window.is_open(it.waker()) { Poll::Ready(()) } else { Poll::Pending })
            .await;
        self.send();
        tokio::task::coop::consume_budget().await;
    }

    /// Ends the stream with a short event. Within another event it just ends, because the client
    /// discards an incomplete line only if nothing follows it.
    pub(super) fn end(mut self, fields: &[&[u8]]) {
        if !self.is_within_event {
            self.output.extend([START, &fields.join(&b',')[..], END].concat());
            self.send();
        }
    }

    fn send(&mut self) {
        if !self.output.is_empty() {
            // If the body is gone, `abandoned` resolves.
            let _ = self.sender.send(self.window.track(std::mem::take(&mut self.output)));
        }
    }
}

async fn has_line_break(field: &[u8]) -> bool {
    for piece in field.chunks(PIECE_BYTES) {
        if piece.contains(&b'\n') || piece.contains(&b'\r') {
            return true;
        }
        tokio::task::coop::consume_budget().await;
    }
    false
}

/// Returns the length of the next piece, which splits no UTF-8 character.
fn piece_length(field: &[u8]) -> usize {
    if field.len() <= PIECE_BYTES {
        return field.len();
    }
    let starts_character = |end: &usize| field[*end] & 0xc0 != 0x80;
    (PIECE_BYTES - 3..=PIECE_BYTES).rev().find(starts_character).unwrap_or(PIECE_BYTES)
}
