//! Changes to the users, and their encoding as the arguments of a log entry.
//!
//! ```text
//! arguments = fingerprint | flags | operation | operand*     fingerprint is empty or 32 bytes
//! flags     = u8: 1 to apply only once, 2 to keep the passwords of `default`
//! set       = name | rules                                   rules = (length varint | word)*
//! delete    = name*
//! merge, replace = (name | rules)*
//! copy      = base | table                                   see `table`
//! all-channels, reset-channels, nothing: no operands
//! ```

use super::password::Hash;
use super::rule::Rules;
use super::table::DEFAULT_USER;
use super::user::User;
use crate::keyspace::primitives::varint;

const COPY: &str = "copy";

/// The name and the complete rules of each user in an ACL file.
pub type Definitions = Vec<(Vec<u8>, Rules)>;

/// The operation of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// ACL SETUSER.
    Set(Vec<u8>, Rules),
    /// ACL DELUSER.
    Delete(Vec<Vec<u8>>),
    /// Defines these users anew, and deletes the others that came from a file.
    Merge(Definitions),
    /// Defines these users anew, and deletes all others except `default`.
    Replace(Definitions),
    /// Sets whether new selectors permit all channels (`acl-pubsub-default`).
    AllChannelsByDefault(bool),
    /// Changes no user.
    Nothing,
    /// Replaces the table by another shard's. `Users::replacement` creates it.
    Copy { base: Vec<u8>, table: Vec<u8> },
}

/// An atomic change to the users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub(crate) operation: Operation,
    /// Identifies the start-up configuration that counts as applied afterwards.
    pub(crate) fingerprint: Option<Hash>,
    /// Whether it has no effect if that configuration was applied before.
    pub(crate) is_once: bool,
    pub(crate) keeps_default_passwords: bool,
}

impl From<Operation> for Change {
    fn from(operation: Operation) -> Self {
        Self { operation, fingerprint: None, is_once: false, keeps_default_passwords: false }
    }
}

impl Change {
    /// Returns a *seed*: a change from a node's start-up configuration. A cluster applies each seed
    /// only once, so that a restart does not undo later changes.
    #[must_use]
    pub fn seed(operation: Operation) -> Self {
        let change = Self::from(operation);
        let fingerprint = Hash::of(&pack(&change.to_args()));
        Self { fingerprint: Some(fingerprint), is_once: true, ..change }
    }

    /// Returns the seed that gives `default` the passwords that it has in an ACL file, if any.
    #[must_use]
    pub fn seed_of_default_passwords(users: &Definitions) -> Option<Self> {
        let (name, rules) = users.iter().find(|(name, _)| name == DEFAULT_USER)?;
        let user = User::default().with(rules, false).ok()?;
        let operation = Operation::Set(name.clone(), user.password_rules());
        (!user.passwords().is_empty()).then(|| Self::seed(operation))
    }

    /// Returns the hash that identifies a seed.
    #[must_use]
    pub fn fingerprint(&self) -> Option<Hash> {
        self.fingerprint
    }

    /// Returns a change that performs `operation`, and makes this seed count as applied.
    #[must_use]
    pub fn superseded_by(&self, operation: Operation) -> Self {
        Self { operation, is_once: false, ..*self }
    }

    /// Sets whether the passwords of `default` stay as they are. The fingerprint does not cover it.
    #[must_use]
    pub fn keeping_default_passwords(self, keeps_default_passwords: bool) -> Self {
        Self { keeps_default_passwords, ..self }
    }

    /// Returns whether these are the arguments of a copy, which needs feature level 7.
    pub(crate) fn is_copy(args: &[&[u8]]) -> bool {
        args.get(2) == Some(&COPY.as_bytes())
    }

    /// Encodes the change for another shard.
    #[must_use]
    pub fn to_wire(&self) -> Vec<u8> {
        pack(&self.to_args())
    }

    /// Decodes the output of [`Change::to_wire`]. Returns `None` for malformed input.
    #[must_use]
    pub fn from_wire(input: &[u8]) -> Option<Self> {
        Self::from_args(&unpack(input)?)
    }

    pub(crate) fn to_args(&self) -> Vec<Vec<u8>> {
        let pair = |name: &[u8], rules: &Rules| [name.to_vec(), pack(&rules.words())];
        let pairs = |users: &Definitions| {
            users.iter().flat_map(|(name, rules)| pair(name, rules)).collect()
        };
        let (name, operands) = match &self.operation {
            Operation::Set(name, rules) => ("set", pair(name, rules).into()),
            Operation::Delete(names) => ("delete", names.clone()),
            Operation::Merge(users) => ("merge", pairs(users)),
            Operation::Replace(users) => ("replace", pairs(users)),
            Operation::AllChannelsByDefault(true) => ("all-channels", Vec::new()),
            Operation::AllChannelsByDefault(false) => ("reset-channels", Vec::new()),
            Operation::Nothing => ("nothing", Vec::new()),
            Operation::Copy { base, table } => (COPY, vec![base.clone(), table.clone()]),
        };
        let fingerprint = self.fingerprint.map(|hash| hash.0.to_vec()).unwrap_or_default();
        let flags = u8::from(self.is_once) | u8::from(self.keeps_default_passwords) << 1;
        [fingerprint, vec![flags], name.into()].into_iter().chain(operands).collect()
    }

    /// Decodes [`Change::to_args`]. Any bytes are safe.
    pub(crate) fn from_args(args: &[&[u8]]) -> Option<Self> {
        let [fingerprint, [flags @ 0..4], name, operands @ ..] = args else { return None };
        let definitions = || {
            let (pairs, []) = operands.as_chunks::<2>() else { return None };
            pairs.iter().map(|[name, rules]| Some((name.to_vec(), unpack_rules(rules)?))).collect()
        };
        let operation = match (*name, operands) {
            (b"set", [name, rules]) => Operation::Set(name.to_vec(), unpack_rules(rules)?),
            (b"delete", names) => Operation::Delete(names.iter().map(|it| it.to_vec()).collect()),
            (b"merge", _) => Operation::Merge(definitions()?),
            (b"replace", _) => Operation::Replace(definitions()?),
            (b"all-channels", []) => Operation::AllChannelsByDefault(true),
            (b"reset-channels", []) => Operation::AllChannelsByDefault(false),
            (b"nothing", []) => Operation::Nothing,
            (b"copy", [base, table]) => {
                Operation::Copy { base: base.to_vec(), table: table.to_vec() }
            }
            _ => return None,
        };
        let fingerprint = (*fingerprint).try_into().ok().map(Hash);
        Some(Self {
            operation,
            fingerprint,
            is_once: flags & 1 != 0,
            keeps_default_passwords: flags & 2 != 0,
        })
    }
}

/// Concatenates byte strings, each after its length.
pub(crate) fn pack(fields: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut output = Vec::new();
    fields.iter().for_each(|field| varint::put_bytes(&mut output, field.as_ref()));
    output
}

/// Reverses [`pack`].
pub(crate) fn unpack(mut input: &[u8]) -> Option<Vec<&[u8]>> {
    let mut fields = Vec::new();
    while !input.is_empty() {
        let (length, rest) = varint::take(input).ok()?;
        let (field, rest) = rest.split_at_checked(length)?;
        fields.push(field);
        input = rest;
    }
    Some(fields)
}

/// Parses packed rules. Every command name is accepted, because releases know different ones.
pub(crate) fn unpack_rules(input: &[u8]) -> Option<Rules> {
    Rules::parse(&unpack(input)?, &|_, _, _| Ok(())).ok()
}
