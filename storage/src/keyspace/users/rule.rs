//! ACL rule syntax: parses the words of ACL SETUSER, and prints them in canonical form.
//!
//! Parsing needs no state, so a frontend finds every syntax error before a rule reaches the log.

use super::password::Hash;
use crate::keyspace::primitives::reply::Reply;

const SYNTAX: &str = "Syntax error";
/// Redis' explanation for a name that is neither a command nor a category.
pub const UNKNOWN_NAME: &str = "Unknown command or category name in ACL";
const BAD_HASH: &str = "The password hash must be exactly 64 characters and contain only lowercase \
                        hexadecimal characters";

/// The command categories, in the order of ACL CAT.
pub const CATEGORIES: [&str; 21] = [
    "@keyspace",
    "@read",
    "@write",
    "@set",
    "@sortedset",
    "@list",
    "@hash",
    "@string",
    "@bitmap",
    "@hyperloglog",
    "@geo",
    "@stream",
    "@pubsub",
    "@admin",
    "@fast",
    "@slow",
    "@blocking",
    "@dangerous",
    "@connection",
    "@transaction",
    "@scripting",
];

/// The categories that come from modules in Redis, each with a pattern for its commands' names.
///
/// A rule is stored with the pattern in place of a command name. Older releases accept that and
/// find no such command, so these categories need no feature level.
pub const MODULE_CATEGORIES: [(&str, &str); 2] = [("@json", "json.*"), ("@search", "ft.*")];

/// Returns the module category of a command, and its pattern.
pub(crate) fn module_category(command: &str) -> Option<(&'static str, &'static str)> {
    let is_its = |(_, pattern): &(&str, &str)| command.starts_with(pattern.trim_end_matches('*'));
    MODULE_CATEGORIES.into_iter().find(is_its)
}

/// A rule about a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    Enable(bool),
    NoPassword,
    ResetPasswords,
    AddPassword(Hash),
    RemovePassword(Hash),
    /// Only recorded: RESTORE always validates its payload.
    Sanitize(bool),
    Reset,
    ClearSelectors,
    AddSelector(Vec<Permission>),
    Root(Permission),
}

/// A rule about a selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    AllKeys,
    ResetKeys,
    Keys(KeyPattern),
    AllChannels,
    ResetChannels,
    Channels(Vec<u8>),
    AllCommands(bool),
    Commands(bool, RuleTarget),
}

/// A glob pattern, and the access that it grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyPattern {
    pub(crate) glob: Vec<u8>,
    pub(crate) reads: bool,
    pub(crate) writes: bool,
}

/// The commands that a rule allows or denies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RuleTarget {
    /// A position in [`CATEGORIES`].
    Category(usize),
    /// A command, and optionally its subcommand or first argument. Both are lower case.
    Command(String, Option<String>),
}

/// A parsed list of rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules(pub(crate) Vec<Rule>);

/// A rule that cannot be parsed or applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleError {
    /// The rule, without any password.
    pub rule: Vec<u8>,
    /// Redis' explanation.
    pub reason: &'static str,
}

/// Checks a command rule: whether it allows, the command, and the text after `|`.
pub type NameCheck<'a> = &'a dyn Fn(bool, &str, Option<&str>) -> Result<(), &'static str>;

impl RuleError {
    const UNMATCHED: &str = "Unmatched parenthesis in acl selector";

    pub(crate) fn new(rule: &[u8], reason: &'static str) -> Self {
        // A password may contain spaces, so everything after its start is dropped.
        let starts_password = |at: &usize| {
            matches!(rule[*at], b'>' | b'<' | b'#' | b'!')
                && (*at == 0 || matches!(rule[at - 1], b' ' | b'('))
        };
        let rule = match (0..rule.len()).find(starts_password) {
            Some(at) => [&rule[..=at], b"..."].concat(),
            None => rule.to_vec(),
        };
        Self { rule, reason }
    }

    /// Returns the reply to ACL SETUSER.
    #[must_use]
    pub fn reply(&self) -> Reply {
        let Self { rule, reason } = self;
        if *reason == Self::UNMATCHED {
            return Reply::error_quoting(&format!("ERR {reason} starting at '"), rule, "'.");
        }
        Reply::error_quoting("ERR Error in ACL SETUSER modifier '", rule, &format!("': {reason}"))
    }
}

impl Rules {
    /// Parses rules. A selector may be spread over several words.
    ///
    /// # Errors
    ///
    /// The first rule that is malformed, or that `check` rejects.
    pub fn parse(words: &[&[u8]], check: NameCheck<'_>) -> Result<Self, RuleError> {
        let (mut rules, mut words) = (Vec::new(), words.iter());
        while let Some(first) = words.next() {
            let mut text = first.to_vec();
            while text.starts_with(b"(") && !text.ends_with(b")") {
                let unmatched = || RuleError::new(first, RuleError::UNMATCHED);
                text.push(b' ');
                text.extend_from_slice(words.next().ok_or_else(unmatched)?);
            }
            if !text.is_empty() {
                let rule = Rule::parse(&text, check);
                // A word that is no rule may be the rest of a password.
                let follows_password =
                    matches!(rules.last(), Some(Rule::AddPassword(_) | Rule::RemovePassword(_)));
                let is_hidden =
                    |reason| follows_password && reason == SYNTAX && !b"(~%&+-".contains(&text[0]);
                let shown = |reason| if is_hidden(reason) { &b"..."[..] } else { &text };
                rules.push(rule.map_err(|reason| RuleError::new(shown(reason), reason))?);
            }
        }
        Ok(Self(rules))
    }

    /// Returns the rules that replace all passwords by one. An empty password means `nopass`.
    #[must_use]
    pub fn only_password(password: &[u8]) -> Self {
        Self(match password {
            [] => vec![Rule::NoPassword],
            _ => vec![Rule::ResetPasswords, Rule::AddPassword(Hash::of(password))],
        })
    }

    /// Returns one canonical word per rule, as the log and snapshots store it.
    pub(crate) fn words(&self) -> Vec<Vec<u8>> {
        self.0.iter().map(Rule::word).collect()
    }
}

impl Rule {
    fn parse(text: &[u8], check: NameCheck<'_>) -> Result<Self, &'static str> {
        Ok(match text {
            [b'>', password @ ..] => Self::AddPassword(Hash::of(password)),
            [b'<', password @ ..] => Self::RemovePassword(Hash::of(password)),
            [b'#', hex @ ..] => Self::AddPassword(Hash::from_hex(hex).ok_or(BAD_HASH)?),
            [b'!', hex @ ..] => Self::RemovePassword(Hash::from_hex(hex).ok_or(BAD_HASH)?),
            [b'(', inner @ .., b')'] => {
                let words = inner.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
                let permissions = words.map(|word| Permission::parse(word, check));
                Self::AddSelector(permissions.collect::<Result<_, _>>()?)
            }
            _ => match &text.to_ascii_lowercase()[..] {
                b"on" => Self::Enable(true),
                b"off" => Self::Enable(false),
                b"nopass" => Self::NoPassword,
                b"resetpass" => Self::ResetPasswords,
                b"sanitize-payload" => Self::Sanitize(true),
                b"skip-sanitize-payload" => Self::Sanitize(false),
                b"reset" => Self::Reset,
                b"clearselectors" => Self::ClearSelectors,
                _ => Self::Root(Permission::parse(text, check)?),
            },
        })
    }

    pub(crate) fn word(&self) -> Vec<u8> {
        match self {
            Self::Enable(true) => "on".into(),
            Self::Enable(false) => "off".into(),
            Self::NoPassword => "nopass".into(),
            Self::ResetPasswords => "resetpass".into(),
            Self::AddPassword(hash) => format!("#{}", hash.to_hex()).into(),
            Self::RemovePassword(hash) => format!("!{}", hash.to_hex()).into(),
            Self::Sanitize(true) => "sanitize-payload".into(),
            Self::Sanitize(false) => "skip-sanitize-payload".into(),
            Self::Reset => "reset".into(),
            Self::ClearSelectors => "clearselectors".into(),
            Self::AddSelector(permissions) => selector(permissions, Permission::word),
            Self::Root(permission) => permission.word(),
        }
    }

    /// As [`Rule::word`], for people.
    pub(crate) fn text(&self) -> Vec<u8> {
        match self {
            Self::AddSelector(permissions) => selector(permissions, Permission::text),
            Self::Root(permission) => permission.text(),
            other => other.word(),
        }
    }
}

impl Permission {
    fn parse(text: &[u8], check: NameCheck<'_>) -> Result<Self, &'static str> {
        if has_separator(text) {
            return Err(SYNTAX);
        }
        let lower = text.to_ascii_lowercase();
        Ok(match &lower[..] {
            b"allkeys" | b"~*" => Self::AllKeys,
            b"resetkeys" => Self::ResetKeys,
            b"allchannels" | b"&*" => Self::AllChannels,
            b"resetchannels" => Self::ResetChannels,
            b"allcommands" | b"+@all" => Self::AllCommands(true),
            b"nocommands" | b"-@all" => Self::AllCommands(false),
            [b'~' | b'%', ..] => Self::Keys(KeyPattern::parse(text).ok_or(SYNTAX)?),
            [b'&', ..] => Self::Channels(text[1..].to_vec()),
            [sign @ (b'+' | b'-'), name @ ..] => {
                let name = str::from_utf8(name).map_err(|_| UNKNOWN_NAME)?;
                Self::Commands(*sign == b'+', RuleTarget::parse(*sign == b'+', name, check)?)
            }
            _ => return Err(SYNTAX),
        })
    }

    pub(crate) fn word(&self) -> Vec<u8> {
        let sign = |allows: &bool| if *allows { '+' } else { '-' };
        match self {
            Self::AllKeys => "~*".into(),
            Self::ResetKeys => "resetkeys".into(),
            Self::Keys(KeyPattern { glob, reads, writes }) => match (reads, writes) {
                // `~*` would be read as `allkeys`, which no pattern may follow.
                (true, true) if glob == b"*" => "%RW~*".into(),
                (true, true) => [b"~", &glob[..]].concat(),
                (true, false) => [b"%R~", &glob[..]].concat(),
                (false, _) => [b"%W~", &glob[..]].concat(),
            },
            Self::AllChannels => "&*".into(),
            Self::ResetChannels => "resetchannels".into(),
            Self::Channels(glob) => [b"&", &glob[..]].concat(),
            Self::AllCommands(allows) => format!("{}@all", sign(allows)).into(),
            Self::Commands(allows, target) => match target {
                RuleTarget::Category(at) => format!("{}{}", sign(allows), CATEGORIES[*at]),
                RuleTarget::Command(name, None) => format!("{}{name}", sign(allows)),
                RuleTarget::Command(name, Some(first)) => format!("{}{name}|{first}", sign(allows)),
            }
            .into(),
        }
    }

    /// As [`Permission::word`], with the names of module categories.
    fn text(&self) -> Vec<u8> {
        let mut word = self.word();
        if let Self::Commands(_, RuleTarget::Command(name, None)) = self
            && let Some((category, _)) = MODULE_CATEGORIES.iter().find(|(_, it)| it == name)
        {
            word.splice(1.., category.bytes());
        }
        word
    }
}

impl KeyPattern {
    /// Parses `~glob`, `%R~glob`, `%W~glob` or `%RW~glob`. Without `~`, the glob is empty.
    fn parse(text: &[u8]) -> Option<Self> {
        let tilde = text.iter().position(|byte| *byte == b'~').unwrap_or(text.len());
        let letters = if tilde == 0 { b"RW".to_vec() } else { text[1..tilde].to_ascii_uppercase() };
        let is_valid = !letters.is_empty() && letters.iter().all(|letter| b"RW".contains(letter));
        let (reads, writes) = (letters.contains(&b'R'), letters.contains(&b'W'));
        is_valid.then(|| Self {
            glob: text.get(tilde + 1..).unwrap_or_default().to_vec(),
            reads,
            writes,
        })
    }
}

impl RuleTarget {
    fn parse(allows: bool, name: &str, check: NameCheck<'_>) -> Result<Self, &'static str> {
        if let Some((_, pattern)) = MODULE_CATEGORIES.iter().find(|(known, _)| *known == name) {
            return Ok(Self::Command((*pattern).to_owned(), None));
        }
        if name.starts_with('@') {
            let at = CATEGORIES.iter().position(|known| *known == name);
            return at.map(Self::Category).ok_or(UNKNOWN_NAME);
        }
        let (command, first) = match name.split_once('|') {
            Some((_, "")) => return Err(SYNTAX),
            Some((command, first)) => (command, Some(first)),
            None => (name, None),
        };
        check(allows, command, first)?;
        Ok(Self::Command(command.to_owned(), first.map(str::to_owned)))
    }
}

/// Returns whether a name or pattern has a byte that would split it in an ACL file.
pub(crate) fn has_separator(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}

fn selector(permissions: &[Permission], word: fn(&Permission) -> Vec<u8>) -> Vec<u8> {
    [b"(", &Vec::from_iter(permissions.iter().map(word)).join(&b' ')[..], b")"].concat()
}

/// Joins the texts of rules with spaces.
pub(crate) fn join(permissions: &[Permission]) -> Vec<u8> {
    permissions.iter().map(Permission::text).collect::<Vec<_>>().join(&b' ')
}
