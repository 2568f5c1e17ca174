//! [`ConfigBuilder`]: a node's configuration, written in code.
//!
//! It passes its settings to the parser of `raftkv serve`, so both have the same checks.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::path::Path;
use std::time::Duration;

use clap::{Args, FromArgMatches};
use raftkv_support::routing::Routing;

use crate::error::{ConfigError, invalid};
use crate::serve_args::ServeArgs;
use crate::sources::secret::hide_credentials;
use crate::validated::Config;

const PORTS: [&str; 3] = ["grpc_port", "http_port", "resp_port"];

/// Builds a [`Config`]. The last value of a setting wins.
///
/// The defaults are those of `raftkv serve`, except that all ports are 0: the OS picks free ones.
/// No environment variable or configuration file is read.
#[derive(Clone)]
#[must_use]
pub struct ConfigBuilder {
    flags: Vec<OsString>,
    peers: Vec<String>,
}

impl Config {
    /// Begins the configuration of a node. Without further settings it is a one-node cluster on
    /// loopback. `data_dir` is created if it is missing.
    pub fn builder(node_id: &str, data_dir: impl AsRef<Path>) -> ConfigBuilder {
        let builder = ConfigBuilder { flags: Vec::new(), peers: Vec::new() };
        let builder = builder.set("node-id", node_id).set("data-dir", data_dir.as_ref());
        builder.grpc_port(0).http_port(0).resp_port(0)
    }
}

impl ConfigBuilder {
    /// Sets the port for other nodes. Fix it in a cluster that must survive a restart of all its
    /// nodes, which otherwise cannot find each other again.
    pub fn grpc_port(self, port: u16) -> Self {
        self.set("grpc-port", port.to_string())
    }

    /// Sets the port of the HTTP API.
    pub fn http_port(self, port: u16) -> Self {
        self.set("http-port", port.to_string())
    }

    /// Sets the port for Redis clients.
    pub fn resp_port(self, port: u16) -> Self {
        self.set("resp-port", port.to_string())
    }

    /// Adds another founding node, with its gRPC address as `HOST:PORT`. The cluster is founded
    /// once all these nodes run.
    pub fn peer(mut self, node_id: &str, grpc_address: impl fmt::Display) -> Self {
        self.peers.push(format!("{node_id}={grpc_address}"));
        self
    }

    /// Joins a running cluster through the HTTP address of one of its nodes. Each call adds one.
    pub fn join(self, http_address: impl fmt::Display) -> Self {
        self.set("join", http_address.to_string())
    }

    /// Sets whether a follower forwards commands to the leader, or refuses them (the default).
    pub fn routing(self, routing: Routing) -> Self {
        self.set("routing", if routing == Routing::Forward { "forward" } else { "redirect" })
    }

    /// Sets the minimum election timeout, from 100 ms to 60 s.
    pub fn election_timeout(self, timeout: Duration) -> Self {
        self.set("election-timeout-ms", timeout.as_millis().to_string())
    }

    /// Sets the memory from which the node derives its limits, at least 64 MiB. The default is all
    /// the memory of the machine or container.
    pub fn node_memory(self, bytes: u64) -> Self {
        self.set("node-memory", bytes.to_string())
    }

    /// Sets any flag of `raftkv serve` that has a value, as in `set("maxmemory", "1gb")`. The flags
    /// for logging have no effect: the program installs its own `tracing` subscriber.
    pub fn set(mut self, flag: &str, value: impl AsRef<OsStr>) -> Self {
        let mut flag = OsString::from(format!("--{flag}="));
        flag.push(value);
        self.flags.push(flag);
        self
    }

    /// Turns on a flag of `raftkv serve` that has no value, as in `enable("learner")`.
    pub fn enable(mut self, flag: &str) -> Self {
        self.flags.push(format!("--{flag}").into());
        self
    }

    /// Checks the settings, each alone and all together.
    ///
    /// # Errors
    ///
    /// If a flag is unknown, or its value is invalid or contradicts another. It names the flag.
    pub fn build(mut self) -> Result<Config, ConfigError> {
        if !self.peers.is_empty() {
            self.flags.push(format!("--grpc-peers={}", self.peers.join(",")).into());
        }
        let parser = clap::Command::new("raftkv").no_binary_name(true).disable_help_flag(true);
        let parser = ServeArgs::augment_args(parser).args_override_self(true).mut_args(|arg| {
            let is_port = PORTS.contains(&arg.get_id().as_str());
            let arg = arg.env(None::<&str>);
            if is_port { arg.value_parser(clap::value_parser!(u16)) } else { arg }
        });
        let matches = parser.try_get_matches_from(&self.flags);
        let args = matches.and_then(|matches| ServeArgs::from_arg_matches(&matches));
        let args = args.map_err(|error| {
            let message = error.to_string();
            let line = message.lines().next().unwrap_or_default();
            invalid("configuration", line.trim_start_matches("error: "))
        });
        args.and_then(ServeArgs::check).map_err(|error| match error {
            ConfigError::Invalid { flag, reason } => {
                let inputs = self.flags.iter().map(|input| input.to_string_lossy());
                invalid(flag, inputs.fold(reason, |text, input| hide_credentials(text, &input)))
            }
            other @ ConfigError::Exposed(_) => other,
        })
    }
}

impl fmt::Debug for ConfigBuilder {
    /// Omits the flags, which may contain passwords.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ConfigBuilder").field("peers", &self.peers).finish_non_exhaustive()
    }
}
