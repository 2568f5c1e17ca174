//! Warnings about settings that take effect as they were written, but make clients' requests fail.

use raftkv_frontends::address::is_wildcard;
use raftkv_frontends::text::setting_warnings::warning;
use raftkv_storage::log::warn;
use raftkv_tls::certificate::Certificate;
use raftkv_tls::pem::PemFile;

use crate::validated::Config;

pub(crate) fn log(config: &Config) {
    let script_time_ms = config.limits.flags().script_time_ms;
    let script_time =
        script_time_ms.and_then(|ms| warning("script-time-limit-ms", &ms.to_string(), u64::MAX));
    for warning in script_time.into_iter().chain(uncertified_address(config)) {
        warn!("--{warning}");
    }
}

/// Returns a warning if the certificate lacks the host to which this node refers its clients.
fn uncertified_address(config: &Config) -> Option<String> {
    let own = config.members.iter().find(|member| member.id == config.node)?;
    let host = Some(own.resp_host.trim_matches(['[', ']'])).filter(|host| !is_wildcard(host))?;
    // An unreadable certificate is reported when it is loaded.
    let file = PemFile::read("--tls-cert-file", &config.tls()?.cert_file).ok()?;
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
