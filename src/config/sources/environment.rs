//! Mistakes in environment variables: values that are ignored or misread, and misspelt names.

use clap::builder::{BoolishValueParser, TypedValueParser};
use clap::{Arg, Command};
use raftkv_storage::log::warn;

use crate::validated::Config;

/// Returns the name of a port's environment variable, unless it holds a service link. Kubernetes
/// and Docker set `RAFTKV_HTTP_PORT=tcp://10.0.0.1:8001` for a service named raftkv-http. That is
/// the port of the service, which need not be ours.
pub fn port_variable(name: &'static str) -> Option<&'static str> {
    let value = std::env::var(name).unwrap_or_default();
    (!is_service_link(&value)).then_some(name)
}

/// Returns the name of a variable, unless it is set to nothing, as templates do for "not given".
pub fn unless_empty(name: &'static str) -> Option<&'static str> {
    std::env::var_os(name).is_none_or(|value| !value.is_empty()).then_some(name)
}

/// Parts of a name which suggest that a variable is meant to protect the node.
const SECURITY_WORDS: [&str; 8] = ["PASS", "PWD", "AUTH", "ACL", "SECRET", "TLS", "SSL", "CERT"];
/// Names from Redis and from other programs, and the variables that were probably meant.
const SYNONYMS: [(&str, &str); 6] = [
    ("RAFTKV_BIND", "RAFTKV_HOST"),
    ("RAFTKV_DIR", "RAFTKV_DATA_DIR"),
    ("RAFTKV_PEERS", "RAFTKV_GRPC_PEERS"),
    ("RAFTKV_PORT", "RAFTKV_RESP_PORT"),
    ("RAFTKV_REDIS_PORT", "RAFTKV_RESP_PORT"),
    ("RAFTKV_LOGLEVEL", "RAFTKV_LOG"),
];

/// Returns a warning for each variable that looks like a setting, but that no flag of `program`
/// reads. A value is never shown.
pub fn misspelt(program: &Command) -> Vec<String> {
    let mut known = Vec::new();
    collect_variables(program, &mut known);
    let given = std::env::vars_os()
        .filter(|(_, value)| !value.is_empty() && !is_service_link(&value.to_string_lossy()));
    given.filter_map(|(name, _)| explain(name.to_str()?, &known)).collect()
}

/// Returns a warning for each variable that turns on a flag of `command` although its value is not
/// a word for true, such as `disabled`, or `"false"` with the quotes.
pub fn misread(command: &Command) -> Vec<String> {
    let explain = |arg: &Arg| {
        let name = arg.get_env().filter(|_| !arg.get_action().takes_values())?;
        let value = std::env::var(name).ok().filter(|value| !value.is_empty())?;
        BoolishValueParser::new().parse_ref(command, None, value.as_ref()).is_err().then(|| {
            format!(
                "{} is read as true; to turn it off, write false, without quotes",
                name.display()
            )
        })
    };
    command.get_arguments().filter_map(explain).collect()
}

/// Warns if authentication is off although an environment variable seems meant to set a password.
pub fn warn_of_ineffective_password(config: &Config) {
    if config.users().requirepass.is_none()
        && config.users().acl_file.is_none()
        && let Some(warning) = ineffective_password(!config.membership().join.is_empty())
    {
        warn!("{warning}");
    }
}

/// Returns a warning if a node without `--requirepass` has a variable that seems to set one.
pub fn ineffective_password(joins: bool) -> Option<String> {
    let is_empty = |name: &&str| std::env::var_os(name).is_some_and(|it| it.is_empty());
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|it| !it.is_empty()) && !joins;
    if let Some(name) = ["RAFTKV_REQUIREPASS", "RAFTKV_REQUIREPASS_FILE"].into_iter().find(is_empty)
    {
        return Some(format!("{name} is empty, and so sets no password"));
    }
    let name = ["RAFTKV_PASSWORD", "RAFTKV_PASSWORD_FILE"].into_iter().find(is_set)?;
    let meant = name.replace("PASSWORD", "REQUIREPASS");
    Some(format!("{name} is only for the tools and --join; to require a password, set {meant}"))
}

fn is_service_link(value: &str) -> bool {
    matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _)))
}

fn collect_variables<'a>(command: &'a Command, known: &mut Vec<&'a str>) {
    known.extend(command.get_arguments().filter_map(|arg| arg.get_env()?.to_str()));
    command.get_subcommands().for_each(|command| collect_variables(command, known));
}

fn explain(name: &str, known: &[&str]) -> Option<String> {
    let letters = |name: &str| name.to_ascii_uppercase().replace(['_', '-', '.'], "");
    let (upper, given) = (name.to_ascii_uppercase(), letters(name));
    // Kubernetes describes each service in variables such as RAFTKV_TLS_SERVICE_HOST.
    let is_service =
        upper.contains("_SERVICE_") || upper.contains("_TCP") || upper.contains("_UDP");
    if known.contains(&name) || is_service || name.len() > 100 {
        return None;
    }
    // Skip other programs' variables. A name within two edits of ours has four letters of RAFTKV.
    let start = &given[..given.floor_char_boundary(8)];
    let is_ours = "RAFTKV".chars().filter(|it| start.contains(*it)).count() >= 4;
    if !is_ours && !upper.starts_with("REQUIREPASS") {
        return None;
    }
    let distance = |known: &&str| strsim::damerau_levenshtein(&given, &letters(known));
    // Each edit brings in at most one new letter. This test is much cheaper than the distance.
    let is_related = |known: &str| given.chars().filter(|it| !known.contains(*it)).count() <= 2;
    let is_close =
        |known: &&str| is_related(known) && distance(known) <= if known.len() > 12 { 2 } else { 1 };
    // Only a part of the name, such as RAFTKV_ELECTION_TIMEOUT, or the name without its prefix.
    let is_part = |known: &&str| {
        let is_start = given.len() >= 10 && known.starts_with(&format!("{upper}_"));
        is_start
            || upper.starts_with("REQUIREPASS") && known.strip_prefix("RAFTKV_") == Some(&upper)
    };
    let synonym = SYNONYMS.iter().find(|(other, _)| letters(other) == given).map(|it| it.1);
    let meant = synonym
        .or_else(|| known.iter().copied().filter(is_close).min_by_key(distance))
        .or_else(|| known.iter().copied().find(is_part));
    let is_security =
        given.starts_with("RAFTKV") && SECURITY_WORDS.iter().any(|it| given.contains(it));
    let advice = match meant {
        Some(meant) if !meant.starts_with("RAFTKV_PASSWORD") => format!("did you mean {meant}?"),
        None if !is_security => return None,
        _ => "a node's password is RAFTKV_REQUIREPASS, that of the tools is RAFTKV_PASSWORD, and \
              --help lists the other variables"
            .to_owned(),
    };
    Some(format!("ignoring the unknown variable {}; {advice}", name.escape_debug()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_variables_are_told_from_unrelated_ones() {
        let known = "RAFTKV_REQUIREPASS RAFTKV_PASSWORD RAFTKV_NODE_ID RAFTKV_LOG RAFTKV_JOIN \
                     RAFTKV_ELECTION_TIMEOUT_MS RAFTKV_HTTP_PORT RAFTKV_HOST";
        let known: Vec<_> = known.split(' ').collect();
        for (names, meant) in [
            ("RAFTKV_REQUIRE_PASS raftkv_requirepass RAFTKV_REQIUREPASS", "RAFTKV_REQUIREPASS"),
            ("RAFT_KV_REQUIREPASS RAFKTV_REQUIREPASS REQUIREPASS", "RAFTKV_REQUIREPASS"),
            ("RAFTKV_PASSWD RAFTKV_AUTH RAFTKV_REQUIRE_PASSWORD", "RAFTKV_REQUIREPASS"),
            ("RAFTKV_NODEID RAFTKV_NODE", "RAFTKV_NODE_ID"),
            ("RAFTKV_ELECTION_TIMEOUT", "RAFTKV_ELECTION_TIMEOUT_MS"),
            ("RAFTKV_LOG_LEVEL", "RAFTKV_LOG?"),
        ] {
            for name in names.split(' ') {
                assert!(explain(name, &known).is_some_and(|it| it.contains(meant)), "{name}");
            }
        }
        let unrelated = "RAFTKV_LOG PATH RAFTKV RAFTKV_BIN RAFTKV_VERSION RAFTKV_TLS_SERVICE_HOST \
                         RAFTKV_PORT_7001_TCP_ADDR DB_PASSWORD RUST_LOG";
        for name in unrelated.split(' ') {
            assert_eq!(explain(name, &known), None, "{name}");
        }
    }
}
