//! Redis' ACL file: one line `user NAME RULE...` per user.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{
    DEFAULT_USER, Definitions, Operation, RuleError, Rules, UNKNOWN_NAME, User, Users, check_name,
};
use raftkv_support::text::{decode_lines, read_at_most, shown_path};
use tracing::warn;

use super::dialects::parse_rules;

const FILE_BYTES_MAX: u64 = 32 << 20;
const SHOWN_BYTES_MAX: usize = 100;
const KEYWORDS: &str = "allchannels allcommands alldbs allkeys clearselectors nocommands nopass \
                        reset resetchannels resetkeys resetpass sanitize-payload";

/// Checks a command rule: whether it allows, the command, and the text after `|`.
pub type NameCheck = fn(bool, &str, Option<&str>) -> Result<(), &'static str>;

/// An ACL file that cannot be read, written or understood. The text never contains a password.
#[derive(Debug, thiserror::Error)]
#[error("ACL file {}: {reason}", shown_path(path))]
pub struct FileError {
    path: PathBuf,
    reason: String,
}

/// Returns a user's line, without its end.
pub(crate) fn line(name: &[u8], user: &User) -> Vec<u8> {
    [b"user ", name, b" ", &user.describe()].concat()
}

pub(super) fn read(path: &Path, check: NameCheck) -> Result<Definitions, FileError> {
    let failed = |reason| FileError { path: path.to_owned(), reason };
    let text = read_at_most(path, FILE_BYTES_MAX + 1).map_err(|error| failed(error.to_string()))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(failed(format!("larger than {FILE_BYTES_MAX} bytes")));
    }
    parse(&text, check).map_err(failed)
}

/// Refuses to start with a file without users, which usually results from a failed deployment, or
/// with one that would leave the user `default` without a password by not mentioning it.
pub(super) fn check_complete(
    path: &Path,
    users: &Definitions,
    has_password: bool,
) -> Result<(), FileError> {
    let reason = if users.is_empty() {
        "it defines no users; write the users to it, at least the user default, or remove --aclfile"
    } else if !has_password && users.iter().all(|(name, _)| name != DEFAULT_USER) {
        "it does not define the user default, so a new cluster would let anyone in without a \
         password; add 'user default off' or 'user default on >PASSWORD ~* &* +@all', or set \
         --requirepass"
    } else {
        return Ok(());
    };
    Err(FileError { path: path.to_owned(), reason: reason.to_owned() })
}

/// Logs each user that was deleted when an ACL file changed the users from `before` to `after`.
pub(crate) fn log_deleted_users(before: &Users, after: &Users) {
    for (name, _) in before.iter().filter(|(name, _)| after.get(name).is_none()) {
        warn!(user = %name.escape_ascii(), "deleted a user that is not in the ACL file");
    }
}

fn parse(text: &[u8], check: NameCheck) -> Result<Definitions, String> {
    let text = decode_lines(text);
    let (mut definitions, mut names) = (Vec::new(), BTreeSet::new());
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let definition = match &words.collect::<Vec<_>>()[..] {
            [] | [[b'#', ..], ..] => continue,
            [keyword, name, rules @ ..] if keyword.eq_ignore_ascii_case(b"user") => {
                match names.insert(*name) {
                    true => parse_user(name, rules, check),
                    false => Err(format!("Duplicate user '{}' found", name.escape_ascii())),
                }
            }
            _ => Err("expected 'user NAME RULE...'".to_owned()),
        };
        definitions.push(definition.map_err(|reason| {
            let has_no_break_space = String::from_utf8_lossy(line).contains('\u{a0}');
            let note = if has_no_break_space { "; the line has a no-break space" } else { "" };
            format!("line {number}: {reason}{note}")
        })?);
    }
    try_on_new_cluster(Operation::Merge(definitions.clone()))?;
    Ok(definitions)
}

fn parse_user(name: &[u8], words: &[&[u8]], check: NameCheck) -> Result<(Vec<u8>, Rules), String> {
    check_name(name).map_err(text_of)?;
    let rules = parse_rules(words, check).map_err(|error| explain(&error, words, check))?;
    try_on_new_cluster(Operation::Merge(vec![(name.to_vec(), rules.clone())]))?;
    Ok((name.to_vec(), rules))
}

/// Names the rule of an error and its position in the line, unless it may be a password.
fn explain(error: &RuleError, words: &[&[u8]], check: NameCheck) -> String {
    let reason = error.reason;
    if reason == UNKNOWN_NAME {
        return format!("{reason}: '{}'", shown(&error.rule));
    }
    let is_culprit =
        |word: &&[u8]| parse_rules(&[word], check).is_err_and(|it| it.reason == reason);
    let at = words.iter().position(|word| word.starts_with(b"(") && error.rule.starts_with(word));
    let Some(at) =
        at.filter(|_| error.rule.starts_with(b"(")).or(words.iter().position(is_culprit))
    else {
        return format!("{reason}: '{}'", shown(&error.rule));
    };
    let rule = if error.rule.starts_with(b"(") { &error.rule[..] } else { words[at] };
    let detail = match rule {
        b"#" => "; a comment needs a line of its own".to_owned(),
        _ if may_be_password(words, at) => {
            ", which is not shown because it may be a password; write that as >PASSWORD, without \
             spaces"
                .to_owned()
        }
        _ => format!(": '{}'", shown(rule)),
    };
    format!("{reason} in word {}{detail}", at + 3)
}

/// Returns whether a word that is no rule looks like the rest of a password with a space, or like
/// a password without its `>`.
fn may_be_password(words: &[&[u8]], at: usize) -> bool {
    let word = String::from_utf8_lossy(words[at]).to_lowercase();
    let is_near = |keyword: &str| strsim::damerau_levenshtein(&word, keyword) <= 2;
    let is_rule = word.starts_with(['(', '~', '%', '&', '+', '-', '@', '#', '!'])
        || word.starts_with("db=")
        || word.ends_with('*')
        || word.len() <= SHOWN_BYTES_MAX && KEYWORDS.split(' ').any(is_near);
    let follows_password = matches!(words[..at].last(), Some([b'>' | b'<', ..]));
    let has_password = words.iter().any(|it| matches!(*it, [b'>' | b'#', ..] | b"nopass"));
    let is_mixed = words[at].iter().any(|it| it.is_ascii_digit() || it.is_ascii_uppercase());
    !is_rule && (follows_password || !has_password || is_mixed)
}

/// Returns the start of a rule, up to any password or hash in it.
fn shown(rule: &[u8]) -> String {
    let secret = rule.iter().position(|byte| b"><#!".contains(byte));
    let end = secret.map_or(rule.len(), |at| at + 1).min(SHOWN_BYTES_MAX);
    format!("{}{}", rule[..end].escape_ascii(), if end < rule.len() { "..." } else { "" })
}

fn try_on_new_cluster(operation: Operation) -> Result<(), String> {
    Users::default().with(&operation.into()).map(drop).map_err(text_of)
}

fn text_of(error: Reply) -> String {
    let Reply::Error(text) = error else { return String::new() };
    String::from_utf8_lossy(text.strip_prefix(b"ERR ").unwrap_or(&text)).into_owned()
}

/// Replaces the ACL file by these users.
pub(super) fn write(path: &Path, users: &Users) -> Result<(), FileError> {
    let lines = users.iter().flat_map(|(name, user)| [line(name, user), b"\n".to_vec()]);
    replace(path, &lines.collect::<Vec<_>>().concat())
        .map_err(|error| FileError { path: path.to_owned(), reason: error.to_string() })
}

/// Replaces a file atomically and durably. Only its owner may read the new one.
fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    static TEMPORARY_FILE: Mutex<()> = Mutex::new(());
    let _exclusive = TEMPORARY_FILE.lock().unwrap_or_else(PoisonError::into_inner);
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let replace = || {
        // In a container, a process that crashed here had the same ID.
        let _ = fs::remove_file(&temporary);
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(std::path::absolute(path)?.parent().unwrap_or(path))?.sync_all()
    };
    replace().inspect_err(|_| drop(fs::remove_file(&temporary)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<Definitions, String> {
        parse(text.as_bytes(), |_, name, _| if name == "get" { Ok(()) } else { Err(UNKNOWN_NAME) })
    }

    #[test]
    fn layout_of_the_file_does_not_matter() {
        let plain = parsed("user a on >x ~k* +get (~b +get)\nuser b off").unwrap();
        let varied =
            "\u{feff}# users\r\n\r\n  user\ta  ON >x ~k* +GET ( ~b +get )\r\nuser b off\r\n";
        assert_eq!(parsed(varied).as_ref(), Ok(&plain));
        assert_eq!(parsed(&varied.replace("\r\n", "\r").replace("user", "User")), Ok(plain));
    }

    #[test]
    fn blanks_comments_and_byte_order_marks_define_no_users() {
        for text in [&b""[..], b" \t\r\n\n", b"# user a on\n", b"\xef\xbb\xbf\n", b"\xff\xfe"] {
            assert_eq!(parse(text, |_, _, _| Ok(())), Ok(Vec::new()), "{text:?}");
        }
    }

    #[test]
    fn errors_name_the_line_and_never_a_password() {
        for (line, expected) in [
            ("user b on >open sesame", "Syntax error in word 5"),
            ("user b on >sesame allkyes", "Syntax error in word 5: 'allkyes'"),
            ("user b on >sesame ~* bogus", "Syntax error in word 6: 'bogus'"),
            ("user b on >sesame %X~a", "Syntax error in word 5: '%X~a'"),
            ("user b on sesame1 ~*", "Syntax error in word 4, which is not shown"),
            ("user b on sesame ~*", "Syntax error in word 4, which is not shown"),
            ("user b on >x ~* sesame2", "Syntax error in word 6, which is not shown"),
            ("user b on>sesame", "Syntax error in word 3, which is not shown"),
            ("user b on (~a get)", "Syntax error in word 4: '(~a get)'"),
            ("user b on (~a +get", "Unmatched parenthesis in acl selector in word 4: '(~a'"),
            ("user b on >sesame db=1", "in word 5: 'db=1'"),
            ("user b on # sesame", "a comment needs a line of its own"),
            ("user b on #sesame", "The password hash must be"),
            ("user b (>sesame +get)", "Syntax error"),
            ("user b <sesame", "does not exist"),
            ("requirepass sesame", "expected 'user NAME RULE...'"),
            ("user b >sesame +gte", "Unknown command or category name in ACL: '+gte'"),
            ("user a >sesame", "Duplicate user 'a' found"),
        ] {
            let error = parsed(&format!("user a on\n{line}")).unwrap_err();
            assert!(error.starts_with("line 2: ") && error.contains(expected), "{error}");
            assert!(!error.contains("sesame"), "{error}");
        }
    }
}
