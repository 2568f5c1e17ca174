//! Advertised addresses: this node's own, those in its flags, and their form for clients.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use raftkv_config::Config;
use raftkv_config::addresses::{parse_host_port, url_host};
use raftkv_frontends::Member;
use raftkv_storage::members::Addresses;
use raftkv_storage::types::NodeId;
use raftkv_support::address::is_wildcard;
use raftkv_support::resolver::resolve;
use raftkv_tls::certificate::Certificate;
use tokio::net::UdpSocket;
use tokio::sync::watch;

use super::contacts::Contacts;

/// The wait before peers' names that did not resolve are tried again.
const DISCOVERY_RETRY: Duration = Duration::from_secs(1);

pub(crate) fn from_flags(config: &Config) -> BTreeMap<NodeId, Addresses> {
    let addresses = |member: &Member| {
        let grpc = config.peers.get(&member.id).cloned().unwrap_or_default();
        (member.id, from_member(member, grpc))
    };
    config.members.iter().map(addresses).collect()
}

/// Returns this node's addresses. The gRPC address is empty if the flags name only a wildcard.
pub(crate) fn own(config: &Config) -> Addresses {
    let membership = &config.membership;
    // This node's entry in the peer list may name a port that NAT maps to the listener.
    let entry = membership.own_grpc.as_deref().and_then(|entry| parse_host_port(entry).ok());
    let (listed, port) = entry.unzip();
    let hosts = [membership.advertise_host.as_ref(), listed.as_ref(), Some(&config.host)];
    let host = hosts.into_iter().flatten().find(|host| !is_wildcard(host));
    let grpc =
        host.map(|host| host_port(host, port.unwrap_or(config.grpc_port))).unwrap_or_default();
    Addresses { grpc, ..from_flags(config).remove(&config.node).unwrap_or_default() }
}

/// Makes a joining node on a wildcard address refer clients to the host in its certificate. Its
/// peers would otherwise advertise its IP address, which clients could not verify.
pub(crate) fn use_certified_host(config: &mut Config, certificate: &Certificate) {
    let (node, is_joiner) = (config.node, !config.membership.join.is_empty());
    let Some(host) = certificate.public_host().filter(|_| is_joiner) else { return };
    let Some(own) = config.members.iter_mut().find(|member| member.id == node) else { return };
    if is_wildcard(&config.host) {
        let [old, new] =
            [&*config.host, host].map(|it| format!("//{}", host_port(it, config.http_port)));
        own.http_url = own.http_url.replace(&old, &new);
    }
    if is_wildcard(&own.resp_host) {
        host.clone_into(&mut own.resp_host);
    }
}

/// Finds the gRPC address of a node that listens on a wildcard, once it has a peer. Returns `None`
/// if the node stops first.
pub(crate) async fn discover(
    wildcard: String,
    port: u16,
    mut contacts: watch::Receiver<Contacts>,
) -> Option<String> {
    loop {
        let routes = contacts.wait_for(|now| !now.routes.is_empty()).await.ok()?.routes.clone();
        let mut found = Vec::new();
        for route in routes.values() {
            found.extend(local_ip(&wildcard, &route.current).await);
        }
        if let Some(ip) = found.into_iter().min_by_key(IpAddr::is_loopback) {
            return Some(SocketAddr::new(ip, port).to_string());
        }
        tokio::time::sleep(DISCOVERY_RETRY).await;
    }
}

/// Returns the local IP address of the route to `target` (`HOST:PORT`), of a family that a listener
/// on `wildcard` accepts. Connecting a UDP socket sends no packet.
pub(crate) async fn local_ip(wildcard: &str, target: &str) -> Option<IpAddr> {
    let (host, port) = parse_host_port(target).ok()?;
    for address in resolve(&host, port).await.ok()? {
        let any: IpAddr = match address {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) if wildcard.contains(':') => Ipv6Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => continue,
        };
        if let Ok(socket) = UdpSocket::bind((any, 0)).await
            && socket.connect(address).await.is_ok()
        {
            return Some(socket.local_addr().ok()?.ip());
        }
    }
    None
}

/// Returns a member as clients see it. The gRPC host replaces a wildcard.
pub(crate) fn to_member(id: NodeId, addresses: &Addresses) -> Member {
    let (resp_host, resp_port) = parse_host_port(&addresses.resp).unwrap_or_default();
    let http_url = addresses.http.clone();
    let mut member = Member { id, resp_host, resp_port, http_url, live: false };
    if let Some(host) = host_of(&addresses.grpc) {
        member.replace_wildcard(&host);
    }
    member
}

pub(crate) fn from_member(member: &Member, grpc: String) -> Addresses {
    let resp = (member.resp_port != 0).then(|| host_port(&member.resp_host, member.resp_port));
    Addresses { grpc, http: member.http_url.clone(), resp: resp.unwrap_or_default() }
}

fn host_of(address: &str) -> Option<String> {
    parse_host_port(address).ok().map(|(host, _)| host)
}

fn host_port(host: &str, port: u16) -> String {
    format!("{}:{port}", url_host(host))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use raftkv_config::ServeArgs;
    use raftkv_tls::issue::Authority;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: ServeArgs,
    }

    #[test]
    fn joiner_on_a_wildcard_advertises_the_host_in_its_certificate() {
        let hosts = ["localhost", "D", "host-d"].map(str::to_owned).into();
        let issued = Authority::create().unwrap().0.issue_node("D".parse().unwrap(), hosts, 1);
        let der = CertificateDer::from_pem_slice(issued.unwrap().certificate.as_bytes()).unwrap();
        let certificate = Certificate::parse(&der).unwrap();
        for (flags, expected) in [
            ("--host 0.0.0.0 --join a:1", "host-d"),
            ("--host 0.0.0.0 --join a:1 --advertise-host other", "other"),
            ("--host 10.0.0.4 --join a:1", "10.0.0.4"),
        ] {
            let line = format!("raftkv --node-id D --data-dir d --insecure-listen {flags}");
            let mut config = Command::parse_from(line.split(' ')).args.check().unwrap();
            use_certified_host(&mut config, &certificate);
            let own = &config.members[0];
            assert_eq!(own.resp_host, expected, "{flags}");
            assert_eq!(own.http_url, format!("http://{expected}:{}", config.http_port), "{flags}");
        }
    }
}
