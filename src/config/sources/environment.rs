//! Refuses environment variables that would be ignored or misread. No message shows a value.
//!
//! Scripts, tests and container runtimes also set variables that begin with `RAFTKV_`, so a name is
//! refused only if it resembles a setting of the subcommand that runs.

use anyhow::{bail, ensure};
use clap::builder::{BoolishValueParser, TypedValueParser};
use clap::{Arg, Command};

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

/// A word in a name that begins or ends like this suggests that the variable is meant to protect
/// the data.
const PROTECTIVE_WORDS: &str =
    "PASS PASSWORD PWD AUTH ACL SECRET TOKEN TLS SSL CERT KEY ENCRYPT BACKUP RETENTION";
/// Names from Redis and from other programs, and the variables that were probably meant.
const SYNONYMS: [(&str, &str); 7] = [
    ("RAFTKV_CONF", "RAFTKV_CONFIG"),
    ("RAFTKV_BIND", "RAFTKV_HOST"),
    ("RAFTKV_DIR", "RAFTKV_DATA_DIR"),
    ("RAFTKV_PEERS", "RAFTKV_GRPC_PEERS"),
    ("RAFTKV_PORT", "RAFTKV_RESP_PORT"),
    ("RAFTKV_REDIS_PORT", "RAFTKV_RESP_PORT"),
    ("RAFTKV_LOGLEVEL", "RAFTKV_LOG"),
];

/// Fails if a variable is misspelt, or if that of a switch is neither true nor false. `command` is
/// the subcommand that runs.
pub fn check(program: &Command, command: &Command) -> anyhow::Result<()> {
    let mut flags = flags_of(command);
    if command.get_name() == "dev" {
        // Its nodes inherit the environment.
        flags.extend(program.find_subcommand("serve").into_iter().flat_map(flags_of));
    }
    for flag in flags.iter().filter(|flag| !flag.get_action().takes_values()) {
        let Some(name) = flag.get_env() else { continue };
        let value = std::env::var_os(name).unwrap_or_default();
        ensure!(
            value.is_empty() || BoolishValueParser::new().parse_ref(command, None, &value).is_ok(),
            "{} must be true or false, without quotes or spaces",
            name.display()
        );
    }
    let names = Names {
        known: variables(&flags_of(program)),
        read: variables(&flags),
        is_server: matches!(command.get_name(), "serve" | "dev" | "proxy"),
    };
    let given = std::env::vars_os()
        .filter(|(_, value)| !value.is_empty() && !is_service_link(&value.to_string_lossy()));
    let mistakes = Vec::from_iter(given.filter_map(|(name, _)| names.explain(name.to_str()?)));
    if !mistakes.is_empty() {
        bail!("{}. Correct the name, or unset the variable", mistakes.join("; "));
    }
    Ok(())
}

fn is_service_link(value: &str) -> bool {
    matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _)))
}

/// Returns the flags of a command and of its subcommands at every depth.
fn flags_of(command: &Command) -> Vec<&Arg> {
    command.get_arguments().chain(command.get_subcommands().flat_map(flags_of)).collect()
}

fn variables<'a>(flags: &[&'a Arg]) -> Vec<&'a str> {
    flags.iter().filter_map(|flag| flag.get_env()?.to_str()).collect()
}

/// The names of the variables with which a given name is compared.
struct Names<'a> {
    /// Those of all subcommands.
    known: Vec<&'a str>,
    /// Those that the running subcommand reads.
    read: Vec<&'a str>,
    /// A server also refuses a name that only has the subject of a setting. A tool does not,
    /// because scripts keep its arguments in variables such as `RAFTKV_ADMIN_PASSWORD`.
    is_server: bool,
}

impl Names<'_> {
    /// Returns why a variable is refused, if it is.
    fn explain(&self, name: &str) -> Option<String> {
        let upper = name.to_ascii_uppercase();
        // Kubernetes and Docker describe each service in variables such as RAFTKV_TLS_SERVICE_HOST.
        let is_link =
            ["_SERVICE_", "_TCP", "_UDP", "_SCTP", "_ENV_"].iter().any(|it| upper.contains(it));
        if self.known.contains(&name) || is_link || name.len() > 100 {
            return None;
        }
        let advice = match self.closest(&upper) {
            Some(meant) if !self.read.contains(&meant) => return None,
            Some(meant) if self.is_server && meant.starts_with("RAFTKV_PASSWORD") => {
                "a node's password is RAFTKV_REQUIREPASS, and the tools' is RAFTKV_PASSWORD".into()
            }
            Some(meant) => format!("did you mean {meant}?"),
            None if self.is_server && self.has_subject_of_setting(&upper) => {
                "--help lists the variables, such as RAFTKV_REQUIREPASS for a node's password"
                    .into()
            }
            None => return None,
        };
        Some(format!("unknown variable {} ({advice})", name.escape_debug()))
    }

    /// Returns the variable of which an upper-case name is a misspelling, a synonym or the start.
    fn closest(&self, name: &str) -> Option<&str> {
        let letters = |name: &str| name.replace(['_', '-', '.'], "");
        let given = letters(name);
        // Skip other programs' variables. A name within two edits of ours has four of its letters.
        let start = &given[..given.floor_char_boundary(8)];
        if "RAFTKV".chars().filter(|it| start.contains(*it)).count() < 4 {
            return None;
        }
        let distance = |known: &&str| strsim::damerau_levenshtein(&given, &letters(known));
        // Each edit brings in at most one new letter. This test is much cheaper than the distance.
        let is_related = |known: &str| given.chars().filter(|it| !known.contains(*it)).count() <= 2;
        let is_close = |known: &&str| {
            is_related(known) && distance(known) <= if known.len() > 12 { 2 } else { 1 }
        };
        let is_start = |known: &&str| given.len() >= 10 && known.starts_with(&format!("{name}_"));
        let synonym = SYNONYMS.iter().find(|(other, _)| letters(other) == given).map(|it| it.1);
        synonym
            .or_else(|| self.known.iter().copied().filter(is_close).min_by_key(distance))
            .or_else(|| self.known.iter().copied().find(is_start))
    }

    /// Returns whether an upper-case name is about protection, or has the first word of a setting,
    /// as `RAFTKV_DATA_PATH` has.
    fn has_subject_of_setting(&self, name: &str) -> bool {
        let Some(words) = name.strip_prefix("RAFTKV_").map(|rest| rest.split('_')) else {
            return false;
        };
        let is_protective = |word: &str| {
            PROTECTIVE_WORDS.split(' ').any(|it| word.starts_with(it) || word.ends_with(it))
        };
        let first = words.clone().next();
        self.read.iter().any(|read| read.split('_').nth(1) == first)
            || words.into_iter().any(is_protective)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(read: &'static str, is_server: bool) -> Names<'static> {
        let read = Vec::from_iter(read.split(' '));
        Names { known: NODE.split(' ').chain(["RAFTKV_ENDPOINT"]).collect(), read, is_server }
    }

    const NODE: &str = "RAFTKV_REQUIREPASS RAFTKV_PASSWORD RAFTKV_NODE_ID RAFTKV_LOG RAFTKV_JOIN \
                        RAFTKV_ELECTION_TIMEOUT_MS RAFTKV_HTTP_PORT RAFTKV_HOST RAFTKV_DATA_DIR";

    #[test]
    fn misspelt_variables_are_told_from_unrelated_ones() {
        let node = names(NODE, true);
        for (names, meant) in [
            ("RAFTKV_REQUIRE_PASS raftkv_requirepass RAFTKV_REQIUREPASS", "RAFTKV_REQUIREPASS"),
            ("RAFT_KV_REQUIREPASS RAFKTV_REQUIREPASS", "RAFTKV_REQUIREPASS"),
            ("RAFTKV_PASSWD RAFTKV_AUTH RAFTKV_REQUIRE_PASSWORD", "RAFTKV_REQUIREPASS"),
            ("RAFTKV_NODEID RAFTKV_NODE", "RAFTKV_NODE_ID"),
            ("RAFTKV_ELECTION_TIMEOUT", "RAFTKV_ELECTION_TIMEOUT_MS"),
            ("RAFTKV_LOG_LEVEL", "RAFTKV_LOG?"),
            ("RAFTKV_DATA_PATH RAFTKV_BACKUP_RETENTION RAFTKV_ENCRYPTION_KEY", "--help lists"),
        ] {
            for name in names.split(' ') {
                assert!(node.explain(name).is_some_and(|it| it.contains(meant)), "{name}");
            }
        }
        let unrelated = "RAFTKV_LOG PATH RAFTKV RAFTKV_BIN RAFTKV_VERSION RAFTKV_TLS_SERVICE_HOST \
                         RAFTKV_PORT_7001_TCP_ADDR DB_PASSWORD RUST_LOG RAFTKV_ENDPIONT \
                         RAFTKV_ENV_RAFTKV_REQUIREPASS_FILE RAFTKV_ORACLE";
        for name in unrelated.split(' ') {
            assert_eq!(node.explain(name), None, "{name}");
        }
    }

    #[test]
    fn tool_refuses_only_misspellings_of_its_own_variables() {
        let tool = names("RAFTKV_ENDPOINT RAFTKV_PASSWORD", false);
        for name in ["RAFTKV_ENDPIONT", "RAFTKV_PASSWD"] {
            assert!(tool.explain(name).is_some(), "{name}");
        }
        for name in ["RAFTKV_PORT", "RAFTKV_NODEID", "RAFTKV_ADMIN_PASSWORD"] {
            assert_eq!(tool.explain(name), None, "{name}");
        }
    }
}
