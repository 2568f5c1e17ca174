//! Warnings about legal values that are almost surely mistakes. Each says how the value was read.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use raftkv_frontends::address::is_wildcard;
use raftkv_frontends::text::setting_warnings::{above_memory, warning};
use raftkv_replica::limits::LimitFlags;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::log::warn;
use raftkv_tls::certificate::Certificate;
use raftkv_tls::pem::PemFile;

use crate::validated::Config;

const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const MONTH: Duration = Duration::from_hours(31 * 24);

pub(crate) fn log(config: &Config) {
    let prefixes = config.clients.cache.get(CacheScope::PREFIXES);
    let settings = memory(config.limits.flags()).chain(warning(CacheScope::PREFIXES, &prefixes, 0));
    for warning in times(config).chain(settings).chain(credentials(config)) {
        warn!("--{warning}");
    }
    if let Some(warning) = uncertified_address(config) {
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

fn memory(flags: LimitFlags) -> impl Iterator<Item = String> {
    let machine = crate::system::shared_memory().unwrap_or(u64::MAX);
    let node = flags.node_memory.filter(|bytes| *bytes > machine);
    let node = node.map(|it| format!("node-memory is read as {}", above_memory(it, machine)));
    let memory = flags.node_memory.unwrap_or(machine).min(machine);
    let values = [
        ("maxmemory", flags.maxmemory),
        ("watch-history", flags.watch_history),
        ("script-memory-limit", flags.script_memory),
        ("script-time-limit-ms", flags.script_time_ms),
    ];
    let check =
        move |(name, value): (&str, Option<u64>)| warning(name, &value?.to_string(), memory);
    values.into_iter().filter_map(check).chain(node)
}

fn times(config: &Config) -> impl Iterator<Item = String> {
    let (archive, backups) = (config.archive(), config.backups().map(|it| it.interval));
    // By default, the base interval follows a short retention, which has its own warning.
    let bases = archive.filter(|it| it.base_interval != it.retain).map(|it| it.base_interval);
    let spare = Duration::from_millis(config.membership().replace_after_ms);
    [
        (
            "archive-retain",
            archive.map(|it| it.retain).filter(|time| *time < HOUR),
            "older history is DELETED from the archive",
        ),
        (
            "archive-base-interval",
            bases.filter(|time| *time < MINUTE),
            "all data is copied to the archive that often",
        ),
        (
            "backup-interval",
            backups.filter(|time| *time < MINUTE),
            "new backups soon replace all older ones",
        ),
        ("backup-interval", backups.filter(|time| *time > MONTH), "backups are that far apart"),
        (
            "replace-dead-after",
            Some(spare).filter(|time| !time.is_zero() && *time < MINUTE / 2),
            "a voter may be removed while it restarts",
        ),
    ]
    .into_iter()
    .filter_map(|(name, time, effect)| {
        Some(format!(
            "{name} is read as {}, so {effect}; a number without a unit is in seconds; write 30m \
             for minutes, 6h for hours or 7d for days",
            in_words(time?)
        ))
    })
}

/// Formats a duration in the largest unit that divides it evenly.
fn in_words(time: Duration) -> String {
    let units = [("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000), ("second", 1_000)];
    let ms = time.as_millis();
    let (unit, unit_ms) =
        units.into_iter().find(|(_, size)| ms.is_multiple_of(*size)).unwrap_or(("millisecond", 1));
    format!("{} {unit}{}", ms / unit_ms, if ms == unit_ms { "" } else { "s" })
}

/// Returns warnings about misplaced credentials. They never quote the secret.
fn credentials(config: &Config) -> impl Iterator<Item = String> {
    let password = config.users().requirepass.as_ref().and_then(|it| match it.expose() {
        [b'-', b'-', b'a'..=b'z', ..] => Some("it looks like a flag; is the password missing?"),
        [b'$', b'{' | b'(', .., b'}' | b')'] => Some("a variable in it is not expanded"),
        path @ [b'/' | b'.', ..] if Path::new(OsStr::from_bytes(path)).is_file() => {
            Some("to read the password from that file, use --requirepass-file")
        }
        _ => None,
    });
    let password = password.map(|it| format!("requirepass is read as the password itself; {it}"));
    let url = config.members.iter().find(|member| member.http_url.contains('@')).map(|member| {
        let id = member.id;
        format!("http-peers has credentials in the URL of {id}, which redirects show to clients")
    });
    password.into_iter().chain(url)
}
