//! Hash slot checks for scripts: all keys that a script uses must be in one slot.
//!
//! Redis lets a script without a shebang line use any key of the node, so its success would depend
//! on the number of shards. raftkv allows that only on a shard, for a script with no declared keys.

use raftkv_frontends::script_syntax::ScriptFlags;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::slots::{KeySlots, Shard};

const OTHER_SLOT: &str = "ERR Script attempted to access keys that do not hash to the same slot";

/// The slots that one running script may use.
pub(crate) struct ScriptSlots {
    shard: Option<Shard>,
    /// The slot of the declared keys, or else of the first key used.
    used: KeySlots,
    may_cross: bool,
    has_shebang: bool,
}

impl ScriptSlots {
    /// Admits a script. The frontend has checked that its declared keys share a slot.
    pub(crate) fn admit(
        shard: Option<Shard>,
        flags: Option<ScriptFlags>,
        keys: &[&[u8]],
    ) -> Result<Self, Reply> {
        let may_cross = match flags {
            Some(flags) if flags.has("no-cluster") => {
                let text = "ERR Can not run script on cluster, 'no-cluster' flag is set.";
                return Err(Reply::error(text));
            }
            Some(flags) => flags.has("allow-cross-slot-keys"),
            None => keys.is_empty() && shard.is_some(),
        };
        Ok(Self {
            shard,
            used: KeySlots::of(keys.first().copied()),
            may_cross,
            has_shebang: flags.is_some(),
        })
    }

    /// Returns whether an error of [`ScriptSlots::check`] is one that Redis Cluster would not give.
    pub(crate) fn is_stricter_than_redis(&self, command: &Spec, error: &Reply) -> bool {
        !self.has_shebang && *error == Reply::error(OTHER_SLOT) || command.group == "search"
    }

    pub(crate) fn check(&mut self, command: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let slots = command.slots(args);
        let used = self.used.union(slots);
        Err(match slots {
            KeySlots::Several => Reply::error(format!(
                "ERR Command '{}' in script attempted to access keys that don't hash to the same \
                 slot",
                command.name
            )),
            KeySlots::One(slot) if self.shard.is_some_and(|own| own.owner(slot) != own) => {
                Reply::error("ERR Script attempted to access a non local key in a cluster node")
            }
            _ if used == KeySlots::Several && !self.may_cross => Reply::error(OTHER_SLOT),
            _ => {
                self.used = used;
                return command.check_in_cluster(args);
            }
        })
    }
}
