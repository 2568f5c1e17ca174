//! Host name resolution for every outgoing connection.
//!
//! `getaddrinfo` cannot be cancelled, and takes 5 s for each DNS server that is down, which is
//! longer than most timeouts between nodes. So a lookup outlives its caller, and later callers
//! share its result. It has its own thread, and never occupies a worker that a snapshot needs.
//! A time limit for connecting begins after the lookup, which the C library limits itself.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::unconstrained;
use tokio::time::timeout;

use super::task::BoxFuture;

/// Bounds the threads. The largest cluster has fewer names.
const LOOKUPS_MAX: usize = 256;

static RESOLVER: Resolver = Resolver::new();

/// Parses an IP address, with or without brackets.
pub fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// Returns the addresses of a host name, or of an IP address with or without brackets.
pub fn resolve(host: &str, port: u16) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
    Box::pin(async move {
        if let Some(address) = literal(host) {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let look_up = |host: &str| (host, 0).to_socket_addrs().map(Iterator::collect);
        let mut addresses = RESOLVER.resolve(host, look_up).await?;
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    })
}

/// As [`resolve`], for a thread that may block. It must not be that of an async task.
pub fn resolve_blocking(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    struct Unpark(std::thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Arc::new(Unpark(std::thread::current())).into();
    let mut lookup = pin!(unconstrained(resolve(host, port)));
    loop {
        match lookup.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return result,
            Poll::Pending => std::thread::park(),
        }
    }
}

/// Looks a host up, and then tries its addresses in turn. They share `limit`, so that a silent one
/// does not use it up.
pub async fn connect(host: &str, port: u16, limit: Duration) -> io::Result<TcpStream> {
    let addresses = resolve(host, port).await?;
    let deadline = Instant::now() + limit;
    let mut result = Err(io::Error::other("the host name has no address"));
    for (tried, address) in addresses.iter().enumerate() {
        let left = deadline.saturating_duration_since(Instant::now());
        let share = left.div_f64((addresses.len() - tried) as f64);
        let late =
            |_| io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {limit:?}"));
        result = timeout(share, TcpStream::connect(address)).await.map_err(late).flatten();
        if result.is_ok() {
            break;
        }
    }
    result
}

struct LookupResult {
    result: Result<Vec<SocketAddr>, String>,
    /// Addresses are kept for as long as their lookup took, so fast lookups are always fresh.
    expires: Instant,
}

/// The lookups by host name. The value is `None` while one runs.
struct Resolver(Mutex<BTreeMap<String, watch::Receiver<Option<LookupResult>>>>);

impl Resolver {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    async fn resolve(
        &self,
        host: &str,
        look_up: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut lookup = self.join_or_start(host, look_up)?;
        let outcome = lookup.wait_for(Option::is_some).await.map_err(io::Error::other)?;
        let outcome = outcome.as_ref().expect("the lookup has ended");
        outcome.result.clone().map_err(io::Error::other)
    }

    fn join_or_start(
        &self,
        host: &str,
        look_up: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> io::Result<watch::Receiver<Option<LookupResult>>> {
        let mut lookups = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let is_usable = |outcome: &LookupResult| outcome.result.is_ok() && now < outcome.expires;
        lookups.retain(|_, lookup| lookup.borrow().as_ref().is_none_or(is_usable));
        if let Some(lookup) = lookups.get(host) {
            return Ok(lookup.clone());
        }
        if lookups.len() >= LOOKUPS_MAX {
            return Err(io::Error::other(format!("{LOOKUPS_MAX} DNS lookups are in progress")));
        }
        let ((sender, lookup), name) = (watch::channel(None), host.to_owned());
        std::thread::Builder::new().name("dns".into()).spawn(move || {
            let result = look_up(&name).map_err(|error| error.to_string());
            sender.send_replace(Some(LookupResult {
                result,
                expires: Instant::now() + now.elapsed(),
            }));
        })?;
        lookups.insert(host.to_owned(), lookup.clone());
        Ok(lookup)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn addresses(last: u8) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![([10, 0, 0, last], 0).into()])
    }

    #[tokio::test]
    async fn caller_shares_the_lookup_of_one_that_timed_out() {
        let (resolver, (release, released)) = (Resolver::new(), mpsc::channel());
        let slow = resolver.resolve("a", move |_| addresses(released.recv().unwrap()));
        assert!(tokio::time::timeout(Duration::from_millis(1), slow).await.is_err());
        assert_eq!(resolver.resolve("b", |_| addresses(2)).await.ok(), addresses(2).ok());

        let retry = resolver.resolve("a", |_| addresses(3));
        let (found, ()) = tokio::join!(biased; retry, async { release.send(1).unwrap() });
        assert_eq!(found.ok(), addresses(1).ok());
    }

    #[tokio::test]
    async fn errors_are_not_kept_and_addresses_expire() {
        let resolver = Resolver::new();
        let error = resolver.resolve("a", |_| Err(io::Error::other("unknown"))).await.unwrap_err();
        assert_eq!(error.to_string(), "unknown");
        assert_eq!(resolver.resolve("a", |_| addresses(1)).await.ok(), addresses(1).ok());

        let expires = resolver.0.lock().unwrap()["a"].borrow().as_ref().unwrap().expires;
        tokio::time::sleep_until(expires.into()).await;
        assert_eq!(resolver.resolve("a", |_| addresses(2)).await.ok(), addresses(2).ok());
    }

    #[test]
    fn blocking_lookup_needs_no_runtime() {
        assert!(resolve_blocking("localhost", 1).unwrap()[0].ip().is_loopback());
    }

    #[tokio::test]
    async fn names_and_literals_get_the_port() {
        for host in ["localhost", "127.0.0.1", "[::1]"] {
            let found = resolve(host, 9001).await.unwrap();
            assert!(found[0].ip().is_loopback() && found[0].port() == 9001, "{found:?}");
        }
    }
}
