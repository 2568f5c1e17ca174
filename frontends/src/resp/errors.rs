//! Error replies, and the mapping of store errors to Redis error prefixes.
//!
//! Client libraries decide by the prefix whether and where to retry. Cluster clients retry after
//! `MOVED`, and many after `CLUSTERDOWN`, `TRYAGAIN` and `LOADING`, so these are used only if the
//! command did not run. An unknown outcome gets `TIMEOUT`, which libraries do not recognise and
//! pass to the application. In forward mode, some of these errors
//! close the connection instead; see `rediscovery::hangs_up`.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::NO_AUTH;
use raftkv_storage::keyspace::command::is_overdue_refusal;
use raftkv_storage::keyspace::reply::{SHOWN_BYTES, until_nul};
use raftkv_storage::keyspace::script::is_killed;
use raftkv_storage::outcome::{Error, Unavailable};
use redis_protocol::redis_keyslot;

use crate::cluster::shards::Refusal;
use crate::cluster::{Cluster, Member, Role};
use crate::login::LoginError;

/// The slot of commands that name no key.
pub const NO_KEY_SLOT: u16 = 0;

const NO_LEADER: &str = "CLUSTERDOWN The cluster is down";
const STOPPING: &str = "CLUSTERDOWN The node is shutting down";
const LOADING_USERS: &str = "LOADING raftkv is loading its users";
const UNKNOWN: &str = "TIMEOUT The outcome is unknown: the command may have run, or may still run";

/// The encoded last reply of a connection whose code has panicked.
pub(super) const AFTER_PANIC: &[u8] =
    b"-TIMEOUT The outcome is unknown: the command may have run. \
    A bug in raftkv closes this connection; see the server's log\r\n";

/// The reason why a command has failed on this node, until it is encoded as a reply.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The error of the store, and the slot for a redirect.
    Store(Error, u16),
    /// The error of a command for this node alone, such as SAVE. No other node may run it instead.
    Local(Error),
    /// This node does not serve its shard.
    Shard(Refusal),
    /// Another shard or deployment has the command's slot, and this member serves it.
    Moved(u16, Box<Member>),
    /// This node is loading its users.
    Locked,
    /// An error of the command itself, which says nothing about the cluster.
    Command(Reply),
}

impl Failure {
    /// Returns the error for the rest of the pipeline, if the client may resend this command. A
    /// slot never moves back, so no later command can overtake one that is redirected for it.
    pub(crate) fn refusal(&self) -> Option<Error> {
        match self {
            Self::Store(error, _) | Self::Local(error) => Some(error.clone()),
            Self::Shard(Refusal::Conflict(_)) => Some(Error::NoLeader),
            Self::Shard(Refusal::Waiting(_)) | Self::Locked => {
                Some(Error::Unavailable(Unavailable::Loading))
            }
            Self::Moved(..) | Self::Command(_) => None,
        }
    }

    /// Returns whether its reply is CLUSTERDOWN, unless the client is redirected.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self.refusal(), Some(Error::NoLeader | Error::Unavailable(Unavailable::Stopping)))
    }

    /// Returns the reply, without the redirects that [`ServerState::encode`] knows.
    ///
    /// [`ServerState::encode`]: super::shared::ServerState::encode
    pub(crate) fn into_reply(self, cluster: &Cluster) -> Reply {
        match self {
            Self::Store(error, slot) => reply(&error, cluster, slot),
            Self::Local(error) => reply(&error, cluster, NO_KEY_SLOT),
            Self::Shard(refusal) => not_serving(&refusal),
            Self::Moved(slot, member) => moved(slot, &member),
            Self::Locked => Reply::error(LOADING_USERS),
            Self::Command(reply) => reply,
        }
    }
}

impl From<Reply> for Failure {
    fn from(reply: Reply) -> Self {
        Self::Command(reply)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Store(error, NO_KEY_SLOT)
    }
}

impl From<LoginError> for Failure {
    fn from(error: LoginError) -> Self {
        Self::Command(Reply::error(match error {
            LoginError::Loading => return Self::Locked,
            LoginError::TooManyAttempts => {
                "ERR too many failed authentication attempts; retry later"
            }
            LoginError::WrongPassword => {
                "WRONGPASS invalid username-password pair or user is disabled."
            }
        }))
    }
}

/// Returns a key's hash slot: the CRC16 of the key, or of its hash tag between `{` and `}`.
#[must_use]
pub fn slot(key: &[u8]) -> u16 {
    redis_keyslot(key)
}

/// Returns why this node would not take a batch, as far as it knows without asking.
#[must_use]
pub fn refusal(cluster: &Cluster) -> Option<Error> {
    match (cluster.role, cluster.leader) {
        _ if cluster.loading => Some(Error::Unavailable(Unavailable::Loading)),
        (Role::Leader, _) => None,
        (_, Some(leader)) if leader != cluster.node => Some(Error::NotLeader { leader }),
        _ => Some(Error::NoLeader),
    }
}

/// Returns the reply to a command whose batch met this error; `slot` is the slot of its first key.
#[must_use]
pub fn reply(error: &Error, cluster: &Cluster, slot: u16) -> Reply {
    match error {
        Error::NotLeader { leader } => match cluster.member(*leader).filter(|at| at.resp_port != 0)
        {
            Some(leader) => moved(slot, leader),
            // The leader's address is not known yet.
            None => reply(&Error::NoLeader, cluster, slot),
        },
        Error::NoLeader => Reply::error(NO_LEADER),
        Error::Unavailable(reason) => unavailable(*reason),
        Error::Unknown => Reply::error(UNKNOWN),
    }
}

fn unavailable(reason: Unavailable) -> Reply {
    match reason {
        Unavailable::Loading => Reply::error("LOADING raftkv is loading its log"),
        Unavailable::Stopping => Reply::error(STOPPING),
        Unavailable::Busy => {
            Reply::error("TRYAGAIN Timed out waiting behind earlier requests, nothing was done")
        }
        Unavailable::Overloaded => {
            Reply::error("TRYAGAIN Too many writes are in flight, nothing was done")
        }
        // A retry cannot succeed until disk space is freed. This is Redis' prefix for a persistence
        // failure.
        Unavailable::NoSpace => Reply::error(
            "MISCONF No space left on the disk for the log: writes are refused, nothing was done",
        ),
        Unavailable::TooLarge => Reply::error(
            "ERR the request is too large for one log entry, nothing was done; \
             raise --max-value-bytes on every node",
        ),
    }
}

pub(super) fn moved(slot: u16, to: &Member) -> Reply {
    Reply::error(format!("MOVED {slot} {}:{}", to.resp_host, to.resp_port))
}

const NOT_SERVING: &str = "This node does not serve its shard";

pub(super) fn not_serving(refusal: &Refusal) -> Reply {
    Reply::error(match refusal {
        Refusal::Waiting(reason) => format!("LOADING {NOT_SERVING} yet: {reason}"),
        Refusal::Conflict(reason) => format!("CLUSTERDOWN {NOT_SERVING}: {reason}"),
    })
}

/// Returns whether an error says that this node is stopping, cannot serve, or has lost a request.
pub(super) fn is_outage(text: &[u8]) -> bool {
    [NO_LEADER, STOPPING, UNKNOWN].iter().any(|known| known.as_bytes() == text)
        || text
            .strip_prefix(b"CLUSTERDOWN ")
            .is_some_and(|it| it.starts_with(NOT_SERVING.as_bytes()))
}

/// Returns whether a reply says that this node has not run a command, but that another may.
pub(super) fn is_temporary(sent: &Reply) -> bool {
    let reasons = [Unavailable::Loading, Unavailable::Busy, Unavailable::Overloaded];
    reasons.into_iter().any(|reason| unavailable(reason) == *sent)
        || Reply::error(LOADING_USERS) == *sent
}

/// Returns whether an error is one from which the node concludes that a request has not run, or
/// must be repeated. The reply of a script must never be one of them.
#[must_use]
pub fn is_reserved(reply: &Reply) -> bool {
    let Reply::Error(text) = reply else { return false };
    is_outage(text)
        || is_temporary(reply)
        || is_overdue_refusal(reply)
        || is_killed(reply)
        || *reply == NO_AUTH
        || text.starts_with(b"EXECABORT Transaction discarded")
}

pub(super) fn unknown_shard(index: u16) -> Reply {
    Reply::error(format!("LOADING This node does not know the nodes of shard {index} yet"))
}

/// Returns the error for a command that is not in the table, as Redis 7 words and cuts it.
#[must_use]
pub fn unknown_command(name: &[u8], arguments: &[&[u8]]) -> Reply {
    let mut shown = Vec::new();
    for argument in arguments {
        if shown.len() >= SHOWN_BYTES {
            break;
        }
        let remaining = SHOWN_BYTES - shown.len();
        shown.push(b'\'');
        shown.extend_from_slice(cut(argument, remaining));
        shown.extend_from_slice(b"' ");
    }
    let name = cut(name, SHOWN_BYTES);
    let middle: &[u8] = b"', with args beginning with: ";
    Reply::Error([b"ERR unknown command '", name, middle, &shown].concat().into())
}

fn cut(text: &[u8], most: usize) -> &[u8] {
    until_nul(&text[..text.len().min(most)])
}

/// Returns the error for a wrong number of arguments; of a subcommand, the name is
/// `container|name`.
#[must_use]
pub fn wrong_arity(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

/// Returns the error for options that make no sense.
#[must_use]
pub fn syntax() -> Reply {
    Reply::error("ERR syntax error")
}

/// Returns the error for an argument that is not an integer.
#[must_use]
pub fn not_an_integer() -> Reply {
    Reply::error("ERR value is not an integer or out of range")
}
