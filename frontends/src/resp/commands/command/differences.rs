//! Differences from Redis 8.8, and the list of unsupported commands.
//!
//! `differences.txt` is the single source. COMMAND DOCS shows it, `docs/reference/commands.md` is
//! generated from it, and a test checks its command names against a real redis-server.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::services::access::is_foreign_command;

const TEXT: &str = include_str!("differences.txt");

/// The unsupported commands that Redis refuses in scripts.
const ABSENT_NOSCRIPT: &str = "bgrewriteaof cluster|reset debug module replicaof slaveof";

static ABSENT: LazyLock<Vec<Remark>> = LazyLock::new(|| all().absent);

/// One remark about one or more commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    /// The command names. Subcommands are written as in COMMAND INFO: `client|list`.
    pub names: Vec<&'static str>,
    /// The remark, which applies to each of them.
    pub text: &'static str,
}

/// All remarks, in file order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// Supported commands, and how they differ.
    pub different: Vec<Remark>,
    /// Unsupported commands, and the reason.
    pub absent: Vec<Remark>,
    /// Commands that Redis 8.8 lacks, and their origin.
    pub added: Vec<Remark>,
}

/// Parses `differences.txt`.
#[must_use]
pub fn all() -> Differences {
    let mut all = Differences::default();
    let mut section = &mut all.different;
    for line in TEXT.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_once(": ") {
            Some((names, text)) => {
                section.push(Remark { names: names.split(' ').collect(), text });
            }
            None => {
                section = match line {
                    "unsupported:" => &mut all.absent,
                    "added:" => &mut all.added,
                    _ => &mut all.different,
                }
            }
        }
    }
    all
}

/// Returns whether Redis has a command or subcommand of this name, and raftkv does not.
pub(crate) fn is_absent(name: &str) -> bool {
    ABSENT.iter().any(|remark| remark.names.contains(&name))
}

/// Returns whether a command or subcommand is one that Redis allows in scripts, but raftkv lacks.
#[must_use]
pub fn is_absent_from_scripts(name: &[u8], first_argument: Option<&[u8]>) -> bool {
    /// Longer than any command's name.
    const BYTES_MAX: usize = 64;
    let lower = |word: &[u8]| {
        String::from_utf8_lossy(&word[..word.len().min(BYTES_MAX)]).to_ascii_lowercase()
    };
    let (name, first) = (lower(name), lower(first_argument.unwrap_or_default()));
    let names = [&*name, &format!("{name}|{first}")];
    // The list of unsupported commands is complete for the two modules that are built in.
    let is_built_in = name.starts_with("json.") || name.starts_with("ft.");
    (names.into_iter().any(is_absent) || !is_built_in && is_foreign_command(&name, Some(&first)))
        && !ABSENT_NOSCRIPT.split(' ').any(|refused| names.contains(&refused))
}

/// Returns the reason why raftkv lacks one of Redis' subcommands.
pub(crate) fn why_absent(container: &str, subcommand: &[u8]) -> Option<&'static str> {
    let is_wanted = |name: &&str| {
        name.split_once('|').is_some_and(|(first, second)| {
            first == container && subcommand.eq_ignore_ascii_case(second.as_bytes())
        })
    };
    ABSENT.iter().find(|remark| remark.names.iter().any(is_wanted)).map(|remark| remark.text)
}

/// Returns the remarks on a supported command, joined by semicolons.
pub(super) fn of(name: &str) -> Option<&'static str> {
    static BY_NAME: LazyLock<HashMap<&str, String>> = LazyLock::new(|| {
        let mut by_name: HashMap<_, String> = HashMap::new();
        for Remark { names, text } in all().different {
            for name in names {
                let joined = by_name.entry(name).or_default();
                if !joined.is_empty() {
                    joined.push_str("; ");
                }
                joined.push_str(text);
            }
        }
        by_name
    });
    BY_NAME.get(name).map(String::as_str)
}
