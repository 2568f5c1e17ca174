//! A panic in a connection's code closes only that connection. One in the delivery of events closes
//! the clients that may have missed an event, and does not reach the store.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use raftkv_frontends::Routing;
use raftkv_frontends::resp::Server;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::lookup;
use raftkv_test_mock::assert_panic_reported;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};

use crate::conversation::{Client, assert_contains, server};
use crate::support::{Memory, words};

const UNKNOWN: &str = "-TIMEOUT The outcome is unknown: the command may have run. A bug in raftkv \
                       closes this connection; see the server's log EOF";

#[tokio::test(start_paused = true)]
async fn panic_gives_an_unknown_outcome_and_closes_only_its_connection() {
    let kv = Memory::upgraded(Routing::Redirect);
    let server = server(&kv);
    let mut other = Client::connect(&server);
    for (before, command, name) in [
        ("PING", "APPEND secret v", "append"),
        ("PING", "BLPOP secret 0", "blpop"),
        ("MULTI|INCR secret", "EXEC", "exec"),
        ("HELLO 3|SUBSCRIBE c", "INFO", "info"),
    ] {
        let mut client = Client::connect(&server);
        client.ask_arrays(before).await;
        kv.panic_next();
        assert_eq!(client.ask_arrays(command).await, UNKNOWN, "{command}");
        assert_panic_reported(name);
        drop(client);
        assert_eq!(other.ask("SET k v").await, "+OK");
    }
    assert_contains(
        &other.ask("INFO clients").await,
        &["connected_clients:1 ", "blocked_clients:0"],
    );
    assert_eq!(other.ask("PUBSUB NUMSUB c").await, "*2 $1 c :0");
}

/// Accepts all writes except the second, at which it panics.
struct PanicsOnce(Arc<Mutex<Vec<u8>>>, usize);

impl AsyncWrite for PanicsOnce {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.1 += 1;
        assert!(self.1 != 2);
        self.0.lock().unwrap().extend(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[tokio::test(start_paused = true)]
async fn panic_within_a_reply_adds_no_error_to_that_reply() {
    let kv = Memory::scripted([Reply::Array(vec![Reply::bulk(vec![b'x'; 1 << 20]); 2])]);
    let written = Arc::<Mutex<Vec<u8>>>::default();
    let (input, output) = (io::Cursor::new(words("MGET a b")), PanicsOnce(Arc::clone(&written), 0));
    let served = server(&kv).serve_connection(input, output, "peer".into(), "local".into()).await;
    assert_eq!(served.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    let written = String::from_utf8(written.lock().unwrap().clone()).unwrap();
    assert!(written.starts_with("*2\r\n") && !written.contains("TIMEOUT"));
    assert_panic_reported("mget");
}

#[tokio::test]
async fn panic_in_a_session_command_of_a_script_fails_only_that_call() {
    let kv = Memory::new();
    let _server = server(&kv);
    let (calls, info) = (kv.script_calls(), lookup(b"info").unwrap());
    kv.panic_next();
    let reply = calls.call(info, Vec::new()).await;
    assert_eq!(reply, raftkv_storage::keyspace::panics::NOT_EXECUTED);
    assert!(!matches!(calls.call(info, Vec::new()).await, Reply::Error(_)));
}

/// Wakes a task, and then panics once if it is armed. The panic is in the code that wakes the task.
struct FaultyWaker(Waker, Arc<AtomicBool>);

impl Wake for FaultyWaker {
    fn wake(self: Arc<Self>) {
        self.0.wake_by_ref();
        assert!(!self.1.swap(false, Ordering::Relaxed));
    }
}

fn connect_with_faulty_waker(server: &Arc<Server>, is_armed: Arc<AtomicBool>) -> DuplexStream {
    let (client, near) = tokio::io::duplex(1 << 16);
    let (reader, writer) = tokio::io::split(near);
    let serving =
        Arc::clone(server).serve_connection(reader, writer, "peer".into(), "local".into());
    let mut serving = Box::pin(serving);
    tokio::spawn(poll_fn(move |context| {
        let waker = Arc::new(FaultyWaker(context.waker().clone(), Arc::clone(&is_armed))).into();
        serving.as_mut().poll(&mut Context::from_waker(&waker))
    }));
    client
}

#[tokio::test(start_paused = true)]
async fn panic_in_the_delivery_of_an_event_closes_its_receivers_and_spares_the_writer() {
    for (listen, write, reply, event, name) in [
        ("SUBSCRIBE c", "PUBLISH c m", ":", "message", "pub/sub delivery"),
        ("CLIENT TRACKING ON BCAST", "SET k v", "+OK", "invalidate", "client tracking"),
    ] {
        let server = server(&Memory::upgraded(Routing::Redirect));
        let (listen, is_armed) = (format!("HELLO 3|{listen}"), Arc::<AtomicBool>::default());
        let mut first = connect_with_faulty_waker(&server, Arc::clone(&is_armed));
        first.write_all((listen.replace('|', "\r\n") + "\r\n").as_bytes()).await.unwrap();
        let [mut second, mut writer, mut later] = [(); 3].map(|()| Client::connect(&server));
        second.ask(&listen).await;

        is_armed.store(true, Ordering::Relaxed);
        assert!(writer.ask(write).await.starts_with(reply));
        assert_panic_reported(name);
        assert_eq!(second.read().await, "EOF");
        first.read_to_end(&mut Vec::new()).await.unwrap();

        later.ask(&listen).await;
        assert!(writer.ask(write).await.starts_with(reply));
        assert_contains(&later.read().await, &[event]);
    }
}
