//! Selector: a set of commands, keys and channels. A call must fit into one selector as a whole.

use super::rule::{KeyPattern, Permission, RuleTarget, join, module_category};
use crate::keyspace::primitives::glob;

/// The handling of command rules that repeat the effect of the `+@all` or `-@all` before them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Redundant {
    /// As in Redis, from feature level 6 on.
    Keep,
    Drop,
}

/// The most key patterns, channel patterns or command rules of one selector.
const ITEMS_MAX: usize = 4096;

const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not \
    valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns";
const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) \
    is not valid and does not have any effect. Try 'resetchannels' to start with an empty list of \
    channels";
const TOO_MANY: &str = "A selector is limited to 4096 each of commands, keys and channels";

/// Permissions for commands, keys and channels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    /// Whether a command that no rule names is allowed.
    all_commands: bool,
    /// The last rule that names a command decides.
    commands: Vec<(bool, RuleTarget)>,
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Vec<u8>>,
}

impl Selector {
    pub(crate) fn new(all_channels: bool) -> Self {
        Self { all_channels, ..Self::default() }
    }

    pub(crate) fn unrestricted() -> Self {
        Self { all_commands: true, all_keys: true, ..Self::new(true) }
    }

    pub(crate) fn apply(
        &mut self,
        permission: &Permission,
        redundant: Redundant,
    ) -> Result<(), &'static str> {
        match permission {
            Permission::AllKeys | Permission::ResetKeys => {
                (self.all_keys, self.keys) = (*permission == Permission::AllKeys, Vec::new());
            }
            Permission::Keys(_) if self.all_keys => return Err(AFTER_ALL_KEYS),
            Permission::Keys(new) => self.add_keys(new),
            Permission::AllChannels | Permission::ResetChannels => {
                self.all_channels = *permission == Permission::AllChannels;
                self.channels.clear();
            }
            Permission::Channels(_) if self.all_channels => return Err(AFTER_ALL_CHANNELS),
            Permission::Channels(glob) if self.channels.contains(glob) => {}
            Permission::Channels(glob) => self.channels.push(glob.clone()),
            Permission::AllCommands(allows) => {
                (self.all_commands, self.commands) = (*allows, Vec::new());
            }
            Permission::Commands(allows, target) => self.add_commands(*allows, target, redundant),
        }
        let longest = self.commands.len().max(self.keys.len()).max(self.channels.len());
        if longest > ITEMS_MAX { Err(TOO_MANY) } else { Ok(()) }
    }

    fn add_keys(&mut self, new: &KeyPattern) {
        match self.keys.iter_mut().find(|known| known.glob == new.glob) {
            Some(known) => {
                known.reads |= new.reads;
                known.writes |= new.writes;
            }
            None => self.keys.push(new.clone()),
        }
    }

    /// Appends a rule, and drops those that can no longer decide anything.
    fn add_commands(&mut self, allows: bool, target: &RuleTarget, redundant: Redundant) {
        self.commands.retain(|(_, earlier)| match (earlier, target) {
            (RuleTarget::Command(earlier, _), RuleTarget::Command(name, None)) => earlier != name,
            _ => earlier != target,
        });
        self.commands.push((allows, target.clone()));
        if redundant == Redundant::Drop {
            let rules = self.commands.iter();
            let count = rules.take_while(|(allows, _)| *allows == self.all_commands).count();
            self.commands.drain(..count);
        }
    }

    /// Returns whether it permits every call.
    pub(crate) fn is_unrestricted(&self) -> bool {
        let denies_nothing = self.commands.iter().all(|(allows, _)| *allows);
        self.all_commands && denies_nothing && self.all_keys && self.all_channels
    }

    /// Returns whether it permits a command. `is_in` tests a category by its position.
    pub(crate) fn permits_command(
        &self,
        name: &str,
        first_arg: Option<&[u8]>,
        is_in: impl Fn(usize) -> bool,
    ) -> bool {
        let is_first = |first: &String| {
            first_arg.is_some_and(|arg| arg.eq_ignore_ascii_case(first.as_bytes()))
        };
        let decisive = self.commands.iter().rfind(|(_, target)| match target {
            RuleTarget::Category(category) => is_in(*category),
            RuleTarget::Command(command, None) if command.ends_with('*') => {
                module_category(name).is_some_and(|(_, pattern)| pattern == command)
            }
            RuleTarget::Command(command, first) => {
                command == name && first.as_ref().is_none_or(is_first)
            }
        });
        decisive.map_or(self.all_commands, |(allows, _)| *allows)
    }

    pub(crate) fn has_all_keys(&self) -> bool {
        self.all_keys
    }

    /// Returns whether one pattern grants the access that Redis' key flags describe.
    pub(crate) fn permits_key(&self, key: &[u8], flags: &str) -> bool {
        let writes = || ["insert", "update", "delete"].iter().any(|flag| flags.contains(flag));
        let grants = |pattern: &KeyPattern| {
            matches(&pattern.glob, key)
                && (pattern.reads || !flags.contains("access"))
                && (pattern.writes || !writes())
        };
        self.all_keys || self.keys.iter().any(grants)
    }

    /// Returns whether one pattern grants reading, and perhaps writing, all keys with a prefix.
    pub(crate) fn permits_prefix(&self, prefix: &[u8], writes: bool) -> bool {
        let grants = |KeyPattern { glob, reads, writes: may_write }: &KeyPattern| {
            // A final star matches every continuation, unless it is escaped or in an open class.
            let is_open = glob.ends_with(b"*") && !glob.ends_with(b"\\*") && !glob.contains(&b'[');
            *reads && (*may_write || !writes) && is_open && matches(glob, prefix)
        };
        self.all_keys || self.keys.iter().any(grants)
    }

    /// Returns the patterns of the keys that may be read.
    pub(crate) fn readable(&self) -> impl Iterator<Item = &[u8]> {
        let patterns = self.keys.iter().filter(|pattern| pattern.reads);
        self.all_keys.then_some(&b"*"[..]).into_iter().chain(patterns.map(|it| &it.glob[..]))
    }

    /// Returns whether it permits a channel. A subscription pattern must be listed literally.
    pub(crate) fn permits_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let grants = |glob: &Vec<u8>| if is_pattern { glob == name } else { matches(glob, name) };
        self.all_channels || self.channels.iter().any(grants)
    }

    /// Returns the rules that build it from nothing.
    pub(crate) fn permissions(&self) -> Vec<Permission> {
        let reset = (!self.all_channels).then_some(Permission::ResetChannels);
        let channels = reset.into_iter().chain(self.channel_rules());
        self.key_rules().chain(channels).chain(self.command_rules()).collect()
    }

    /// Returns the commands, keys and channels, as ACL GETUSER shows them.
    #[must_use]
    pub fn describe(&self) -> [(&'static str, Vec<u8>); 3] {
        [
            ("commands", join(&Vec::from_iter(self.command_rules()))),
            ("keys", join(&Vec::from_iter(self.key_rules()))),
            ("channels", join(&Vec::from_iter(self.channel_rules()))),
        ]
    }

    fn key_rules(&self) -> impl Iterator<Item = Permission> {
        let all = self.all_keys.then_some(Permission::AllKeys);
        all.into_iter().chain(self.keys.iter().cloned().map(Permission::Keys))
    }

    fn channel_rules(&self) -> impl Iterator<Item = Permission> {
        let all = self.all_channels.then_some(Permission::AllChannels);
        all.into_iter().chain(self.channels.iter().cloned().map(Permission::Channels))
    }

    fn command_rules(&self) -> impl Iterator<Item = Permission> {
        let rules = self.commands.iter().cloned();
        let rules = rules.map(|(allows, target)| Permission::Commands(allows, target));
        std::iter::once(Permission::AllCommands(self.all_commands)).chain(rules)
    }
}

/// Returns the part of a pattern before its first special character.
#[must_use]
pub fn literal_prefix(pattern: &[u8]) -> &[u8] {
    let special = pattern.iter().position(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'));
    &pattern[..special.unwrap_or(pattern.len())]
}

/// Returns the prefix of a pattern that is a literal and a star. Most are, and need no matcher.
pub(super) fn as_prefix(pattern: &[u8]) -> Option<&[u8]> {
    pattern.strip_suffix(b"*").filter(|prefix| literal_prefix(prefix).len() == prefix.len())
}

/// Matches a key or channel. A match that exhausts its step budget grants nothing.
#[must_use]
pub fn matches(pattern: &[u8], name: &[u8]) -> bool {
    matches_counting(pattern, name, &mut 0)
}

/// As [`matches()`], and adds its glob steps to `steps`.
pub(super) fn matches_counting(pattern: &[u8], name: &[u8], steps: &mut u64) -> bool {
    *steps += 1;
    if let Some(prefix) = as_prefix(pattern) {
        return name.starts_with(prefix);
    }
    let mut left = glob::STEPS_MAX;
    let is_match = glob::matches(pattern, name, &mut left);
    *steps += glob::STEPS_MAX - left;
    is_match
}
