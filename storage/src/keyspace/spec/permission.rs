//! The permission check. Every path uses it: RESP, transactions, scripts, HTTP and forwarding.

use super::command::Spec;
use super::flags::Flags;
use crate::keyspace::db::cluster_state::ClusterState;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::reply::{Reply, SHOWN_BYTES};
use crate::keyspace::search::catalog::Catalog;
use crate::keyspace::users::rule::module_category;
use crate::keyspace::users::selector::Selector;
use crate::keyspace::users::user::User;

/// Which arguments of a command are channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Channels {
    None,
    First,
    All,
    Patterns,
}

/// The permission that an internal command needs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Needs {
    /// That of an administrator. This is the default.
    Admin,
    /// Only a login: the command repeats work that a permitted one has asked for.
    Login,
    /// That of the public command with this name, for the first argument as its key.
    Command(&'static str),
    /// That of the public command with this name, for the same arguments.
    Call(&'static str),
    /// That of a public command and its subcommand.
    Subcommand(&'static str, &'static str),
    /// That to scan, and to read the keys of the patterns from this argument on.
    Listing(usize),
    /// For each triple of an action, a key and a value: that of the public command that this
    /// function names for the action.
    Steps(fn(&[u8]) -> &'static str),
}

/// The keys that a call on a search index accesses: all with one of these prefixes.
#[derive(Debug)]
pub(crate) struct Prefixes {
    pub(crate) all: Vec<Vec<u8>>,
    pub(crate) writes: bool,
}

impl Prefixes {
    pub(crate) fn read(all: &[Vec<u8>]) -> Self {
        Self { all: all.to_vec(), writes: false }
    }
}

/// The key prefixes of all search indexes, for checks outside the keyspace. A clone is O(1).
#[derive(Clone, Debug, Default)]
pub struct IndexPrefixes(pub(crate) Catalog);

impl IndexPrefixes {
    /// Copies the index definitions from `cluster`. Returns whether they may have changed.
    pub fn refresh(&mut self, cluster: &ClusterState) -> bool {
        let has_changed = !self.0.is_same(&cluster.indexes);
        if has_changed {
            self.0 = cluster.indexes.clone();
        }
        has_changed
    }
}

/// Why a call is not permitted. With several selectors, the greatest denial is reported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
    /// The command or subcommand with this name.
    Command(&'static str),
    /// The position of an argument, and the key that it names.
    Key(usize, Vec<u8>),
    /// The position of an argument, and the channel that it names.
    Channel(usize, Vec<u8>),
    /// An option of SORT, which can read any key.
    Pattern(&'static str),
}

impl Denial {
    /// Returns the reply to a client, without the name of its user.
    #[must_use]
    pub fn reply(&self) -> Reply {
        self.error("this user")
    }

    /// Returns the reply to a client that is logged in as `user`.
    #[must_use]
    pub fn reply_to(&self, user: &[u8]) -> Reply {
        self.error(&format!("User {}", String::from_utf8_lossy(user)))
    }

    fn error(&self, subject: &str) -> Reply {
        Reply::error(match self {
            Self::Command(name) => {
                format!("NOPERM {subject} has no permissions to run the '{name}' command")
            }
            Self::Key(..) | Self::Channel(..) => {
                format!("NOPERM No permissions to access a {}", self.reason())
            }
            Self::Pattern(option) => {
                format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")
            }
        })
    }

    /// Returns the `reason` field of ACL LOG.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Command(_) => "command",
            Self::Key(..) | Self::Pattern(_) => "key",
            Self::Channel(..) => "channel",
        }
    }

    /// Returns the name of the command, key or channel.
    #[must_use]
    pub fn object(&self) -> &[u8] {
        match self {
            Self::Command(name) => name.as_bytes(),
            Self::Key(_, name) | Self::Channel(_, name) => name,
            Self::Pattern(_) => b"*",
        }
    }
}

impl Spec {
    /// Returns the ACL categories, with their `@`: those of its flags, and that of its module.
    pub fn categories(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.flags.categories().chain(module_category(self.name).map(|(name, _)| name))
    }
}

impl User {
    /// Checks a call of a public command. `args` exclude the command's name.
    ///
    /// # Errors
    ///
    /// If no selector permits the whole call.
    #[inline]
    pub fn authorize(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
        if self.is_unrestricted() || spec.flags.contains(Flags::NO_AUTH) {
            return Ok(());
        }
        self.check_selectors(spec, args)
    }

    fn check_selectors(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
        let mut denial = None;
        for selector in self.selectors() {
            match check(selector, spec, args) {
                Ok(()) => return Ok(()),
                Err(reason) => denial = denial.max(Some(reason)),
            }
        }
        denial.map_or(Ok(()), Err)
    }

    /// Returns whether every permitted command may access every key.
    pub(crate) fn has_all_keys(&self) -> bool {
        self.selectors().all(Selector::has_all_keys)
    }

    /// Checks the keys of a call on a search index. They depend on the definition of the index, so
    /// this runs on the state that the call itself sees.
    pub(crate) fn authorize_prefixes(
        &self,
        reader: &Reader<'_>,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Result<(), Reply> {
        let indexes = || IndexPrefixes(reader.cluster.indexes.clone());
        if self.authorize_index(indexes, reader.db, spec, args).is_none_or(|it| it.is_ok()) {
            return Ok(());
        }
        Err(Reply::error(
            "NOPERM User does not have the required permissions to query the index: its key \
             patterns must cover all prefixes of the index",
        ))
    }

    /// Checks a call against the prefixes of its search index, if it has one. Returns `None` if the
    /// outcome depends on an unknown index. The keyspace enforces this itself.
    #[inline]
    pub fn authorize_index(
        &self,
        indexes: impl FnOnce() -> IndexPrefixes,
        db: DbIndex,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Option<Result<(), Denial>> {
        match spec.access.prefixes.filter(|_| !self.has_all_keys()) {
            Some(find) => Some(self.check_prefixes(&find(&indexes().0, db, args)?, spec, args)),
            None => Some(Ok(())),
        }
    }

    #[inline(never)]
    fn check_prefixes(
        &self,
        prefixes: &Prefixes,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Result<(), Denial> {
        let mut denial = Denial::Command(spec.name);
        for selector in self.selectors().filter(|it| check_command(it, spec, args).is_ok()) {
            match prefixes.all.iter().find(|it| !selector.permits_prefix(it, prefixes.writes)) {
                Some(prefix) => denial = Denial::Key(0, shown(&[prefix, &b"*"[..]].concat())),
                None => return Ok(()),
            }
        }
        Err(denial)
    }

    /// Returns whether a subscription may continue. `is_pattern` is true for PSUBSCRIBE.
    #[must_use]
    pub fn permits_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.selectors().any(|selector| selector.permits_channel(name, is_pattern))
    }

    /// Returns the patterns of the keys on which a read command is permitted.
    #[must_use]
    pub fn readable_by(&self, spec: &Spec) -> Vec<&[u8]> {
        let selectors = self.selectors().filter(|it| check_command(it, spec, &[]).is_ok());
        selectors.flat_map(Selector::readable).collect()
    }
}

fn shown(name: &[u8]) -> Vec<u8> {
    name[..name.len().min(8 * SHOWN_BYTES)].to_vec()
}

fn check(selector: &Selector, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
    check_command(selector, spec, args)?;
    if !selector.has_all_keys() {
        let mut denied = None;
        spec.visit_accessed_keys(args, |position, flags| {
            if denied.is_none()
                && let Some(key) = args.get(position)
                && !selector.permits_key(key, flags)
            {
                denied = Some(Denial::Key(position, shown(key)));
            }
        });
        denied.map_or(Ok(()), Err)?;
        if let Some(option) = spec.access.reads_any_key.and_then(|option_of| option_of(args))
            && !selector.readable().any(|pattern| pattern == b"*")
        {
            return Err(Denial::Pattern(option));
        }
    }
    let channels = match spec.access.channels {
        Channels::None => return Ok(()),
        Channels::First => &args[..args.len().min(1)],
        Channels::All | Channels::Patterns => args,
    };
    let is_pattern = spec.access.channels == Channels::Patterns;
    let denied = channels.iter().position(|name| !selector.permits_channel(name, is_pattern));
    denied.map_or(Ok(()), |position| Err(Denial::Channel(position, shown(channels[position]))))
}

fn check_command(selector: &Selector, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
    let first = args.first().copied();
    let leaf = first.and_then(|name| spec.subcommand(name)).unwrap_or(spec);
    let is_in = |category| leaf.flags.is_in_category(category);
    let is_permitted = selector.permits_command(spec.name, first, is_in);
    if is_permitted { Ok(()) } else { Err(Denial::Command(leaf.name)) }
}
