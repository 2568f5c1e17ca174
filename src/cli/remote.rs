//! What the commands that talk to a running cluster share: `--endpoint`, `--json` and retries.

use std::time::Duration;

use hyper::StatusCode;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::output::CodedError;
use crate::api_client::{Endpoint, Error, printable};
use crate::config::environment::unless_empty;

/// How long a cluster that is temporarily unavailable is retried, and how often.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The next step when there is no leader.
pub(super) const NO_LEADER_ADVICE: &str = "a quorum (a majority of the voters) must be running \
    and connected: start the stopped nodes, or see 'raftkv recover --help' if their data is lost";

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Target {
    /// HTTP address of any node, such as `http://127.0.0.1:8001` (required)
    #[arg(long, global = true, env = unless_empty("RAFTKV_ENDPOINT"), value_name = "URL")]
    endpoint: Option<Endpoint>,
    /// Print the result, or the error, as JSON
    #[arg(long, global = true)]
    pub(super) json: bool,
}

impl Target {
    /// Returns `--endpoint`. Clap cannot require a flag that may precede its subcommand.
    pub(super) fn endpoint(&self) -> Result<&Endpoint, CodedError> {
        let message = "--endpoint is required: give the HTTP address of any node, such as \
                       --endpoint http://127.0.0.1:8001, or set RAFTKV_ENDPOINT";
        self.endpoint.as_ref().ok_or_else(|| CodedError::usage(message))
    }
}

/// Makes a call. Follows redirects, and retries while the node answers that it has done nothing.
pub(super) async fn retry<T, F: Future<Output = Result<T, Error>>>(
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
            Error::Response { leader: Some(leader), .. } => leader.parse().ok(),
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

/// Adds the id of an outdated node, or the next step, to a final error.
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
        Error::Connect { .. } | Error::NoAnswer { .. } => {}
    }
    error
}

/// Requests a change, and returns the answer, which must have the field `expected`.
pub(super) async fn change(
    endpoint: &Endpoint,
    path: &str,
    body: &Value,
    expected: &str,
) -> anyhow::Result<Value> {
    let error = match retry(endpoint, |node| async move { node.post(path, body).await }).await {
        Ok(answer) if answer.get(expected).is_some() => return Ok(answer),
        Ok(_) => endpoint.no_answer(anyhow::anyhow!("the field {expected:?} is missing")),
        Err(error) => error,
    };
    if !error.is_outcome_unknown() {
        return Err(error.into());
    }
    let code = "unknown_outcome".to_owned();
    let cause = match error.code() == code {
        true => "the cluster did not confirm the change in time".to_owned(),
        false => error.to_string(),
    };
    let message = format!(
        "{cause}. The outcome is unknown: run 'raftkv cluster status', and repeat the command if \
         it has not taken effect"
    );
    Err(CodedError { code, message }.into())
}
