//! `raftkv cluster`: administrative commands, sent to the leader over HTTP.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{Method, Request, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// Longer than a node takes to answer that an outcome is unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a cluster without a leader is retried, and how often.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const BODY_BYTES_MAX: usize = 1 << 20;

pub(super) const UPGRADE_PATH: &str = "/cluster/upgrade";

/// The arguments of `raftkv cluster`.
#[derive(Clone, Debug, clap::Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Action {
    /// Raise the cluster feature level. Every node must run the new version, and none can be
    /// downgraded afterwards
    Upgrade(Target),
    /// Move log time (the replicated clock that expires keys) back to the nodes' wall clocks. Keys
    /// keep their remaining TTL
    ResetClock(Target),
}

#[derive(Clone, Debug, clap::Args)]
struct Target {
    /// HTTP address of any node, such as `http://127.0.0.1:8001`
    #[arg(long, env = "RAFTKV_ENDPOINT", value_name = "URL")]
    endpoint: String,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Runs the command and prints its result.
pub fn run(args: &ClusterArgs) -> anyhow::Result<()> {
    let (target, path) = match &args.action {
        Action::Upgrade(target) => (target, UPGRADE_PATH),
        Action::ResetClock(target) => (target, "/cluster/reset-clock"),
    };
    let result = super::runtime::start()?.block_on(post_to_leader(&target.endpoint, path))?;
    let line = match args.action {
        _ if target.json => result.to_string(),
        Action::Upgrade(_) => {
            format!("the cluster is at feature level {}", result["feature_level"])
        }
        Action::ResetClock(_) => format!("log time moved back by {} ms", result["moved_back_ms"]),
    };
    // The command has succeeded, whether or not its output is read.
    let _ = writeln!(std::io::stdout(), "{line}");
    Ok(())
}

/// Sends a POST without a body to a node, and follows redirects to the leader.
pub(super) async fn post_to_leader(endpoint: &str, path: &str) -> anyhow::Result<Value> {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    let mut node = endpoint.to_owned();
    loop {
        let (status, body) = call(Method::POST, &node, path).await?;
        let may_retry = Instant::now() < deadline;
        let message = body["message"].as_str().unwrap_or_default();
        match (status, body["leader"]["http"].as_str()) {
            (StatusCode::OK, _) => return Ok(body),
            (StatusCode::CONFLICT, Some(leader)) if may_retry => leader.clone_into(&mut node),
            (StatusCode::SERVICE_UNAVAILABLE, _) if may_retry => {}
            (StatusCode::NOT_FOUND, _) => bail!(
                "{} is too old for this command: update the binary of every node, then run \
                 'raftkv cluster upgrade'",
                describe(&node).await
            ),
            (StatusCode::GATEWAY_TIMEOUT, _) => bail!("{message}; the command is safe to repeat"),
            _ => bail!("{message}"),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Names a node by its id, if it tells one.
async fn describe(node: &str) -> String {
    let (_, status) = call(Method::GET, node, "/status").await.unwrap_or_default();
    status["id"].as_str().map_or_else(|| node.to_owned(), |id| format!("node {id} ({node})"))
}

async fn call(method: Method, node: &str, path: &str) -> anyhow::Result<(StatusCode, Value)> {
    let scheme = if node.contains("://") { "" } else { "http://" };
    let uri = format!("{scheme}{}{path}", node.trim_end_matches('/')).parse::<Uri>().ok();
    let uri = uri.filter(|uri| uri.scheme_str() == Some("http") && uri.path().ends_with(path));
    let Some((uri, authority)) = uri.as_ref().and_then(|uri| Some((uri, uri.authority()?))) else {
        bail!("--endpoint: {node:?} is not an http:// URL");
    };
    let address = format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(80));
    let connected = timeout(REQUEST_TIMEOUT, TcpStream::connect(address)).await;
    let stream = connected
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .with_context(|| format!("cannot connect to {node}"))?;
    let request = Request::builder().method(method).uri(uri.path());
    let request = request.header(header::HOST, authority.as_str()).body(Empty::<Bytes>::new())?;
    let exchange = async {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
        let body = body.map_err(anyhow::Error::from_boxed)?.to_bytes();
        anyhow::Ok((head.status, serde_json::from_slice(&body)?))
    };
    let answer = timeout(REQUEST_TIMEOUT, exchange).await;
    answer.unwrap_or_else(|elapsed| Err(elapsed.into())).with_context(|| {
        format!(
            "no valid answer from {node}, so the outcome is unknown; check that this is a node's \
             HTTP port, and repeat the command"
        )
    })
}
