//! One user: credentials and selectors.

use super::password::Hash;
use super::rule::{Rule, RuleError, Rules};
use super::selector::{Redundant, Selector, as_prefix, matches_counting};

const PASSWORDS_MAX: usize = 256;
const SELECTORS_MAX: usize = 256;

const NO_SUCH_PASSWORD: &str = "The password you are trying to remove from the user does not exist";
const TOO_MANY: &str = "A user is limited to 256 passwords and 256 selectors";

/// A user's credentials and permissions. The default value is disabled, and permits nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub(super) is_enabled: bool,
    needs_no_password: bool,
    sanitizes_payload: Option<bool>,
    passwords: Vec<Hash>,
    root: Selector,
    selectors: Vec<Selector>,
}

impl User {
    /// Returns a new user. `all_channels` is the value of `acl-pubsub-default`.
    pub(crate) fn new(all_channels: bool) -> Self {
        Self { root: Selector::new(all_channels), ..Self::default() }
    }

    /// Returns the `default` user of a new cluster.
    pub(crate) fn open() -> Self {
        let root = Selector::unrestricted();
        Self { is_enabled: true, needs_no_password: true, root, ..Self::default() }
    }

    /// Returns the user after applying all rules in order.
    pub(crate) fn with(self, rules: &Rules, all_channels: bool) -> Result<Self, RuleError> {
        self.with_rules(rules, all_channels, Redundant::Keep)
    }

    pub(crate) fn with_rules(
        mut self,
        rules: &Rules,
        all_channels: bool,
        redundant: Redundant,
    ) -> Result<Self, RuleError> {
        for rule in &rules.0 {
            self.apply(rule, all_channels, redundant).map_err(|reason| match rule {
                // The entry has only the hash, and clients usually name the password.
                Rule::RemovePassword(_) => RuleError::new(b"<", reason),
                _ => RuleError::new(&rule.text(), reason),
            })?;
        }
        Ok(self)
    }

    fn apply(
        &mut self,
        rule: &Rule,
        all_channels: bool,
        redundant: Redundant,
    ) -> Result<(), &'static str> {
        match rule {
            Rule::Enable(is_enabled) => self.is_enabled = *is_enabled,
            Rule::NoPassword | Rule::ResetPasswords => {
                (self.needs_no_password, self.passwords) = (*rule == Rule::NoPassword, Vec::new());
            }
            Rule::AddPassword(hash) => {
                self.needs_no_password = false;
                self.passwords.extend(Some(*hash).filter(|hash| !self.has_password(hash)));
            }
            Rule::RemovePassword(hash) if !self.has_password(hash) => return Err(NO_SUCH_PASSWORD),
            Rule::RemovePassword(hash) => self.passwords.retain(|known| known != hash),
            Rule::Sanitize(sanitizes) => self.sanitizes_payload = Some(*sanitizes),
            Rule::Reset => {
                *self = Self { sanitizes_payload: Some(true), ..Self::new(all_channels) }
            }
            Rule::ClearSelectors => self.selectors.clear(),
            Rule::AddSelector(permissions) => {
                let mut selector = Selector::new(all_channels);
                permissions.iter().try_for_each(|it| selector.apply(it, redundant))?;
                self.selectors.push(selector);
            }
            Rule::Root(permission) => self.root.apply(permission, redundant)?,
        }
        let is_full = self.passwords.len() > PASSWORDS_MAX || self.selectors.len() > SELECTORS_MAX;
        if is_full { Err(TOO_MANY) } else { Ok(()) }
    }

    /// Compares with every password, so that the time does not tell which one matched.
    pub(crate) fn has_password(&self, hash: &Hash) -> bool {
        self.passwords.iter().fold(false, |found, known| found | (known == hash))
    }

    /// Returns whether a login with this password, or without any, succeeds.
    #[must_use]
    pub fn accepts(&self, password: Option<&Hash>) -> bool {
        let is_known = password.is_some_and(|hash| self.has_password(hash));
        self.is_enabled && (self.needs_no_password || is_known)
    }

    /// Returns whether the user has the `nopass` flag.
    #[must_use]
    pub fn needs_no_password(&self) -> bool {
        self.needs_no_password
    }

    /// Returns the hashes of the passwords.
    #[must_use]
    pub fn passwords(&self) -> &[Hash] {
        &self.passwords
    }

    /// Returns the root selector, then the others.
    pub fn selectors(&self) -> impl Iterator<Item = &Selector> + Clone {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Returns whether the user may learn the name of a key: whether a pattern lets it read the
    /// key.
    #[must_use]
    pub fn may_see(&self, key: &[u8]) -> bool {
        self.may_see_counting(key, &mut 0)
    }

    /// As [`User::may_see`], and adds its glob steps to `steps`.
    pub(crate) fn may_see_counting(&self, key: &[u8], steps: &mut u64) -> bool {
        self.readable_patterns().any(|pattern| matches_counting(pattern, key, steps))
    }

    /// Returns the most glob steps that [`User::may_see`] takes: for each key, and for each of its
    /// bytes.
    pub(crate) fn steps_to_see(&self) -> (u64, u64) {
        self.readable_patterns().fold((0, 0), |(per_key, per_byte), pattern| {
            let matched = if as_prefix(pattern).is_some() { 0 } else { pattern.len() as u64 };
            (per_key + 1 + pattern.len() as u64 / 4, per_byte + matched)
        })
    }

    /// Returns whether [`User::may_see`] holds for every key.
    #[must_use]
    pub fn sees_all_keys(&self) -> bool {
        self.readable_patterns().any(|pattern| pattern == b"*")
    }

    /// Returns the patterns that grant read access, in all selectors.
    pub fn readable_patterns(&self) -> impl Iterator<Item = &[u8]> {
        self.selectors().flat_map(Selector::readable)
    }

    /// Returns whether every call is permitted.
    #[must_use]
    pub fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted()
    }

    /// Returns the flags that ACL GETUSER shows.
    #[must_use]
    pub fn flags(&self) -> Vec<Vec<u8>> {
        self.flag_rules().map(|rule| rule.word()).collect()
    }

    /// Returns the rules as ACL LIST shows them.
    #[must_use]
    pub fn describe(&self) -> Vec<u8> {
        Vec::from_iter(self.rules().0.iter().map(Rule::text)).join(&b' ')
    }

    /// Returns the rules that build this user from a new one.
    pub(crate) fn rules(&self) -> Rules {
        let passwords = self.passwords.iter().copied().map(Rule::AddPassword);
        Rules(self.flag_rules().chain(passwords).chain(self.permission_rules().0).collect())
    }

    /// Returns the rules that give another user these passwords.
    pub(crate) fn password_rules(&self) -> Rules {
        let reset = if self.needs_no_password { Rule::NoPassword } else { Rule::ResetPasswords };
        Rules(
            [reset]
                .into_iter()
                .chain(self.passwords.iter().copied().map(Rule::AddPassword))
                .collect(),
        )
    }

    pub(crate) fn permission_rules(&self) -> Rules {
        let root = self.root.permissions().into_iter().map(Rule::Root);
        let others = self.selectors.iter().map(|other| Rule::AddSelector(other.permissions()));
        Rules(root.chain(others).collect())
    }

    fn flag_rules(&self) -> impl Iterator<Item = Rule> {
        let no_password = self.needs_no_password.then_some(Rule::NoPassword);
        let sanitize = self.sanitizes_payload.map(Rule::Sanitize);
        [Some(Rule::Enable(self.is_enabled)), no_password, sanitize].into_iter().flatten()
    }
}
