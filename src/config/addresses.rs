//! Parsing and validation of peer and client addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use raftkv_storage::types::NodeId;
use raftkv_support::address::parse_strict_url;
pub use raftkv_support::address::{is_wildcard, parse_host_port, parse_url};

use crate::error::{ConfigError, invalid};

pub(crate) type HostPorts = BTreeMap<NodeId, (String, u16)>;

/// Writes a host as it stands in a URL: IPv6 in brackets.
pub fn url_host(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

pub fn parse_peers<T>(
    flag: &'static str,
    list: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<BTreeMap<NodeId, T>, ConfigError> {
    let mut peers = BTreeMap::new();
    for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let Some((id, address)) = item.split_once('=') else {
            return Err(invalid(flag, format!("{item:?} is not of the form ID=ADDRESS")));
        };
        if address.contains([';', ' ']) && address.contains('=') {
            return Err(invalid(flag, format!("{item:?}: separate the nodes with commas")));
        }
        let id: NodeId = id.trim().parse().map_err(|error| invalid(flag, format!("{error}")))?;
        let address = parse(address.trim()).map_err(|reason| invalid(flag, reason))?;
        if peers.insert(id, address).is_some() {
            return Err(invalid(flag, format!("names {id} twice")));
        }
    }
    Ok(peers)
}

/// Parses the HTTP address of a node to connect to. The scheme may be omitted, and the address of
/// the node's console is accepted too.
pub fn parse_endpoint(text: &str) -> Result<String, String> {
    let text = text.trim();
    let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
    let scheme = scheme.to_ascii_lowercase();
    if rest.contains('@') {
        return Err("a URL cannot contain credentials; use --user and --password".to_owned());
    }
    if scheme != "http" && scheme != "https" {
        return Err(format!("{text:?} is not an http:// URL; use a node's HTTP port"));
    }
    if rest.parse::<u16>().is_ok() {
        // The resolver would read the number as an IPv4 address.
        return Err(format!("{text:?} is only a port; write HOST:PORT, such as 127.0.0.1:{rest}"));
    }
    let page = rest.split('#').next().unwrap_or(rest).trim_end_matches('/');
    let rest = page.strip_suffix("/ui").unwrap_or(rest);
    parse_strict_url(&format!("{scheme}://{rest}"))
        .map_err(|_| format!("{text:?} is not of the form http://HOST:PORT"))
}

/// Replaces the scheme `http` by `https` if `uses_tls`.
pub fn with_https(url: &str, uses_tls: bool) -> String {
    match url.strip_prefix("http://") {
        Some(rest) if uses_tls => format!("https://{rest}"),
        _ => url.to_owned(),
    }
}

/// Parses `--advertise-host`. An IPv6 address loses its brackets.
pub(crate) fn parse_advertised_host(text: &str) -> Result<String, &'static str> {
    let host = text.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(text);
    let is_name = host.len() <= 255 && parse_host_port(&format!("{host}:1")).is_ok();
    if is_wildcard(host) {
        Err("other nodes cannot connect to a wildcard address")
    } else if host.parse::<IpAddr>().is_ok() || is_name && !host.contains(['%', '[']) {
        Ok(host.to_owned())
    } else {
        Err("expected an IP address or host name, without a scheme or port")
    }
}

/// Refuses a list of client addresses that names an unknown node, or one address twice. `known` are
/// the nodes in the flag `source`.
pub(crate) fn check_list<T: Ord>(
    flag: &'static str,
    addresses: &BTreeMap<NodeId, T>,
    known: &BTreeSet<NodeId>,
    source: &str,
) -> Result<(), ConfigError> {
    if let Some(extra) = addresses.keys().find(|id| !known.contains(id)) {
        return Err(invalid(flag, format!("names {extra}, which {source} does not list")));
    }
    check_distinct(flag, addresses.iter())
}

/// Refuses a list in which two nodes have one address.
pub(crate) fn check_distinct<'a, T: Ord + 'a>(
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_may_be_the_address_of_the_console_but_not_a_bare_port() {
        for text in ["a:1/ui", "a:1/ui/", "http://a:1/ui#keys", "a:1/ui/#/keys"] {
            assert_eq!(parse_endpoint(text).as_deref(), Ok("http://a:1"), "{text}");
        }
        assert_eq!(parse_endpoint("http://ui").as_deref(), Ok("http://ui"));
        assert!(parse_endpoint("8001").unwrap_err().contains("127.0.0.1:8001"));
    }
}
