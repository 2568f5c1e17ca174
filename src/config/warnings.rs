//! Warnings about settings that take effect as they were written, but make clients' requests fail.

use raftkv_support::address::is_wildcard;
use raftkv_tls::certificate::Certificate;
use raftkv_tls::pem::PemFile;
use tracing::warn;

use crate::validated::Config;

/// A shorter script time limit was probably written in seconds.
const SCRIPT_TIME_MS_MIN: u64 = 100;

pub(crate) fn log(config: &Config) {
    let script_time_ms = config.limits.flags().script_time_ms.filter(|ms| *ms < SCRIPT_TIME_MS_MIN);
    let script_time = script_time_ms.map(|ms| {
        format!(
            "script-time-limit-ms is read as {ms} milliseconds, after which every script is \
             stopped; for {ms} seconds, write {}",
            ms * 1_000
        )
    });
    for warning in script_time.into_iter().chain(uncertified_address(config)) {
        warn!("--{warning}");
    }
}

/// Returns a warning if the certificate lacks the host to which this node refers its clients.
fn uncertified_address(config: &Config) -> Option<String> {
    let own = config.members.iter().find(|member| member.id == config.node)?;
    let host = Some(own.resp_host.trim_matches(['[', ']'])).filter(|host| !is_wildcard(host))?;
    // An unreadable certificate is reported when it is loaded.
    let file = PemFile::read("--tls-cert-file", &config.security.tls.as_ref()?.cert_file).ok()?;
    let certificate = Certificate::parse(file.certificates().ok()?.first()?).ok()?;
    (!certificate.is_valid_for(host)).then(|| {
        format!(
            "tls-cert-file: the certificate does not name {host}, the address of this node, so \
             clients that check names cannot connect; issue a new one with 'raftkv init --out DIR \
             --move {0}={host}' or 'raftkv certs --out DIR --renew {0}={host}'",
            config.node
        )
    })
}
