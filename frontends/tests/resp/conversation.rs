//! In-memory connections for tests with several clients. Requests are separated by `|`, and replies
//! are shown with a space for each CRLF.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::Routing;
use raftkv_frontends::resp::{Options, Server};
use raftkv_test_support::process::redis::Redis;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::task::JoinHandle;

use crate::support::{Memory, talk, words};

pub(crate) fn server(kv: &Memory) -> Arc<Server> {
    Server::new(kv.clone(), Options::default(), 7001)
}

/// Connects over a pipe that holds `bytes`. Returns the client's end and the server's task.
pub(crate) fn connect(
    server: &Arc<Server>,
    bytes: usize,
) -> (DuplexStream, JoinHandle<io::Result<()>>) {
    let (client, near) = tokio::io::duplex(bytes);
    let (reader, writer) = tokio::io::split(near);
    let serving =
        Arc::clone(server).serve_connection(reader, writer, "peer".into(), "local".into());
    (client, tokio::spawn(serving))
}

/// Sends all input at once, and returns the replies as text.
pub(crate) async fn text(kv: &Memory, input: impl AsRef<[u8]>) -> String {
    String::from_utf8(talk(kv, input.as_ref()).await).unwrap()
}

/// Returns the reply to a command in RESP3.
pub(crate) async fn resp3(kv: &Memory, command: &str) -> String {
    let hello = text(kv, words("HELLO 3")).await;
    text(kv, [words("HELLO 3"), words(command)].concat()).await[hello.len()..].to_owned()
}

fn encode(requests: &str) -> Vec<u8> {
    (requests.replace('|', "\r\n") + "\r\n").into_bytes()
}

fn show(replies: &[u8]) -> String {
    String::from_utf8_lossy(replies).replace("\r\n", " ").trim_end().to_owned()
}

/// The server under test: raftkv, or a Redis that must give the same replies.
pub(crate) struct Subject(Option<Redis>);

impl Subject {
    pub(crate) fn start(server: &str) -> Self {
        Self((server != "raftkv").then(|| Redis::start(server)))
    }

    /// Returns all replies to requests that end with QUIT. Only raftkv uses `kv`.
    pub(crate) async fn talk(&self, kv: &Memory, input: &[u8]) -> Vec<u8> {
        match &self.0 {
            Some(redis) => redis.converse(input),
            None => talk(kv, input).await,
        }
    }
}

/// Checks the replies of Redis, or of raftkv as a forwarding follower.
pub(crate) async fn assert_as_in_redis(server: &str, cases: &[(&str, &str)]) {
    let subject = Subject::start(server);
    for (requests, replies) in cases {
        let input = encode(&format!("FLUSHALL|{requests}|QUIT"));
        let expected = format!("+OK {replies} +OK");
        let kv = Memory::upgraded(Routing::Forward);
        kv.follow(Some("B"));
        assert_eq!(show(&subject.talk(&kv, &input).await), expected, "{requests}");
    }
}

/// A client. It needs a paused clock, which advances only when the server is idle.
pub(crate) struct Client(DuplexStream);

impl Client {
    pub(crate) fn connect(server: &Arc<Server>) -> Self {
        Self(connect(server, 128 << 10).0)
    }

    pub(crate) async fn ask(&mut self, requests: &str) -> String {
        self.0.write_all(&encode(requests)).await.unwrap();
        self.read().await
    }

    /// As [`Client::ask`], with arrays instead of inline requests.
    pub(crate) async fn ask_arrays(&mut self, requests: &str) -> String {
        self.0
            .write_all(&requests.split('|').flat_map(crate::support::words).collect::<Vec<_>>())
            .await
            .unwrap();
        self.read().await
    }

    /// Closes the sending side, which is all that a server sees of a client that has left.
    pub(crate) async fn half_close(&mut self) {
        self.0.shutdown().await.unwrap();
    }

    /// Reads until the server is idle. The end of the stream is shown as `EOF`.
    pub(crate) async fn read(&mut self) -> String {
        let mut replies = Vec::new();
        let all = self.0.read_to_end(&mut replies);
        if tokio::time::timeout(Duration::from_millis(1), all).await.is_ok() {
            replies.extend(b"EOF");
        }
        show(&replies)
    }
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from {text:?}");
    }
}
