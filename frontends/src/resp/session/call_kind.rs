//! The kinds of calls that the dispatcher and a transaction tell apart.

use raftkv_storage::keyspace::command::Spec;
use raftkv_support::parameters::ConfigEffect;

use crate::resp::shared::parameters::cluster_limit;
use crate::services::subscriptions::Topic;

/// The most arguments of a blocking or connection command, including its name. Unlike those of data
/// commands, they are processed on the event loop in one step.
pub(crate) const CONTROL_ARGS_MAX: usize = 65_536;

/// How the dispatcher treats a call. All kinds except `Data` are session calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Data,
    Exec,
    Watch,
    Select,
    Ping,
    Time,
    MultiOrDiscard,
    QuitOrReset,
    /// It neither uses nor changes any state, like PING.
    Stateless,
    /// It changes only how later commands of the connection run.
    Setting,
    /// The kind of subscription, and whether the command starts it.
    Subscription(Topic, bool),
    /// WAIT or WAITAOF, which report on the connection's earlier writes.
    Wait,
    /// It reads keys or changes replicated state, so it has the same effect after a redirect.
    UsesStore {
        describes_keys: bool,
    },
    /// Any other command. `describes_keys` means that the reply may show the effect of a write.
    Other {
        describes_keys: bool,
    },
}

impl CallKind {
    #[inline(never)]
    pub(crate) fn of_session_call(resolved: &Spec, args: &[&[u8]]) -> Self {
        // A limit can be set even if the store has refused earlier writes.
        let is_replicated = |name: &&[u8]| {
            ConfigEffect::of(name) == Some(ConfigEffect::Replicated)
                && cluster_limit(name).is_none()
        };
        let mut parameters = args.iter().take(CONTROL_ARGS_MAX).skip(1).step_by(2);
        let describes_keys = resolved.name == "info" || resolved.name.starts_with("cluster|");
        match resolved.name {
            "exec" => Self::Exec,
            "watch" => Self::Watch,
            "select" => Self::Select,
            "ping" => Self::Ping,
            "time" => Self::Time,
            "multi" | "discard" => Self::MultiOrDiscard,
            "quit" | "reset" => Self::QuitOrReset,
            "echo" | "asking" | "command" => Self::Stateless,
            name if name.starts_with("command|") || name.ends_with("|help") => Self::Stateless,
            "unwatch" | "client|caching" | "client|reply" => Self::Setting,
            "subscribe" => Self::Subscription(Topic::Channel, true),
            "psubscribe" => Self::Subscription(Topic::Pattern, true),
            "ssubscribe" => Self::Subscription(Topic::Shard, true),
            "unsubscribe" => Self::Subscription(Topic::Channel, false),
            "punsubscribe" => Self::Subscription(Topic::Pattern, false),
            "sunsubscribe" => Self::Subscription(Topic::Shard, false),
            "acl|setuser" | "acl|deluser" | "acl|load" => Self::UsesStore { describes_keys },
            "wait" | "waitaof" => Self::Wait,
            "cluster|countkeysinslot" | "cluster|getkeysinslot" | "cluster|slot-stats" => {
                Self::UsesStore { describes_keys }
            }
            "config|set" if parameters.any(is_replicated) => Self::UsesStore { describes_keys },
            _ => Self::Other { describes_keys },
        }
    }

    /// Returns whether a session command may run before the pending batch, because it neither
    /// depends on earlier commands nor changes how their replies are sent.
    pub(crate) fn is_independent(self) -> bool {
        matches!(
            self,
            Self::Ping | Self::Stateless | Self::Select | Self::Setting | Self::MultiOrDiscard
        )
    }

    /// Returns whether the reply of a session command may show the effect of a write.
    pub(crate) fn shows_data(self) -> bool {
        matches!(self, Self::Wait | Self::UsesStore { .. } | Self::Other { describes_keys: true })
    }

    /// Returns whether a call must not be checked before an earlier blocking command has ended: a
    /// session command that reveals or changes anything beyond its connection.
    pub(crate) fn follows_waits(self) -> bool {
        !self.is_independent()
            && !matches!(self, Self::Data | Self::Time | Self::Exec | Self::Watch)
    }
}
