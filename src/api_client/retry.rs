//! Retries HTTP calls that a node has redirected, or rejected as temporarily unavailable.

use std::time::Duration;

use hyper::StatusCode;
use tokio::time::{Instant, sleep};

use crate::responses::decode_status;
use crate::{Endpoint, Error, ErrorCode, printable};

/// How long a cluster that is temporarily unavailable is retried, and how often.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const NO_LEADER_ADVICE: &str = "a quorum (a majority of the voters) must be running \
    and connected to this node; see 'raftkv cluster status'";

/// Runs `call`. Follows leader redirects and retries on status 503, until `RETRY_TIMEOUT`.
pub async fn retry<T, F: Future<Output = Result<T, Error>>>(
    endpoint: &Endpoint,
    call: impl Fn(Endpoint) -> F,
) -> Result<T, Error> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let next = |error: &Error, node: &Endpoint, leader| {
        let next = match error {
            Error::Response { leader: Some(_), .. } => leader,
            Error::Response { status: StatusCode::SERVICE_UNAVAILABLE, .. } => Some(node.clone()),
            _ => None,
        };
        next.filter(|_| Instant::now() < deadline)
    };
    let mut node = endpoint.clone();
    match retry_with(&mut node, RETRY_INTERVAL, call, next).await {
        Err(error) => Err(explain(error, &node).await),
        result => result,
    }
}

/// Repeats `call` until it succeeds. After an error, `next(error, node, redirect_target)` chooses
/// the next `node`, or returns `None` to give up.
pub async fn retry_with<T, F: Future<Output = Result<T, Error>>>(
    node: &mut Endpoint,
    interval: Duration,
    mut call: impl FnMut(Endpoint) -> F,
    mut next: impl FnMut(&Error, &Endpoint, Option<Endpoint>) -> Option<Endpoint>,
) -> Result<T, Error> {
    loop {
        let error = match call(node.clone()).await {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        let leader = match &error {
            Error::Response { leader: Some(url), .. } => node.redirect(url),
            _ => None,
        };
        *node = next(&error, node, leader).ok_or(error)?;
        sleep(interval).await;
    }
}

/// Adds advice for the operator to the last error, or the node's id if its version is too old.
async fn explain(mut error: Error, endpoint: &Endpoint) -> Error {
    match &mut error {
        Error::TooOld { node } => {
            if let Some(id) = decode_status(endpoint.get("/status").await.unwrap_or_default()).id {
                *node = format!("node {} ({node})", printable(&id));
            }
        }
        Error::Response { code, message, .. } => match ErrorCode::parse(code) {
            Some(ErrorCode::NoLeader) => *message += &format!("; {NO_LEADER_ADVICE}"),
            // An empty node says that it is loading, and only its probe gives the next step.
            Some(ErrorCode::Loading)
                if let Err(Error::Response { message: reason, .. }) =
                    endpoint.get("/readyz").await
                    && reason != *message =>
            {
                *message = reason;
            }
            Some(ErrorCode::Loading | ErrorCode::Stopping | ErrorCode::Busy) => {
                *message += "; retry later, or use another node";
            }
            _ => {}
        },
        Error::Connect { .. } | Error::Tls { .. } | Error::NoAnswer { .. } => {}
    }
    error
}
