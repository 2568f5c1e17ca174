//! The names and dates in a certificate, and the rule by which it names a node.
//!
//! A certificate *declares* a node with the URI `urn:raftkv:node:ID` among its subject alternative
//! names, and then names no other. Without such a URI it names the ids that equal its common name
//! or one of its DNS names. Case matters, and a wildcard matches nothing.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use raftkv_storage::types::NodeId;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

pub(crate) const NODE_URI_PREFIX: &str = "urn:raftkv:node:";

/// The fields of a certificate. Parsing verifies nothing.
#[derive(Clone, Debug)]
pub struct Certificate {
    pub(crate) der: Vec<u8>,
    nodes: Vec<NodeId>,
    /// Whether `nodes` are from URIs, so that the CA has meant them as node ids.
    pub declares_node: bool,
    /// The DNS names and IP addresses.
    pub hosts: Vec<String>,
    /// Whether it has an extended key usage, without which it allows every use.
    pub states_usage: bool,
    pub allows_server_auth: bool,
    pub allows_client_auth: bool,
    pub not_after: SystemTime,
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Self, &'static str> {
        const MALFORMED: &str = "the certificate is malformed";
        let (_, x509) = x509_parser::parse_x509_certificate(der).map_err(|_| MALFORMED)?;
        let alternatives = x509.subject_alternative_name().map_err(|_| MALFORMED)?;
        let usage = x509.extended_key_usage().map_err(|_| MALFORMED)?.map(|usage| usage.value);
        let common_names = x509.subject().iter_common_name();
        let mut names: Vec<_> = common_names.filter_map(|name| name.as_str().ok()).collect();
        let (mut declared, mut hosts) = (Vec::new(), Vec::new());
        for name in alternatives.iter().flat_map(|names| &names.value.general_names) {
            match *name {
                GeneralName::URI(uri) => declared.extend(uri.strip_prefix(NODE_URI_PREFIX)),
                GeneralName::DNSName(name) => {
                    names.push(name);
                    hosts.push(name.to_owned());
                }
                GeneralName::IPAddress(bytes) => hosts.extend(ip(bytes).map(|ip| ip.to_string())),
                _ => {}
            }
        }
        let declares_node = !declared.is_empty();
        let names = if declares_node { declared } else { names };
        let mut nodes: Vec<NodeId> = names.iter().filter_map(|name| name.parse().ok()).collect();
        nodes.dedup();
        Ok(Self {
            der: der.to_vec(),
            nodes,
            declares_node,
            hosts,
            states_usage: usage.is_some(),
            allows_server_auth: usage.is_none_or(|usage| usage.server_auth),
            allows_client_auth: usage.is_none_or(|usage| usage.client_auth),
            not_after: system_time(x509.validity().not_after),
        })
    }

    /// Returns the node ids that the certificate names.
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Returns the first host at which other machines can reach the node.
    pub fn public_host(&self) -> Option<&str> {
        self.hosts.iter().map(String::as_str).find(|host| {
            let is_local =
                host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified());
            let is_id = self.nodes.iter().any(|id| id.as_str() == *host) && self.declares_node;
            !(is_local || is_id || *host == "localhost" || host.starts_with('*'))
        })
    }

    /// Returns whether a client that connects to this host name or IP address accepts the names.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let der = CertificateDer::from(self.der.as_slice());
        let both = ParsedCertificate::try_from(&der).ok().zip(ServerName::try_from(host).ok());
        both.is_some_and(|(certificate, host)| verify_server_name(&certificate, &host).is_ok())
    }

    /// Fails unless the certificate names this node.
    pub fn check_node(&self, id: NodeId) -> Result<(), String> {
        if self.nodes.contains(&id) {
            return Ok(());
        }
        Err(format!("the certificate does not name node {id}, but {}", self.describe_nodes()))
    }

    /// Returns the first few node ids, for a message.
    pub fn describe_nodes(&self) -> String {
        let names: Vec<_> = self.nodes.iter().take(8).map(NodeId::as_str).collect();
        if names.is_empty() { "no node".to_owned() } else { names.join(", ") }
    }

    /// Returns the end of the validity period, in RFC 3339.
    pub(crate) fn expiry(&self) -> String {
        humantime::format_rfc3339_seconds(self.not_after).to_string()
    }
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Clamps a date to the years 1970 to 9999, which RFC 3339 can show.
pub(crate) fn system_time(time: ASN1Time) -> SystemTime {
    let seconds = time.timestamp().clamp(0, 253_402_300_799).unsigned_abs();
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}
