//! Peer and client addresses: parsing, defaults, and merging with the addresses that peers report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use raftkv_frontends::Member;
use raftkv_storage::types::NodeId;

use super::{Config, ConfigError, ServeArgs, invalid};

type HostPorts = BTreeMap<NodeId, (String, u16)>;

/// Returns the name of a port's environment variable, unless it holds a service link. Kubernetes
/// and Docker set `RAFTKV_HTTP_PORT=tcp://10.0.0.1:8001` for a service named raftkv-http. That is
/// the port of the service, which need not be ours.
pub(crate) fn port_variable(name: &'static str) -> Option<&'static str> {
    let value = std::env::var(name).unwrap_or_default();
    let is_link = matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _)));
    (!is_link).then_some(name)
}

/// The flags that were left at their defaults, where that differs from giving the default value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Defaulted {
    resp_port: bool,
}

impl clap::FromArgMatches for Defaulted {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self { resp_port: matches.value_source("resp_port") == Some(ValueSource::DefaultValue) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

impl clap::Args for Defaulted {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

impl ServeArgs {
    /// Returns the RESP port to listen on, and whether another may be used if that one is taken.
    pub(super) fn choose_resp_port(&self, peers: &HostPorts, resp: &HostPorts) -> (u16, bool) {
        if !self.defaulted.resp_port {
            return (self.resp_port, false);
        }
        let is_default =
            |(host, port): &(String, u16)| *port == self.resp_port && self.shares_host_with(host);
        match resp.get(&self.node_id) {
            // The advertised port may be a proxy's, unless the default port is another node's.
            Some((_, port)) if resp.values().any(is_default) => (*port, false),
            Some(_) => (self.resp_port, false),
            None => {
                // Nodes on one host take consecutive ports, in whichever order they start.
                let before = peers.range(..self.node_id).filter(|(id, (host, _))| {
                    !resp.contains_key(id) && self.shares_host_with(host)
                });
                let taken = [self.grpc_port, self.http_port];
                let mut ports = (self.resp_port..u16::MAX).filter(|port| !taken.contains(port));
                (ports.nth(before.count()).unwrap_or(self.resp_port), true)
            }
        }
    }

    fn shares_host_with(&self, host: &str) -> bool {
        let is_local = |host: &str| ["localhost", "127.0.0.1"].contains(&host) || is_wildcard(host);
        host == self.host || is_local(host) && is_local(&self.host)
    }

    /// Returns all members. A peer's address that no flag gives stays empty until the peer reports
    /// it. `grpc` may include this node.
    pub(super) fn members(
        &self,
        grpc: &HostPorts,
        mut resp: HostPorts,
    ) -> Result<Vec<Member>, ConfigError> {
        let mut http = parse_peers("--http-peers", &self.http_peers, parse_url)?;
        let own_url = format!("http://{}:{}", url_host(&self.host), self.http_port);
        http.entry(self.node_id).or_insert(own_url);
        resp.entry(self.node_id).or_insert((self.host.clone(), self.resp_port));
        let ids: BTreeSet<NodeId> = grpc.keys().copied().chain([self.node_id]).collect();
        check_list("--resp-peers", &resp, &ids)?;
        check_list("--http-peers", &http, &ids)?;
        let member = |id| {
            let (resp_host, resp_port) = resp.remove(&id).unwrap_or_default();
            let http_url = http.remove(&id).unwrap_or_default();
            let mut member =
                Member { id, resp_host, resp_port, http_url, live: id == self.node_id };
            // This node's wildcard address stays if it has no better one: the frontends then show
            // each client the address that it connected to.
            if let Some((host, _)) = grpc.get(&id)
                && (id != self.node_id || !is_wildcard(host))
            {
                member.replace_wildcard(host);
            }
            member
        };
        Ok(ids.into_iter().map(member).collect())
    }
}

impl Config {
    /// Records the port that the RESP listener has got.
    pub(crate) fn set_resp_port(&mut self, port: u16) {
        let own = self.members.iter_mut().find(|member| member.id == self.node);
        if let Some(own) = own.filter(|_| self.resp_port_is_automatic) {
            (self.resp_port, own.resp_port) = (port, port);
        }
    }

    /// Returns a peer's client addresses: those of our flags, or else those that it reported.
    pub(crate) fn resolve_addresses(&self, mut reported: Member) -> Member {
        if let Some(given) = self.members.iter().find(|member| member.id == reported.id) {
            if given.resp_port != 0 {
                reported.resp_host.clone_from(&given.resp_host);
                reported.resp_port = given.resp_port;
            }
            if !given.http_url.is_empty() {
                reported.http_url.clone_from(&given.http_url);
            }
        }
        if let Some((host, _)) = self.peers.get(&reported.id).and_then(|at| at.rsplit_once(':')) {
            reported.replace_wildcard(host);
        }
        reported
    }
}

/// Writes a host as it stands in a URL: IPv6 in brackets.
pub(crate) fn url_host(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

pub(super) fn parse_peers<T>(
    flag: &'static str,
    list: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<BTreeMap<NodeId, T>, ConfigError> {
    let mut peers = BTreeMap::new();
    for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let Some((id, address)) = item.split_once('=') else {
            return Err(invalid(flag, format!("{item:?} is not of the form ID=ADDRESS")));
        };
        let id: NodeId = id.trim().parse().map_err(|error| invalid(flag, format!("{error}")))?;
        let address = parse(address.trim()).map_err(|reason| invalid(flag, reason))?;
        if peers.insert(id, address).is_some() {
            return Err(invalid(flag, format!("names {id} twice")));
        }
    }
    Ok(peers)
}

pub(crate) fn parse_host_port(text: &str) -> Result<(String, u16), String> {
    let error = || format!("{text:?} is not of the form HOST:PORT");
    let (host, port) = text.rsplit_once(':').ok_or_else(error)?;
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(inner) => inner,
        None if host.contains(':') => return Err(format!("{text:?}: IPv6 needs brackets")),
        None => host,
    };
    let port: u16 = port.parse().map_err(|_| error())?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:%".contains(&byte);
    if host.is_empty() || port == 0 || !host.bytes().all(plain) {
        return Err(error());
    }
    Ok((host.to_owned(), port))
}

pub(crate) fn parse_url(text: &str) -> Result<String, String> {
    let url = text.trim_end_matches('/');
    let parsed = url.parse::<tonic::transport::Uri>().ok().filter(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
            && uri.query().is_none()
    });
    match parsed {
        Some(_) if !url.contains(['"', '#']) => Ok(url.to_owned()),
        _ => Err(format!("{text:?} is not an http:// URL")),
    }
}

/// Refuses a list of client addresses that names a non-member, or one address twice.
fn check_list<T: Ord>(
    flag: &'static str,
    addresses: &BTreeMap<NodeId, T>,
    members: &BTreeSet<NodeId>,
) -> Result<(), ConfigError> {
    if let Some(extra) = addresses.keys().find(|id| !members.contains(id)) {
        return Err(invalid(flag, format!("names {extra}, which --grpc-peers does not")));
    }
    check_distinct(flag, addresses.iter())
}

fn is_wildcard(host: &str) -> bool {
    host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

/// Refuses a list in which two nodes have one address.
pub(super) fn check_distinct<'a, T: Ord + 'a>(
    flag: &'static str,
    addresses: impl Iterator<Item = (&'a NodeId, &'a T)>,
) -> Result<(), ConfigError> {
    let mut seen = BTreeMap::new();
    for (id, address) in addresses {
        if let Some(other) = seen.insert(address, id) {
            return Err(invalid(flag, format!("{other} and {id} have the same address")));
        }
    }
    Ok(())
}
