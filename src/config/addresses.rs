//! Parsing and validation of peer and client addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use raftkv_storage::types::NodeId;

use super::error::{ConfigError, invalid};

pub(super) type HostPorts = BTreeMap<NodeId, (String, u16)>;

/// Returns the name of a port's environment variable, unless it holds a service link. Kubernetes
/// and Docker set `RAFTKV_HTTP_PORT=tcp://10.0.0.1:8001` for a service named raftkv-http. That is
/// the port of the service, which need not be ours.
pub(crate) fn port_variable(name: &'static str) -> Option<&'static str> {
    let value = std::env::var(name).unwrap_or_default();
    let is_link = matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _)));
    (!is_link).then_some(name)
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
pub(super) fn check_list<T: Ord>(
    flag: &'static str,
    addresses: &BTreeMap<NodeId, T>,
    members: &BTreeSet<NodeId>,
) -> Result<(), ConfigError> {
    if let Some(extra) = addresses.keys().find(|id| !members.contains(id)) {
        return Err(invalid(flag, format!("names {extra}, which --grpc-peers does not list")));
    }
    check_distinct(flag, addresses.iter())
}

pub(super) fn is_wildcard(host: &str) -> bool {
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
