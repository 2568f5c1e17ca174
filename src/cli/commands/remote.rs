//! Shared flags and requests of the commands that call a running cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use hyper::StatusCode;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::output::CodedError;
use crate::runtime;
pub(crate) use raftkv_api_client::retry::retry;
use raftkv_api_client::{Access, Endpoint, Error, ErrorCode, Trust};
use raftkv_config::flags::credentials::CredentialsArgs;
use raftkv_config::sources::environment::unless_empty;
use raftkv_tls::client;

/// The head start of each address in `--endpoint` over the next one.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// The default of a node's `--http-port`.
const HTTP_PORT: u16 = 8001;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Target {
    /// HTTP address of any node, such as `http://127.0.0.1:8001` (required, except by
    /// `cluster status` and `top`). Of several comma-separated addresses, the first that is ready
    /// is used
    #[arg(long, global = true, env = unless_empty("RAFTKV_ENDPOINT"), value_name = "URL,…")]
    endpoint: Vec<Endpoints>,
    /// Print the result, or the error, as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(flatten)]
    login: Login,
}

// The flags that give access to a node's HTTP API.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Login {
    #[command(flatten)]
    credentials: CredentialsArgs,
    /// CA certificates (PEM) that verify an https:// endpoint
    #[arg(long, visible_alias = "cacert", env = unless_empty("RAFTKV_TLS_CA_CERT_FILE"))]
    #[arg(global = true, value_name = "FILE", help_heading = "TLS")]
    tls_ca_cert_file: Option<PathBuf>,
    /// Client certificate (PEM), if the nodes require one
    #[arg(long, visible_alias = "cert", env = unless_empty("RAFTKV_TLS_CERT_FILE"))]
    #[arg(global = true, value_name = "FILE", help_heading = "TLS")]
    tls_cert_file: Option<PathBuf>,
    /// Private key (PEM) of the client certificate
    #[arg(long, visible_alias = "key", env = unless_empty("RAFTKV_TLS_KEY_FILE"))]
    #[arg(global = true, value_name = "FILE", help_heading = "TLS")]
    tls_key_file: Option<PathBuf>,
}

/// The addresses in one `--endpoint`. There is at least one.
#[derive(Clone, Debug)]
pub(crate) struct Endpoints(Vec<Endpoint>);

impl FromStr for Endpoints {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let items = text.split(',').filter(|item| !item.trim().is_empty());
        // An error would quote the part of a password that precedes a comma.
        if text.contains('@') || items.clone().next().is_none() {
            return text.parse().map(|endpoint| Self(vec![endpoint]));
        }
        items.map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

impl Target {
    /// Without `--endpoint`, returns a copy of these flags that targets the local node: the address
    /// where `raftkv serve` would listen in this environment, with TLS if a CA is given.
    pub(crate) fn local_default(&self) -> Option<Self> {
        let variable = |name| std::env::var(name).unwrap_or_default();
        let host = variable("RAFTKV_HOST").parse().ok().filter(|it: &IpAddr| !it.is_unspecified());
        let port = variable("RAFTKV_HTTP_PORT").parse().unwrap_or(HTTP_PORT);
        let address = SocketAddr::new(host.unwrap_or(Ipv4Addr::LOCALHOST.into()), port);
        let scheme = if self.login.tls_ca_cert_file.is_some() { "https" } else { "http" };
        let local = format!("{scheme}://{address}").parse().ok()?;
        self.endpoint.is_empty().then(|| Self { endpoint: vec![local], ..self.clone() })
    }

    /// Returns these flags with other addresses.
    pub(crate) fn at(&self, nodes: &Endpoints) -> Self {
        Self { endpoint: vec![nodes.clone()], ..self.clone() }
    }

    /// Returns all nodes of `--endpoint`.
    pub(crate) fn endpoints(&self) -> Result<Vec<Endpoint>, CodedError> {
        let access = self.login.access()?;
        let given = self.endpoint.iter().flat_map(|list| &list.0);
        Ok(given.map(|node| node.clone().with_access(access.clone())).collect())
    }

    /// Returns the node to call. If `--endpoint` has several, this blocks to probe them.
    pub(crate) fn endpoint(&self) -> Result<Endpoint, CodedError> {
        // Clap cannot require a flag that may precede its subcommand.
        let message = "--endpoint is required: give the HTTP address of any node, such as \
                       --endpoint http://127.0.0.1:8001, or set RAFTKV_ENDPOINT";
        if self.endpoint.is_empty() {
            return Err(CodedError::usage(message));
        }
        let nodes = self.endpoints()?;
        if let [only] = &nodes[..] {
            return Ok(only.clone());
        }
        // The caller may be inside a runtime, where no other can be started.
        let chosen = std::thread::scope(|scope| {
            let probe = || {
                let runtime = runtime::start()?;
                let chosen = runtime.block_on(choose(nodes));
                // The lookup of another node's name may still be under way.
                runtime.shutdown_background();
                chosen
            };
            scope.spawn(probe).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        chosen.map_err(|it| CodedError { code: "unreachable".to_owned(), message: it.to_string() })
    }
}

impl Login {
    /// Removes the environment variable of a flag of this struct, and leaves other flags alone.
    pub(crate) fn without_variable(arg: clap::Arg) -> clap::Arg {
        let is_own =
            |name: &str| ["user", "password", "tls-"].iter().any(|it| name.starts_with(it));
        if arg.get_long().is_some_and(is_own) { arg.env(None) } else { arg }
    }

    pub(crate) fn access(&self) -> Result<Access, CodedError> {
        self.load().map_err(|error| CodedError::usage(format!("{error:#}")))
    }

    fn load(&self) -> anyhow::Result<Access> {
        let identity = match (self.tls_cert_file.as_deref(), self.tls_key_file.as_deref()) {
            (Some(_), None) => anyhow::bail!("--tls-cert-file: needs --tls-key-file"),
            (None, Some(_)) => anyhow::bail!("--tls-key-file: needs --tls-cert-file"),
            (certificate, key) => certificate.zip(key),
        };
        let tls =
            self.tls_ca_cert_file.as_ref().map(|ca| client::load(ca, identity)).transpose()?;
        Ok(Access { credentials: self.credentials.check(None)?, trust: tls.map(Trust::Fixed) })
    }
}

/// Returns the first node that is ready, or else the first that answers. A probe changes nothing,
/// so no command is ever sent to two nodes.
async fn choose(nodes: Vec<Endpoint>) -> anyhow::Result<Endpoint> {
    let mut probes = JoinSet::new();
    for (at, node) in (0_u32..).zip(nodes) {
        probes.spawn(async move {
            sleep(PROBE_INTERVAL * at).await;
            let result = node.get("/readyz").await;
            (at, node, result)
        });
    }
    let mut failed = BTreeMap::new();
    while let Some(probed) = probes.join_next().await {
        match probed? {
            (_, node, Ok(_)) => return Ok(node),
            (at, node, Err(error)) => failed.insert(at, (node, error)),
        };
    }
    let mut causes = Vec::new();
    for (node, error) in failed.into_values() {
        causes.push(match error {
            Error::Response { status: StatusCode::NOT_FOUND, message, .. } => message,
            Error::Response { .. } | Error::TooOld { .. } => return Ok(node),
            Error::Connect { cause, .. } | Error::NoAnswer { cause, .. } => {
                format!("{node}: {cause:#}")
            }
            Error::Tls { .. } => error.to_string(),
        });
    }
    anyhow::bail!("cannot connect to any node of --endpoint: {}", causes.join("; "))
}

/// Requests a change, and returns the answer, which must have the field `expected`.
pub(crate) async fn change(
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
    let cause = match error.has_code(ErrorCode::UnknownOutcome) {
        true => "the cluster did not confirm the change in time".to_owned(),
        false => error.to_string(),
    };
    let message = format!(
        "{cause}. The outcome is unknown: run 'raftkv cluster status', and repeat the command if \
         it has not taken effect"
    );
    Err(CodedError { code, message }.into())
}
