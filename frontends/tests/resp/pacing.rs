//! Pacing: other tasks keep running while thousands of connections write or close at once.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use raftkv_frontends::Routing;
use raftkv_frontends::resp::Server;
use raftkv_storage::keyspace::pubsub::{ChannelKind, Message, Messages};
use tokio::io::{AsyncWrite, AsyncWriteExt, DuplexStream};

use crate::conversation::{Client, server};
use crate::support::{Memory, words};

const CLIENTS: usize = 2_000;

/// The write half of all connections. It records each write, and `EOF` for each shutdown.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<String>>>);

impl AsyncWrite for Recorder {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().unwrap().push(String::from_utf8_lossy(bytes).replace("\r\n", " "));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().unwrap().push("EOF".to_owned());
        Poll::Ready(Ok(()))
    }
}

/// Many clients that have sent the same command and now wait.
struct Waiting {
    kv: Memory,
    inputs: Vec<DuplexStream>,
    output: Recorder,
    server: Arc<Server>,
}

impl Waiting {
    async fn after(command: &str) -> Self {
        let (kv, output) = (Memory::upgraded(Routing::Redirect), Recorder::default());
        let (server, mut inputs) = (server(&kv), Vec::new());
        for _ in 0..CLIENTS {
            let (mut input, reader) = tokio::io::duplex(256);
            input.write_all(&words(command)).await.unwrap();
            inputs.push(input);
            let (peer, local) = ("peer".to_owned(), "local".to_owned());
            tokio::spawn(Arc::clone(&server).serve_connection(reader, output.clone(), peer, local));
        }
        // The paused clock advances once all clients wait.
        tokio::time::sleep(Duration::from_millis(100)).await;
        output.0.lock().unwrap().clear();
        Self { kv, inputs, output, server }
    }

    /// Checks that every client gets `expected`, and only few between two runs of another task.
    async fn assert_paced(&self, expected: &'static str) {
        let output = self.output.clone();
        let other_task = tokio::spawn(async move {
            let mut left = CLIENTS;
            while left > 0 {
                tokio::task::yield_now().await;
                let written = std::mem::take(&mut *output.0.lock().unwrap());
                assert!(written.len() <= CLIENTS / 10, "{} at once", written.len());
                assert!(written.iter().all(|it| it == expected), "{written:?}");
                left -= written.len();
            }
        });
        other_task.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn message_to_many_subscribers_is_paced() {
    let waiting = Waiting::after("SUBSCRIBE c").await;
    let message = Message { kind: ChannelKind::Plain, channel: "c".into(), payload: "m".into() };
    waiting.kv.publish(Messages { list: vec![message], has_gap: false });
    waiting.assert_paced("*3 $7 message $1 c $1 m ").await;
}

#[tokio::test(start_paused = true)]
async fn replies_to_many_blocked_clients_are_paced() {
    let waiting = Waiting::after("BLPOP q 0").await;
    let push = format!("RPUSH q{}", " job".repeat(CLIENTS));
    let mut other = Client::connect(&waiting.server);
    tokio::join!(waiting.assert_paced("*2 $1 q $3 job "), other.ask(&push));
    assert_eq!(other.ask("LLEN q").await, ":0");
}

#[tokio::test(start_paused = true)]
async fn closing_many_blocked_clients_is_paced_but_none_takes_a_job() {
    let mut waiting = Waiting::after("BLPOP q 0").await;
    waiting.inputs.clear();
    let mut other = Client::connect(&waiting.server);
    tokio::join!(waiting.assert_paced("EOF"), other.ask("RPUSH q job"));
    assert_eq!(other.ask("LLEN q").await, ":1");
}
