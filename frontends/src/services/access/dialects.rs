//! ACL rules that only Valkey or Redis 8 have: databases, and commands that raftkv lacks.
//!
//! They are resolved before a change reaches the log, so the replicated rule language is unchanged.
//! A rule is dropped only if that permits nothing more.

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::acl::{CATEGORIES, RuleError, Rules, UNKNOWN_NAME};

use super::file::NameCheck;

const DATABASES: &str = "Database permissions are not supported: a user has access to all \
                         databases. Restrict it by key patterns, and remove this rule";

/// The categories of arrays and of the other modules that come with Redis and Valkey.
const FOREIGN_CATEGORIES: &str = "@array @bloom @cms @cuckoo @tdigest @timeseries @topk @vectorset";
/// The prefixes of the commands of all their modules.
const MODULES: &str = "_ft bf cf cms ft json search tdigest timeseries topk ts";
const FOREIGN_COMMANDS: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert \
    arlastitems arlen armget armset arnext arop arring arscan arseek arset client|import-source \
    cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations cluster|migrateslots \
    clusterscan commandlog vadd vcard vdim vemb vgetattr vinfo vismember vlinks \
    vrandmember vrange vrem vsetattr vsim";

/// Parses rules as [`Rules::parse`] does, and also those of the other servers.
pub(crate) fn parse_rules(words: &[&[u8]], check: NameCheck) -> Result<Rules, RuleError> {
    let (mut kept, mut root, mut rest) = (Vec::new(), Databases::default(), words);
    while let [first, ..] = rest {
        let length = match first.starts_with(b"(") {
            true => {
                rest.iter().position(|word| word.ends_with(b")")).map_or(rest.len(), |at| at + 1)
            }
            false => 1,
        };
        let (rule, after) = rest.split_at(length);
        match &rule.join(&b' ')[..] {
            [b'(', inner @ .., b')'] => kept.push(translate_selector(inner)?),
            word if root.consume(word) || is_foreign_category(word) => {}
            _ => kept.extend(rule.iter().map(|word| word.to_vec())),
        }
        rest = after;
    }
    let check = |allows: bool, command: &str, first: Option<&str>| {
        check(allows, command, first).or_else(|reason| {
            let is_known = reason == UNKNOWN_NAME && is_foreign_command(command, first);
            if is_known { Ok(()) } else { Err(reason) }
        })
    };
    let rules = Rules::parse(&kept.iter().map(Vec::as_slice).collect::<Vec<_>>(), &check)?;
    root.check().map(|()| rules)
}

fn translate_selector(inner: &[u8]) -> Result<Vec<u8>, RuleError> {
    let mut databases = Databases::default();
    let words = inner.split(u8::is_ascii_whitespace);
    let kept: Vec<_> =
        words.filter(|word| !databases.consume(word) && !is_foreign_category(word)).collect();
    databases.check().map(|()| [b"(", &kept.join(&b' ')[..], b")"].concat())
}

/// Valkey's database permissions of one selector.
#[derive(Default)]
struct Databases {
    /// The rule in force, if it denies a database.
    restriction: Option<Vec<u8>>,
}

impl Databases {
    /// Follows a rule, and returns whether it is only about databases.
    fn consume(&mut self, word: &[u8]) -> bool {
        let lower = word.to_ascii_lowercase();
        let permits_all = match &lower[..] {
            b"reset" => {
                self.restriction = None;
                return false;
            }
            b"alldbs" => true,
            b"resetdbs" => false,
            [b'd', b'b', b'=', list @ ..] => {
                let number = |text: &[u8]| str::from_utf8(text).ok()?.parse::<u8>().ok();
                let numbers: Option<Vec<_>> = list.split(|it| *it == b',').map(number).collect();
                let Some(numbers) = numbers else { return false };
                (0..DbIndex::COUNT).all(|db| numbers.contains(&db))
            }
            _ => return false,
        };
        self.restriction = (!permits_all).then(|| word.to_vec());
        true
    }

    fn check(self) -> Result<(), RuleError> {
        self.restriction.map_or(Ok(()), |rule| Err(RuleError { rule, reason: DATABASES }))
    }
}

/// Returns whether a rule allows or denies a category that has no command here.
fn is_foreign_category(word: &[u8]) -> bool {
    let [b'+' | b'-', name @ ..] = word else { return false };
    let is_named = |known: &str| known.as_bytes().eq_ignore_ascii_case(name);
    FOREIGN_CATEGORIES.split(' ').any(is_named) && !CATEGORIES.into_iter().any(is_named)
}

/// Returns whether a command in lower case belongs to a module, or to a newer Redis or Valkey.
pub(crate) fn is_foreign_command(command: &str, first: Option<&str>) -> bool {
    let full = format!("{command}|{}", first.unwrap_or_default());
    let module = command.split_once('.').map(|(module, _)| module);
    FOREIGN_COMMANDS.split(' ').any(|name| name == command || name == full)
        || MODULES.split(' ').any(|name| Some(name) == module)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(rules: &str) -> Result<Rules, RuleError> {
        let words: Vec<_> = rules.split(' ').map(str::as_bytes).collect();
        parse_rules(&words, |_, name, _| if name == "get" { Ok(()) } else { Err(UNKNOWN_NAME) })
    }

    #[test]
    fn rules_without_an_effect_are_dropped() {
        let plain = parsed("on ~a (~b +get)").unwrap();
        for rules in [
            "on ALLDBS ~a (~b alldbs +get)",
            "on resetdbs db=1 alldbs ~a (alldbs ~b +get -@bloom)",
            "on db=0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16 +@topk ~a (~b +get)",
        ] {
            assert_eq!(parsed(rules).as_ref(), Ok(&plain), "{rules}");
        }
        assert!(parsed("db=1 reset -commandlog|get +JSON.GET -cluster|flushslot").is_ok());
    }

    #[test]
    fn database_restriction_is_refused_instead_of_widened() {
        for (rules, rule) in [
            ("alldbs db=0,1 +get", "db=0,1"),
            ("resetdbs (alldbs +get)", "resetdbs"),
            ("(~a db=2 +get) alldbs", "db=2"),
        ] {
            assert_eq!(parsed(rules), Err(RuleError { rule: rule.into(), reason: DATABASES }));
        }
        for rules in ["db=", "db=x", "(~a alldbs", "+@jsn", "+jsn.get", "-cluster|flush"] {
            assert!(parsed(rules).is_err_and(|error| error.reason != DATABASES), "{rules}");
        }
    }
}
