//! The user table: replicated state that only [`Change`]s modify.
//!
//! ```text
//! section = revision u64 | deletions u64 | all channels u8 | fingerprints | user* | source?
//! user    = name | incarnation u64 | revision u64 | from a file u8 | rules
//! source  = group u128 and revision u64, as one field        only in a copy; not in the digest
//! ```
//!
//! Every field follows its length as a varint, and integers are little-endian.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::change::{Change, Definitions, Operation, pack, unpack, unpack_rules};
use super::password::Hash;
use super::rule::{Rules, has_separator};
use super::selector::Redundant;
use super::user::User;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::types::ClusterId;

/// The user of connections that have not authenticated. It cannot be deleted.
pub const DEFAULT_USER: &[u8] = b"default";

const NAME_BYTES_MAX: usize = 1024;
const USERS_MAX: usize = 10_000;
const BYTES_MAX: usize = 16 << 20;
/// How many applied seeds are remembered.
const FINGERPRINTS_MAX: usize = 1024;
/// The bytes of a fingerprint that all issues of a seed share. The rest count the issues.
const SEED_ID_BYTES: usize = 24;

/// A user with its name and history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Account {
    pub(crate) name: Vec<u8>,
    pub(crate) user: User,
    /// Differs from that of every deleted user of the same name.
    pub(crate) incarnation: u64,
    /// The table's revision after the last change to this user.
    pub(crate) revision: u64,
    is_from_file: bool,
    /// The size of the name and the rules.
    bytes: usize,
}

impl Account {
    fn new(name: &[u8], user: User, incarnation: u64, revision: u64) -> Self {
        let bytes = name.len() + user.describe().len();
        Self { revision, bytes, ..Self::unlisted(name, user, incarnation) }
    }

    /// Returns an account that belongs to no table.
    pub(crate) fn unlisted(name: &[u8], user: User, incarnation: u64) -> Self {
        Self { name: name.to_vec(), user, incarnation, revision: 0, is_from_file: false, bytes: 0 }
    }
}

/// Identifies a table of shard 0, from which the other shards copy their users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// The Raft group that owned shard 0. Revisions of different groups are unrelated.
    pub group: ClusterId,
    pub revision: u64,
}

impl Version {
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        [&self.group.0.to_le_bytes()[..], &self.revision.to_le_bytes()].concat()
    }

    /// Decodes the output of [`Version::encode`]. Returns `None` for malformed input.
    #[must_use]
    pub fn decode(input: &[u8]) -> Option<Self> {
        let (group, revision) = input.split_first_chunk()?;
        Some(Self { group: ClusterId(u128::from_le_bytes(*group)), revision: counter(revision)? })
    }
}

/// All users of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    accounts: BTreeMap<Vec<u8>, Arc<Account>>,
    revision: u64,
    deletions: u64,
    all_channels_by_default: bool,
    /// The seeds that have been applied, oldest first.
    fingerprints: VecDeque<Hash>,
    source: Option<Version>,
}

impl Default for Users {
    fn default() -> Self {
        let default = Arc::new(Account::new(DEFAULT_USER, User::open(), 0, 0));
        Self {
            accounts: [(DEFAULT_USER.to_vec(), default)].into(),
            revision: 0,
            deletions: 0,
            all_channels_by_default: false,
            fingerprints: VecDeque::new(),
            source: None,
        }
    }
}

impl Users {
    /// Returns the number of changes so far. Zero means that users were never configured.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Looks up a user.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&User> {
        self.account(name).map(|account| &account.user)
    }

    pub(crate) fn account(&self, name: &[u8]) -> Option<&Arc<Account>> {
        self.accounts.get(name)
    }

    /// Returns all users, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &User)> {
        self.accounts.iter().map(|(name, account)| (&name[..], &account.user))
    }

    /// Returns the enabled user that has a password, unless several have it.
    #[must_use]
    pub fn owner_of(&self, password: &Hash) -> Option<&[u8]> {
        let owns = |user: &User| user.has_password(password) && user.accepts(Some(password));
        let owners: Vec<_> = self.iter().filter(|(_, user)| owns(user)).collect();
        if let [(name, _)] = owners[..] { Some(name) } else { None }
    }

    /// Returns the value of `acl-pubsub-default`.
    #[must_use]
    pub fn has_all_channels_by_default(&self) -> bool {
        self.all_channels_by_default
    }

    /// Returns whether a change is a seed that has been applied.
    #[must_use]
    pub fn has_applied(&self, change: &Change) -> bool {
        change.is_once && change.fingerprint.is_some_and(|hash| self.fingerprints.contains(&hash))
    }

    /// Returns the position of a seed's last issue among the applied seeds, if it has one. A later
    /// seed has a higher position.
    #[must_use]
    pub fn seed_position(&self, seed: &Hash) -> Option<usize> {
        self.fingerprints.iter().rposition(|it| it.0[..SEED_ID_BYTES] == seed.0[..SEED_ID_BYTES])
    }

    /// Returns an issue of a seed that becomes the latest applied one. Nodes that have the same
    /// users get the same issue, so it is applied once.
    #[must_use]
    pub fn reissue(&self, seed: &Change) -> Change {
        let Some(position) = seed.fingerprint.and_then(|hash| self.seed_position(&hash)) else {
            return seed.clone();
        };
        let mut hash = self.fingerprints[position];
        if position + 1 < self.fingerprints.len()
            && let Some(count) = hash.0.last_chunk_mut::<{ 32 - SEED_ID_BYTES }>()
        {
            *count = u64::from_le_bytes(*count).wrapping_add(1).to_le_bytes();
        }
        Change { fingerprint: Some(hash), ..seed.clone() }
    }

    /// Returns the table after a change, and the reply.
    ///
    /// # Errors
    ///
    /// The reply, if a rule does not apply or a limit is exceeded.
    pub fn with(&self, change: &Change) -> Result<(Self, Reply), Reply> {
        self.with_change(change, Redundant::Drop)
    }

    pub(crate) fn with_change(
        &self,
        change: &Change,
        redundant: Redundant,
    ) -> Result<(Self, Reply), Reply> {
        if self.has_applied(change) {
            return Ok((self.clone(), Reply::Ok));
        }
        let mut next = Self { revision: self.revision + 1, ..self.clone() };
        let mut reply = Reply::Ok;
        match &change.operation {
            Operation::Set(name, rules) => next.set(name, rules, redundant)?,
            Operation::Delete(names) if names.iter().any(|name| name == DEFAULT_USER) => {
                return Err(Reply::error("ERR The 'default' user cannot be removed"));
            }
            Operation::Delete(names) => {
                let names: BTreeSet<_> = names.iter().collect();
                reply = number::reply(next.delete(|account| names.contains(&account.name)));
            }
            Operation::Merge(users) => {
                next.define(users, redundant, |account| account.is_from_file)?
            }
            Operation::Replace(users) => next.define(users, redundant, |_| true)?,
            Operation::AllChannelsByDefault(all) => next.all_channels_by_default = *all,
            Operation::Nothing => {}
            Operation::Copy { base, table } => return Ok((self.with_copy(base, table)?, reply)),
        }
        if let Some(before) = self.get(DEFAULT_USER).filter(|_| change.keeps_default_passwords) {
            next.set(DEFAULT_USER, &before.password_rules(), redundant)?;
        }
        if let Some(hash) = change.fingerprint.filter(|hash| !self.fingerprints.contains(hash)) {
            next.fingerprints.push_back(hash);
            next.fingerprints.drain(..next.fingerprints.len().saturating_sub(FINGERPRINTS_MAX));
        }
        let bytes: usize = next.accounts.values().map(|account| account.bytes).sum();
        if next.accounts.len() > USERS_MAX || bytes > BYTES_MAX {
            let limits = format!("{USERS_MAX} users and {BYTES_MAX} bytes of rules");
            return Err(Reply::error(format!("ERR the ACL is limited to {limits}")));
        }
        Ok((next, reply))
    }

    fn set(&mut self, name: &[u8], rules: &Rules, redundant: Redundant) -> Result<(), Reply> {
        let known = self.account(name);
        let is_from_file = known.is_some_and(|known| known.is_from_file);
        self.put(name, known.map(|known| known.user.clone()), rules, is_from_file, redundant)
    }

    /// Defines users anew, and deletes the others that `is_outdated` selects.
    fn define(
        &mut self,
        users: &Definitions,
        redundant: Redundant,
        is_outdated: fn(&Account) -> bool,
    ) -> Result<(), Reply> {
        let kept: BTreeSet<_> = users.iter().map(|(name, _)| &name[..]).collect();
        self.delete(|account| {
            is_outdated(account) && account.name != DEFAULT_USER && !kept.contains(&*account.name)
        });
        users.iter().try_for_each(|(name, rules)| self.put(name, None, rules, true, redundant))
    }

    fn put(
        &mut self,
        name: &[u8],
        user: Option<User>,
        rules: &Rules,
        is_from_file: bool,
        redundant: Redundant,
    ) -> Result<(), Reply> {
        check_name(name)?;
        let all_channels = self.all_channels_by_default;
        let user = user.unwrap_or_else(|| User::new(all_channels));
        let user =
            user.with_rules(rules, all_channels, redundant).map_err(|error| error.reply())?;
        let incarnation = self.account(name).map_or(self.deletions, |known| known.incarnation);
        let account = Account::new(name, user, incarnation, self.revision);
        self.accounts.insert(name.to_vec(), Arc::new(Account { is_from_file, ..account }));
        Ok(())
    }

    fn delete(&mut self, is_selected: impl Fn(&Account) -> bool) -> usize {
        let deleted = self.accounts.extract_if(.., |_, account| is_selected(account)).count();
        self.deletions += deleted as u64;
        deleted
    }

    /// Returns the snapshot section, which is empty if users were never configured.
    pub(crate) fn encode(&self, is_snapshot: bool) -> Vec<u8> {
        let source = self.source.filter(|_| is_snapshot);
        if self.revision == 0 && source.is_none() { Vec::new() } else { self.to_wire(source) }
    }

    /// Encodes the table. `source` is the version of shard 0's table that it is a copy of, if any.
    #[must_use]
    pub fn to_wire(&self, source: Option<Version>) -> Vec<u8> {
        let mut output = pack(&[
            &self.revision.to_le_bytes()[..],
            &self.deletions.to_le_bytes(),
            &[self.all_channels_by_default.into()],
            &Vec::from_iter(self.fingerprints.iter().flat_map(|hash| hash.0)),
        ]);
        for account in self.accounts.values() {
            output.extend(pack(&[
                &account.name[..],
                &account.incarnation.to_le_bytes(),
                &account.revision.to_le_bytes(),
                &[account.is_from_file.into()],
                &pack(&account.user.rules().words()),
            ]));
        }
        output.extend(pack(source.map(Version::encode).as_slice()));
        output
    }

    /// Decodes the output of [`Users::to_wire`]. Returns `None` for malformed input.
    #[must_use]
    pub fn decode(input: &[u8]) -> Option<Self> {
        let fields = unpack(input)?;
        let ([revision, deletions, all_channels, fingerprints], rest) =
            fields.split_first_chunk()?;
        let ((records, last), (hashes, [])) = (rest.as_chunks(), fingerprints.as_chunks()) else {
            return None;
        };
        let source = match last {
            [] => None,
            [source] => Some(Version::decode(source)?),
            _ => return None,
        };
        let mut accounts = BTreeMap::new();
        for [name, incarnation, revision, is_from_file, rules] in records {
            let user = User::default().with(&unpack_rules(rules)?, false).ok()?;
            let account = Account::new(name, user, counter(incarnation)?, counter(revision)?);
            let is_from_file = *is_from_file == [1];
            accounts.insert(name.to_vec(), Arc::new(Account { is_from_file, ..account }));
        }
        accounts.contains_key(DEFAULT_USER).then_some(Self {
            accounts,
            revision: counter(revision)?,
            deletions: counter(deletions)?,
            all_channels_by_default: *all_channels == [1],
            fingerprints: hashes.iter().copied().map(Hash).collect(),
            source,
        })
    }
}

/// Copies between shards.
impl Users {
    /// Returns the version of the last table that was copied into this one.
    #[must_use]
    pub fn source(&self) -> Option<Version> {
        self.source
    }

    /// Returns whether the table was ever changed or copied.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        self.revision > 0 || self.source.is_some()
    }

    /// Returns whether a client needs no password.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.get(DEFAULT_USER).is_some_and(|user| user.accepts(None))
    }

    /// Returns the change that replaces this table by one from [`Users::to_wire`]. It is a
    /// compare-and-swap, so that a delayed copy cannot overwrite a later one.
    #[must_use]
    pub fn replacement(&self, table: Vec<u8>) -> Change {
        Operation::Copy { base: self.base(), table }.into()
    }

    fn base(&self) -> Vec<u8> {
        let source = self.source.map(Version::encode).unwrap_or_default();
        [&self.revision.to_le_bytes()[..], &source].concat()
    }

    /// Applies a copy of shard 0's table. Revisions stay local, and rise even if shard 0 was
    /// restored from an older backup, so that every caller whose user has changed is checked again.
    fn with_copy(&self, base: &[u8], table: &[u8]) -> Result<Self, Reply> {
        if base != self.base() {
            return Err(Reply::error("TRYAGAIN the users have changed since the copy was made"));
        }
        Ok(self.replaced_by(Self::decode(table).ok_or(SYNTAX)?))
    }

    /// Takes the users of another deployment. This one's flags still count as applied.
    pub(crate) fn with_accounts_of(&self, other: &Self) -> Self {
        let (fingerprints, source) = (self.fingerprints.clone(), self.source);
        self.replaced_by(Self { fingerprints, source, ..other.clone() })
    }

    fn replaced_by(&self, table: Self) -> Self {
        let mut next = Self { revision: self.revision, ..table };
        for (name, account) in &mut next.accounts {
            let (known, account) = (self.account(name), Arc::make_mut(account));
            account.revision = known.map_or(0, |known| known.revision);
            if known.is_none_or(|known| **known != *account) {
                account.revision = self.revision + 1;
            }
        }
        let unchanged = Self { source: next.source, ..self.clone() };
        next.revision += u64::from(next != unchanged);
        next
    }
}

/// Refuses a user name that could not be listed in an ACL file.
///
/// # Errors
///
/// The reply to ACL SETUSER.
pub fn check_name(name: &[u8]) -> Result<(), Reply> {
    if has_separator(name) {
        return Err(Reply::error("ERR Usernames can't contain spaces or null characters"));
    }
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Err(Reply::error(format!("ERR Usernames must have 1 to {NAME_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// Reads a counter that is small enough never to overflow.
pub(crate) fn counter(field: &[u8]) -> Option<u64> {
    field.try_into().ok().map(u64::from_le_bytes).filter(|value| *value < u64::MAX / 2)
}
