//! The proxies that have probed this node recently. Each proxy probes every member, so any node
//! knows them all.
//!
//! A probe needs no login. The list is therefore bounded, and grants nothing.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use raftkv_proxy::protocol::ProxyReport;
use raftkv_storage::members::ProxyStatus;
use tokio::time::Instant;

/// A proxy probes about ten times a second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The longest list stays well within the size of a response that the tools accept.
const PROXIES_MAX: usize = 2048;

/// The time of each proxy's last probe and its status, by the proxy's ID.
#[derive(Debug, Default)]
pub struct Proxies(Mutex<BTreeMap<u64, (Instant, ProxyStatus)>>);

impl Proxies {
    pub(crate) fn note_probe(&self, address: IpAddr, report: ProxyReport) {
        let ProxyReport { id, feature_level, clients, version, host } = report;
        let status = ProxyStatus {
            address: address.to_canonical().to_string(),
            host: Some(host),
            version,
            supported_feature_level: feature_level,
            clients: Some(clients),
        };
        let mut proxies = self.0.lock();
        if !proxies.contains_key(&id) {
            proxies.retain(|_, (seen, _)| seen.elapsed() < SILENCE_MAX);
        }
        if proxies.len() < PROXIES_MAX || proxies.contains_key(&id) {
            proxies.insert(id, (Instant::now(), status));
        }
    }

    /// Returns the proxies, those of older releases first.
    #[must_use]
    pub fn list(&self) -> Vec<ProxyStatus> {
        let proxies = self.0.lock();
        let recent = proxies.values().filter(|(seen, _)| seen.elapsed() < SILENCE_MAX);
        let mut list = Vec::from_iter(recent.map(|(_, status)| status.clone()));
        drop(proxies);
        list.sort_by_cached_key(|it| {
            (it.supported_feature_level, it.host.clone(), it.address.clone())
        });
        list
    }
}
