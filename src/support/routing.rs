//! How clients reach the leader: the routing mode, and the addresses that a redirect names.

use std::net::IpAddr;

use raftkv_storage::types::NodeId;

/// How a node that is not the leader handles requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Routing {
    /// It refers the client to the leader, with MOVED or HTTP status 409. The store forwards only
    /// batches marked with `Batch::set_forwardable`, and blocking commands with that mark.
    #[default]
    Redirect,
    /// It serves every request like a standalone primary. The store forwards writes to the leader
    /// and retries them through an election.
    Forward,
}

/// A member of the cluster, with its client addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name.
    pub id: NodeId,
    /// Host of its RESP listener, without brackets for IPv6.
    pub resp_host: String,
    /// Port of its RESP listener; zero while the address is unknown.
    pub resp_port: u16,
    /// The base URL of its HTTP listener, without a trailing slash; empty while it is unknown.
    pub http_url: String,
    /// Whether it has responded to the leader recently, as last reported by the leader.
    pub live: bool,
}

impl Member {
    /// Replaces a wildcard address such as `0.0.0.0`, which clients cannot connect to, by `host`.
    pub fn replace_wildcard(&mut self, host: &str) {
        let is_wildcard = |host: &str| {
            host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
        };
        let host = host.trim_matches(['[', ']']);
        let host = if is_wildcard(host) { "localhost" } else { host };
        if is_wildcard(&self.resp_host) {
            host.clone_into(&mut self.resp_host);
        }
        if let Ok(url) = self.http_url.parse::<http::Uri>()
            && let Some(wildcard) = url.host().filter(|host| is_wildcard(host))
        {
            let host = if host.contains(':') { &format!("[{host}]") } else { host };
            self.http_url = self.http_url.replacen(wildcard, host, 1);
        }
    }
}
