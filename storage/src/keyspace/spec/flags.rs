//! Command flags and ACL categories.

use bitflags::Flag;

/// Facts about a command that do not depend on its arguments; the names are Redis' (`COMMAND
/// INFO`).
///
/// Three kinds share the bits: flags, ACL categories that do not follow from a flag, and facts of
/// our own that no client is shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u32);

// The `bitflags!` macro would change the public signature of `contains`.
impl bitflags::Flags for Flags {
    type Bits = u32;

    /// Only the flags that clients see have names. They are in Redis' order.
    const FLAGS: &'static [Flag<Self>] = &[
        Flag::new("write", Self::WRITE),
        Flag::new("readonly", Self::READONLY),
        Flag::new("denyoom", Self::DENYOOM),
        Flag::new("admin", Self::ADMIN),
        Flag::new("pubsub", Self::PUBSUB),
        Flag::new("noscript", Self::NOSCRIPT),
        Flag::new("blocking", Self::BLOCKING),
        Flag::new("loading", Self::LOADING),
        Flag::new("stale", Self::STALE),
        Flag::new("skip_monitor", Self::SKIP_MONITOR),
        Flag::new("skip_slowlog", Self::SKIP_SLOWLOG),
        Flag::new("fast", Self::FAST),
        Flag::new("no_auth", Self::NO_AUTH),
        Flag::new("allow_busy", Self::ALLOW_BUSY),
        Flag::new("movablekeys", Self::MOVABLEKEYS),
        Flag::new("", Self(u32::MAX)),
    ];

    fn bits(&self) -> u32 {
        self.0
    }

    fn from_bits_retain(bits: u32) -> Self {
        Self(bits)
    }
}

impl Flags {
    /// No flag.
    pub const NONE: Self = Self(0);

    /// Changes the keyspace.
    pub const WRITE: Self = Self(1 << 0);
    /// Reads the keyspace and changes nothing.
    pub const READONLY: Self = Self(1 << 1);
    /// May need more memory.
    pub const DENYOOM: Self = Self(1 << 2);
    /// For administrators.
    pub const ADMIN: Self = Self(1 << 3);
    /// Publishes or subscribes.
    pub const PUBSUB: Self = Self(1 << 4);
    /// Not from a script.
    pub const NOSCRIPT: Self = Self(1 << 5);
    /// May wait.
    pub const BLOCKING: Self = Self(1 << 6);
    /// Works while the node loads.
    pub const LOADING: Self = Self(1 << 7);
    /// Works on a replica that lost its master.
    pub const STALE: Self = Self(1 << 8);
    /// Not shown to monitors.
    pub const SKIP_MONITOR: Self = Self(1 << 9);
    /// Not in the log of slow commands.
    pub const SKIP_SLOWLOG: Self = Self(1 << 10);
    /// Takes constant or logarithmic time.
    pub const FAST: Self = Self(1 << 11);
    /// Needs no authentication.
    pub const NO_AUTH: Self = Self(1 << 12);
    /// Works while a script is busy.
    pub const ALLOW_BUSY: Self = Self(1 << 13);
    /// The keys cannot be found by first, last and step alone.
    pub const MOVABLEKEYS: Self = Self(1 << 14);

    /// ACL category `@admin`, for commands without `ADMIN`.
    pub const CAT_ADMIN: Self = Self(1 << 15);
    /// ACL category `@keyspace`.
    pub const CAT_KEYSPACE: Self = Self(1 << 16);
    /// ACL category `@string`.
    pub const CAT_STRING: Self = Self(1 << 17);
    /// ACL category `@dangerous`, for commands without `ADMIN`.
    pub const CAT_DANGEROUS: Self = Self(1 << 18);
    /// ACL category `@connection`.
    pub const CAT_CONNECTION: Self = Self(1 << 19);
    /// ACL category `@scripting`.
    pub const CAT_SCRIPTING: Self = Self(1 << 20);
    /// ACL category `@set`.
    pub const CAT_SET: Self = Self(1 << 21);
    /// ACL category `@sortedset`.
    pub const CAT_SORTEDSET: Self = Self(1 << 22);
    /// ACL category `@list`.
    pub const CAT_LIST: Self = Self(1 << 23);
    /// ACL category `@hash`.
    pub const CAT_HASH: Self = Self(1 << 24);
    /// ACL category `@bitmap`.
    pub const CAT_BITMAP: Self = Self(1 << 25);
    /// ACL category `@hyperloglog`.
    pub const CAT_HYPERLOGLOG: Self = Self(1 << 26);
    /// ACL category `@geo`.
    pub const CAT_GEO: Self = Self(1 << 27);
    /// ACL category `@stream`.
    pub const CAT_STREAM: Self = Self(1 << 28);
    /// ACL category `@transaction`.
    pub const CAT_TRANSACTION: Self = Self(1 << 29);

    /// Called by a frontend, never by its name.
    pub const INTERNAL: Self = Self(1 << 30);
    /// May take long; see [`Spec::is_heavy`](super::command::Spec::is_heavy).
    pub const HEAVY: Self = Self(1 << 31);

    /// The ACL categories that are one flag each, in Redis' order; those that follow from flags in
    /// another way stand behind the first [`Self::BEFORE_SPEED`].
    const CATEGORIES: [(Self, &'static str); 16] = [
        (Self::CAT_KEYSPACE, "@keyspace"),
        (Self::READONLY, "@read"),
        (Self::WRITE, "@write"),
        (Self::CAT_SET, "@set"),
        (Self::CAT_SORTEDSET, "@sortedset"),
        (Self::CAT_LIST, "@list"),
        (Self::CAT_HASH, "@hash"),
        (Self::CAT_STRING, "@string"),
        (Self::CAT_BITMAP, "@bitmap"),
        (Self::CAT_HYPERLOGLOG, "@hyperloglog"),
        (Self::CAT_GEO, "@geo"),
        (Self::CAT_STREAM, "@stream"),
        (Self::PUBSUB, "@pubsub"),
        (Self::CAT_CONNECTION, "@connection"),
        (Self::CAT_TRANSACTION, "@transaction"),
        (Self::CAT_SCRIPTING, "@scripting"),
    ];
    const BEFORE_SPEED: usize = 13;

    /// Returns both sets of flags together.
    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether all flags of `other` are set.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the flags' names as `COMMAND INFO` shows them.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        bitflags::Flags::iter_names(&self).map(|(name, _)| name)
    }

    /// Returns the ACL categories, with their `@`, in Redis' order. Some follow from flags.
    pub fn categories(self) -> impl Iterator<Item = &'static str> {
        // Read-only scripts are not in `@read`.
        let hidden = if self.contains(Self::CAT_SCRIPTING) { Self::READONLY } else { Self::NONE };
        let names = |categories: &'static [(Self, &'static str)]| {
            let is_in = move |(flag, _): &&(Self, &str)| self.contains(*flag) && *flag != hidden;
            categories.iter().filter(is_in).map(|(_, name)| *name)
        };
        let has = |flag| self.contains(flag);
        let derived = [
            (has(Self::ADMIN) || has(Self::CAT_ADMIN), "@admin"),
            (has(Self::FAST), "@fast"),
            (!has(Self::FAST), "@slow"),
            (has(Self::BLOCKING), "@blocking"),
            (has(Self::ADMIN) || has(Self::CAT_DANGEROUS), "@dangerous"),
        ];
        names(&Self::CATEGORIES[..Self::BEFORE_SPEED])
            .chain(derived.into_iter().filter_map(|(is_in, name)| is_in.then_some(name)))
            .chain(names(&Self::CATEGORIES[Self::BEFORE_SPEED..]))
    }
}
