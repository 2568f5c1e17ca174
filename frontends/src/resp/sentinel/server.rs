//! Sentinel server: the connection limit, and the socket I/O of each connection.
//!
//! A connection sends each reply before it takes the next request, which bounds its memory.

use std::io::{self, Write as _};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use raftkv_storage::keyspace::Reply;
use raftkv_support::accept::{Connections, canonical, linger};
use raftkv_support::contain::contained;
use raftkv_support::inline;
use raftkv_support::tls::{Acceptor, Port};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;
use tracing::warn;

use super::listener::wait_for_master;
use super::monitor::{Monitor, Options, PeerTable};
use super::session::Session;
use crate::backend::Backend;
use crate::resp::codec::cross_protocol::{is_foreign_line, is_http_word};
use crate::resp::codec::scanner::{Limits, ProtocolError, Request, Scanner};
use crate::resp::errors::AFTER_PANIC;
use crate::resp::server::{TOO_MANY_CLIENTS, encode_error, new_connections, set_socket_options};

const REQUEST_BYTES_MAX: usize = 16 << 10;
const LIMITS: Limits = Limits {
    args: 256,
    bulk_bytes: REQUEST_BYTES_MAX,
    request_bytes: REQUEST_BYTES_MAX,
    inline_bytes: REQUEST_BYTES_MAX,
};
const READ_BYTES: usize = 1024;
/// How long a client may leave a reply unread.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Closing a socket with unread input could destroy the last reply, so some is discarded first.
const LINGER_BYTES: u64 = 1 << 20;
/// How long open connections are still served at shutdown. Lettuce tries no other sentinel once one
/// has accepted its connection.
const STOP_DELAY: Duration = Duration::from_millis(250);

/// Serves Sentinel clients until `stop` is ready or the store stops. Then it closes all
/// connections. With `tls`, a handshake counts as a connection.
pub async fn serve(
    listener: TcpListener,
    tls: Option<Acceptor>,
    backend: Backend,
    peer_table: PeerTable,
    options: Options,
    stop: impl Future<Output = ()>,
) {
    let port = Port::new("Sentinel", encode_error, tls);
    let (monitor, feed) = Monitor::new(backend, peer_table, options);
    let monitor = Arc::new(monitor);
    let serve = async {
        let mut connections = new_connections();
        tokio::select! {
            () = stop => {}
            _ = listen(listener, &port, &monitor, &mut connections) => return,
        }
        connections.drain(STOP_DELAY).await;
    };
    tokio::select! {
        () = serve => {}
        () = feed => {}
        () = monitor.time_elections() => {}
        () = record_down_times(&monitor) => {}
    }
}

async fn record_down_times(monitor: &Monitor) {
    let mut view = monitor.view(String::new());
    loop {
        monitor.down_times.update(&view.topology());
        view.changed().await;
    }
}

/// Accepts connections whenever the options allow it. Returns when the store has stopped.
async fn listen(
    mut listener: TcpListener,
    port: &Port,
    monitor: &Arc<Monitor>,
    connections: &mut Connections<io::Result<()>>,
) -> Option<()> {
    let is_gated = monitor.options.refuses_without_master;
    if is_gated {
        listener = wait_for_master(listener, monitor).await?;
        monitor.wait_for_peers().await;
    }
    let start = |tasks: &mut JoinSet<_>, stream: TcpStream, _| {
        if tasks.len() < monitor.options.max_connections {
            tasks.spawn(serve_connection(Arc::clone(monitor), port.clone(), stream));
        } else if let Ok(mut stream) = stream.into_std() {
            let _ = stream.write(TOO_MANY_CLIENTS);
        }
    };
    loop {
        let master_lost = async {
            if !is_gated {
                std::future::pending::<()>().await;
            }
            monitor.wait_until_has_master(false).await;
        };
        connections.accept_until(&listener, master_lost, start).await;
        listener = wait_for_master(listener, monitor).await?;
    }
}

async fn serve_connection(monitor: Arc<Monitor>, port: Port, stream: TcpStream) -> io::Result<()> {
    set_socket_options(&stream)?;
    let (peer, local) = (canonical(stream.peer_addr()?), canonical(stream.local_addr()?));
    let Some(mut stream) = port.open(stream).await else { return Ok(()) };
    let served = {
        let serve = async {
            let session = Session::new(&monitor, peer, local);
            Arc::clone(&session.client).run_until_killed(serve_session(session, &mut stream)).await
        };
        contained("Sentinel connection", pin!(serve)).await
    };
    if served.is_none() {
        // No reply is incomplete: each is written as a whole, after its command has ended.
        linger(stream, AFTER_PANIC, LINGER_BYTES).await;
    }
    served.unwrap_or(Ok(()))
}

async fn serve_session(
    mut session: Session<'_>,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let (mut scanner, mut input) = (Scanner::new(LIMITS), BytesMut::new());
    while !session.is_closing {
        let is_inline = !input.starts_with(b"*");
        match take_request(&mut scanner, &mut input) {
            Ok(Some(words)) => {
                let words: Vec<_> = words.iter().map(Vec::as_slice).collect();
                if is_inline && is_foreign_line(&words)
                    || words.first().is_some_and(|name| is_http_word(name))
                {
                    warn!(
                        client = %session.client.peer,
                        "closing a client that sent HTTP or binary data to the Sentinel port"
                    );
                    break;
                }
                session.execute(&words).await;
            }
            Ok(None) => {
                input.reserve(READ_BYTES);
                tokio::select! {
                    read = stream.read_buf(&mut input) => session.is_closing = read? == 0,
                    () = session.next_events() => {}
                }
            }
            Err(error) => session.close_with(explain(&scanner, error)),
        }
        timeout(WRITE_TIMEOUT, stream.write_all(&std::mem::take(&mut session.output))).await??;
        timeout(WRITE_TIMEOUT, stream.flush()).await??;
        // The Raft event loop shares this thread.
        yield_now().await;
    }
    linger(stream, &[], LINGER_BYTES).await;
    Ok(())
}

/// Removes the first request from `input`, if it is complete.
fn take_request(
    scanner: &mut Scanner,
    input: &mut BytesMut,
) -> Result<Option<Vec<Vec<u8>>>, ProtocolError> {
    let word = |range: &Range<u32>| input[range.start as usize..range.end as usize].to_vec();
    let (words, length) = match scanner.scan(input)? {
        None => return Ok(None),
        Some(Request::Array(length)) => (scanner.arguments().iter().map(word).collect(), length),
        Some(Request::Inline(length)) => (inline::split(&input[..length])?, length),
    };
    input.advance(length);
    if words.len() > LIMITS.args { Err(ProtocolError::RequestTooBig) } else { Ok(Some(words)) }
}

fn explain(scanner: &Scanner, error: ProtocolError) -> Reply {
    if !scanner.is_oversized(error) && error != ProtocolError::InlineTooBig {
        return error.reply();
    }
    let Limits { args, request_bytes, .. } = LIMITS;
    Reply::error(format!(
        "ERR {error}: a Sentinel request is limited to {args} arguments and {request_bytes} bytes"
    ))
}
