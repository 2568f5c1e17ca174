//! The login by which a node without a node URI in its certificate proves that it is a node.
//!
//! A cluster accepts such a certificate only from its own members. A replacement must nevertheless
//! reach the clusters that it fences, so it sends the credentials with which it could join them.
//!
//! A login is a TLS connection of its own, which carries `GREETING` in place of the HTTP/2 preface,
//! and then `USER:PASSWORD`. It has no reply.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use raftkv_support::tls::Stream;
use raftkv_tls::certificate::Certificate;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};

const GREETING: &[u8; 24] = b"raftkv node login, v1\r\n\0";
const CREDENTIALS_BYTES_MAX: u64 = 64 << 10;

/// A received login. Dropping it closes its connection.
#[allow(missing_debug_implementations, reason = "it holds a password")]
pub struct Login {
    pub address: SocketAddr,
    pub certificate: Arc<Certificate>,
    /// Empty if the caller has no password.
    pub credentials: Vec<u8>,
    _open: oneshot::Sender<()>,
}

pub(super) async fn send(mut stream: Stream, credentials: &[u8]) -> io::Result<()> {
    // The dialer can fall back to plaintext, which needs no login and would expose the password.
    if stream.certificate().is_some() {
        stream.write_all(&[GREETING, credentials].concat()).await?;
        stream.shutdown().await?;
        stream.read_u8().await?;
    }
    Ok(())
}

/// Passes on the login that a connection carries, if any, and waits until it has been checked.
pub(super) async fn receive(
    mut stream: Stream,
    address: SocketAddr,
    certificate: Arc<Certificate>,
    logins: &mpsc::Sender<Login>,
) -> io::Result<()> {
    let (mut greeting, mut credentials) = ([0; GREETING.len()], Vec::new());
    stream.read_exact(&mut greeting).await?;
    if greeting == *GREETING {
        (&mut stream).take(CREDENTIALS_BYTES_MAX).read_to_end(&mut credentials).await?;
        let (_open, closed) = oneshot::channel();
        drop(logins.try_send(Login { address, certificate, credentials, _open }));
        let _ = closed.await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use raftkv_tls::members::KnownMembers;

    #[test]
    fn logins_back_off_until_the_refusals_end() {
        let (members, start) = (KnownMembers::default(), Instant::now());
        let is_due = |address: &str, second| {
            members.note_refusal(address.into(), start + Duration::from_secs(second))
        };
        for address in ["answers", "is silent"] {
            let logins = Vec::from_iter((0..1_000).filter(|second| is_due(address, *second)));
            assert_eq!(logins[..3], [0, 1, 2]);
            assert_eq!(logins.windows(2).map(|it| it[1] - it[0]).max(), Some(60));
            assert!(!is_due(address, 999));
        }
        members.clear_refusals("answers");
        assert!(is_due("answers", 999));
        assert!(is_due("is silent", 1_010) && is_due("is silent", 1_011));
    }
}
