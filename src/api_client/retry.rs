//! Retries HTTP calls that a node has redirected, or rejected as temporarily unavailable.

use std::time::Duration;

use hyper::StatusCode;
use tokio::time::{Instant, sleep};

use crate::{Endpoint, Error, printable};

/// How long a cluster that is temporarily unavailable is retried, and how often.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Advice that is appended to a `no_leader` error.
const NO_LEADER_ADVICE: &str = "a quorum (a majority of the voters) must be running \
    and connected to this node; see 'raftkv cluster status'";

/// Runs `call`. Follows leader redirects and retries on status 503, until `RETRY_TIMEOUT`.
pub async fn retry<T, F: Future<Output = Result<T, Error>>>(
    endpoint: &Endpoint,
    call: impl Fn(Endpoint) -> F,
) -> Result<T, Error> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut node = endpoint.clone();
    loop {
        let error = match call(node.clone()).await {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        let next = match &error {
            Error::Response { leader: Some(leader), .. } => node.redirect(leader),
            Error::Response { status: StatusCode::SERVICE_UNAVAILABLE, .. } => Some(node.clone()),
            _ => None,
        };
        match next {
            Some(next) if Instant::now() < deadline => node = next,
            _ => return Err(explain(error, &node).await),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Adds advice for the operator to the last error, or the node's id if its version is too old.
async fn explain(mut error: Error, endpoint: &Endpoint) -> Error {
    match &mut error {
        Error::TooOld { node } => {
            if let Some(id) = endpoint.get("/status").await.unwrap_or_default()["id"].as_str() {
                *node = format!("node {} ({node})", printable(id));
            }
        }
        Error::Response { code, message, .. } => match code.as_str() {
            "no_leader" => *message += &format!("; {NO_LEADER_ADVICE}"),
            "loading" | "stopping" | "busy" => *message += "; retry later, or use another node",
            _ => {}
        },
        Error::Connect { .. } | Error::Tls { .. } | Error::NoAnswer { .. } => {}
    }
    error
}
