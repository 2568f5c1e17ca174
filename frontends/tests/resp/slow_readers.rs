//! The write timeout over loopback sockets, whose kernel buffers hold megabytes.

use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::Routing;
use raftkv_frontends::resp::{Options, serve};
use raftkv_storage::keyspace::pubsub::{ChannelKind, Message, Messages};
use raftkv_support::tls::{Acceptor, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::support::{Memory, words};

/// More than the kernel's buffers hold, and less than the soft limit of a subscriber.
const MESSAGES: usize = 700;
const PAYLOAD_BYTES: usize = 10_000;
const MESSAGE_BYTES: usize =
    "*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$10000\r\n\r\n".len() + PAYLOAD_BYTES;
const BACKLOG_BYTES: u64 = (MESSAGES * MESSAGE_BYTES) as u64;

fn tls_pair() -> (Acceptor, TlsConnector) {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
    #[allow(deprecated, reason = "ring is the only cryptography library of this program")]
    let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let server = server.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let server = server.with_single_cert(vec![issued.cert.der().clone()], key.into()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(provider);
    let client = client.with_safe_default_protocol_versions().unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();
    (Acceptor::new(Arc::new(server), true), Arc::new(client).into())
}

/// Returns a subscriber for which [`MESSAGES`] are waiting.
async fn subscriber_with_backlog(uses_tls: bool) -> Stream {
    let (kv, (acceptor, connector)) = (Memory::upgraded(Routing::Redirect), tls_pair());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    // A fixed size turns off the kernel's tuning, which could make room for all messages.
    socket2::SockRef::from(&socket).set_recv_buffer_size(64 << 10).unwrap();
    let stop = std::future::pending();
    tokio::spawn(serve(listener, Some(acceptor), kv.clone(), Options::default(), stop));
    let mut stream = if uses_tls {
        let connected = connector.connect("localhost".try_into().unwrap(), BufReader::new(socket));
        Stream::tls(connected.await.unwrap().into())
    } else {
        Stream::plain(socket)
    };
    stream.write_all(&words("SUBSCRIBE c")).await.unwrap();
    stream.read_exact(&mut [0; "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n".len()]).await.unwrap();
    let (channel, payload) = ("c".into(), vec![b'x'; PAYLOAD_BYTES].into());
    let list = vec![Message { kind: ChannelKind::Plain, channel, payload }; MESSAGES];
    kv.publish(Messages { list, has_gap: false });
    stream
}

/// Lets seconds pass on the server's clock. The clock is paused only meanwhile, because it would
/// otherwise jump ahead while the client waits for the kernel.
async fn pass(seconds: u64) {
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

async fn read_slowly(mut stream: Stream) {
    for number in 0..MESSAGES {
        let read = stream.read_exact(&mut [0; MESSAGE_BYTES]).await;
        read.unwrap_or_else(|error| panic!("message {number}: {error}"));
        if number < 200 {
            pass(1).await;
        }
    }
}

#[tokio::test]
async fn slow_reader_outlasts_the_write_timeout() {
    read_slowly(subscriber_with_backlog(false).await).await;
}

#[tokio::test]
async fn slow_reader_outlasts_the_write_timeout_over_tls() {
    read_slowly(subscriber_with_backlog(true).await).await;
}

#[tokio::test]
async fn client_that_reads_nothing_is_closed() {
    for uses_tls in [false, true] {
        let mut stream = subscriber_with_backlog(uses_tls).await.take(BACKLOG_BYTES);
        pass(3 * Options::default().write_timeout.as_secs()).await;
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        assert!(stream.limit() > 0, "the client has received all messages; TLS: {uses_tls}");
    }
}
