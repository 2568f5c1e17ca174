//! Command flags and ACL categories.

/// Facts about a command that do not depend on its arguments; the names are Redis' (`COMMAND
/// INFO`).
///
/// Three kinds share the bits: flags, ACL categories that do not follow from a flag, and facts of
/// our own that no client is shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u32);

bitflags::bitflags! {
    impl Flags: u32 {
        /// Changes the keyspace.
        const WRITE = 1 << 0;
        /// Reads the keyspace and changes nothing.
        const READONLY = 1 << 1;
        /// May need more memory.
        const DENYOOM = 1 << 2;
        /// For administrators.
        const ADMIN = 1 << 3;
        /// Publishes or subscribes.
        const PUBSUB = 1 << 4;
        /// Not from a script.
        const NOSCRIPT = 1 << 5;
        /// May wait.
        const BLOCKING = 1 << 6;
        /// Works while the node loads.
        const LOADING = 1 << 7;
        /// Works on a replica that lost its master.
        const STALE = 1 << 8;
        /// Not shown to monitors.
        const SKIP_MONITOR = 1 << 9;
        /// Not in the log of slow commands.
        const SKIP_SLOWLOG = 1 << 10;
        /// Takes constant or logarithmic time.
        const FAST = 1 << 11;
        /// Needs no authentication.
        const NO_AUTH = 1 << 12;
        /// Works while a script is busy.
        const ALLOW_BUSY = 1 << 13;
        /// The keys cannot be found by first, last and step alone.
        const MOVABLEKEYS = 1 << 14;

        /// ACL category `@admin`, for commands without `ADMIN`.
        const CAT_ADMIN = 1 << 15;
        /// ACL category `@keyspace`.
        const CAT_KEYSPACE = 1 << 16;
        /// ACL category `@string`.
        const CAT_STRING = 1 << 17;
        /// ACL category `@dangerous`, for commands without `ADMIN`.
        const CAT_DANGEROUS = 1 << 18;
        /// ACL category `@connection`.
        const CAT_CONNECTION = 1 << 19;
        /// ACL category `@scripting`.
        const CAT_SCRIPTING = 1 << 20;
        /// ACL category `@set`.
        const CAT_SET = 1 << 21;
        /// ACL category `@sortedset`.
        const CAT_SORTEDSET = 1 << 22;
        /// ACL category `@list`.
        const CAT_LIST = 1 << 23;
        /// ACL category `@hash`.
        const CAT_HASH = 1 << 24;
        /// ACL category `@bitmap`.
        const CAT_BITMAP = 1 << 25;
        /// ACL category `@hyperloglog`.
        const CAT_HYPERLOGLOG = 1 << 26;
        /// ACL category `@geo`.
        const CAT_GEO = 1 << 27;
        /// ACL category `@stream`.
        const CAT_STREAM = 1 << 28;
        /// ACL category `@transaction`.
        const CAT_TRANSACTION = 1 << 29;

        /// Called by a frontend, never by its name.
        const INTERNAL = 1 << 30;
        /// May take long; see [`Spec::is_heavy`](super::command::Spec::is_heavy).
        const HEAVY = 1 << 31;
    }
}

impl Flags {
    /// No flag.
    pub const NONE: Self = Self::empty();

    /// The flags that clients are shown, in Redis' order.
    const NAMES: [(Self, &'static str); 15] = [
        (Self::WRITE, "write"),
        (Self::READONLY, "readonly"),
        (Self::DENYOOM, "denyoom"),
        (Self::ADMIN, "admin"),
        (Self::PUBSUB, "pubsub"),
        (Self::NOSCRIPT, "noscript"),
        (Self::BLOCKING, "blocking"),
        (Self::LOADING, "loading"),
        (Self::STALE, "stale"),
        (Self::SKIP_MONITOR, "skip_monitor"),
        (Self::SKIP_SLOWLOG, "skip_slowlog"),
        (Self::FAST, "fast"),
        (Self::NO_AUTH, "no_auth"),
        (Self::ALLOW_BUSY, "allow_busy"),
        (Self::MOVABLEKEYS, "movablekeys"),
    ];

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
        self.union(other)
    }

    /// Returns the flags' names as `COMMAND INFO` shows them.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.iter().filter(move |(flag, _)| self.contains(*flag)).map(|(_, name)| *name)
    }

    /// Returns the ACL categories, with their `@`, in Redis' order. Some follow from flags.
    pub fn categories(self) -> impl Iterator<Item = &'static str> {
        let names = |categories: &'static [(Self, &'static str)]| {
            let is_in = move |(flag, _): &&(Self, &str)| self.contains(*flag);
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
