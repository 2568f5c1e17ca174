//! The command table: all specs, indexed by name and by log ID.

use std::sync::LazyLock;

use super::internal::{
    admin, cache, documents, http, import, limits, listing, locks, part, serve, sizes, slots, txn,
    users, watch,
};
use super::{
    bitmaps, dump, expire, generic, geo, hashes, hyperloglog, json, lists, pubsub, scripting,
    search, server, session, sets, sort, streams, strings, zsets,
};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;

/// The specs of all families. A new family is added here.
const SPECS: &[&[Spec]] = &[
    strings::SPECS,
    generic::SPECS,
    sort::SPECS,
    dump::SPECS,
    expire::SPECS,
    server::SPECS,
    session::SPECS,
    http::SPECS,
    documents::SPECS,
    listing::SPECS,
    txn::SPECS,
    import::SPECS,
    slots::SPECS,
    sizes::SPECS,
    watch::SPECS,
    serve::SPECS,
    locks::SPECS,
    part::SPECS,
    hashes::SPECS,
    hashes::expiry::SPECS,
    lists::SPECS,
    sets::SPECS,
    zsets::SPECS,
    streams::SPECS,
    bitmaps::SPECS,
    hyperloglog::SPECS,
    geo::SPECS,
    json::SPECS,
    admin::SPECS,
    cache::SPECS,
    limits::SPECS,
    users::SPECS,
    pubsub::SPECS,
    scripting::SPECS,
    search::SPECS,
];

/// The size of the name index: a power of two, several times the number of commands.
const SLOTS: usize = 1024;

static TABLE: LazyLock<CommandTable> = LazyLock::new(CommandTable::new);

struct CommandTable {
    /// Commands that clients may call, ordered by name.
    public: &'static [Spec],
    /// Commands that only frontends call.
    internal: &'static [Spec],
    /// A hash table of the commands by name, with open addressing.
    by_name: [Option<&'static Spec>; SLOTS],
    by_id: Vec<Option<&'static Spec>>,
}

impl CommandTable {
    fn new() -> Self {
        let specs = SPECS.iter().flat_map(|specs| specs.iter().copied());
        let (internal, mut public): (Vec<_>, Vec<_>) =
            specs.partition(|spec| spec.flags.contains(Flags::INTERNAL));
        public.sort_by_key(|spec| spec.name);
        let (public, internal) = (&*public.leak(), &*internal.leak());

        let mut by_name = [None; SLOTS];
        for spec in public {
            let mut slot = name_slot(spec.name.as_bytes());
            while by_name[slot].is_some() {
                slot = (slot + 1) % SLOTS;
            }
            by_name[slot] = Some(spec);
        }

        let mut by_id = Vec::new();
        for spec in public.iter().chain(internal).filter(|spec| !spec.is_session()) {
            let id = usize::from(spec.id);
            by_id.resize(by_id.len().max(id + 1), None);
            assert!(id != 0, "command {} needs a non-zero ID", spec.name);
            assert!(by_id[id].is_none(), "command {} reuses ID {id}", spec.name);
            by_id[id] = Some(spec);
        }
        Self { public, internal, by_name, by_id }
    }
}

/// Looks up a command by name, ignoring case. It does not find internal commands.
#[must_use]
pub fn lookup(name: &[u8]) -> Option<&'static Spec> {
    let (table, mut slot) = (&*TABLE, name_slot(name));
    loop {
        let spec = table.by_name[slot]?;
        let mut pairs = spec.name.as_bytes().iter().zip(name);
        if spec.name.len() == name.len() && pairs.all(|(own, it)| *own == it.to_ascii_lowercase()) {
            return Some(spec);
        }
        slot = (slot + 1) % SLOTS;
    }
}

/// Looks up a command by its ID in the log.
#[must_use]
#[inline]
pub fn by_id(id: u16) -> Option<&'static Spec> {
    *TABLE.by_id.get(usize::from(id))?
}

/// Returns all specs except the internal ones, ordered by name.
#[must_use]
pub fn all() -> &'static [Spec] {
    TABLE.public
}

/// Looks up an internal command by its exact name.
#[must_use]
pub fn internal(name: &str) -> Option<&'static Spec> {
    TABLE.internal.iter().find(|spec| spec.name == name)
}

/// Hashes a name to a slot, ignoring case.
fn name_slot(name: &[u8]) -> usize {
    let mut hash = name.len() as u32;
    for byte in name.iter().take(32) {
        hash = (hash ^ u32::from(byte | 0x20)).wrapping_mul(0x0100_0193);
    }
    (hash ^ (hash >> 15)) as usize % SLOTS
}

impl Spec {
    /// Returns the equivalent read for a call that writes nothing, and otherwise `self`. GETEX
    /// without options is GET, and SORT without STORE is SORT_RO.
    #[must_use]
    pub fn in_effect(&'static self, args: &[&[u8]]) -> &'static Self {
        let read = self.reads_as.filter(|(_, is_read)| is_read(args));
        read.and_then(|(id, _)| by_id(id)).unwrap_or(self)
    }

    /// Returns the spec that runs a call from a script. There, SORT always orders a set.
    #[must_use]
    pub fn in_script(&'static self, args: &[&[u8]]) -> &'static Self {
        self.in_effect(args).script_variant.unwrap_or(self)
    }
}
