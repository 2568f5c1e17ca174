//! Result type of session commands, which can also suppress a reply or close the connection.

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use tokio::sync::mpsc;

use crate::resp::errors::Failure;
use crate::resp::shared::ServerState;

/// The result of a session command.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// A reply, unless CLIENT REPLY suppresses it.
    Reply(Reply),
    /// An error, which may also stop the pipeline.
    Failed(Failure),
    /// As `Reply`, but it may be large: it is encoded in steps, and holds working memory. The
    /// command must not be independent (`CallKind::is_independent`).
    Large(Reply),
    /// A reply that is sent regardless of CLIENT REPLY.
    Always(Reply),
    /// No reply at all.
    NoReply,
    /// A reply, after which the connection closes.
    Close(Reply),
    /// No reply, and the connection closes.
    Disconnect,
    /// The chunks of an [export](crate::backend::Admin::export): between two marks, or without a
    /// mark after its length. Then the connection closes.
    File { chunks: mpsc::Receiver<Bytes>, mark: Option<Bytes> },
}

impl From<Reply> for Outcome {
    fn from(reply: Reply) -> Self {
        Self::Reply(reply)
    }
}

impl<E: Into<Failure>> From<Result<Reply, E>> for Outcome {
    fn from(result: Result<Reply, E>) -> Self {
        result.map_or_else(|failure| Self::Failed(failure.into()), Self::Reply)
    }
}

impl Outcome {
    /// Returns the reply where one is required, as in EXEC's array. Redis omits a missing element,
    /// which breaks the framing.
    pub(crate) fn into_element(self, shared: &ServerState) -> Reply {
        match self {
            Self::Reply(reply) | Self::Large(reply) | Self::Always(reply) | Self::Close(reply) => {
                reply
            }
            Self::Failed(failure) => shared.encode(failure),
            Self::NoReply | Self::Disconnect | Self::File { .. } => Reply::Null,
        }
    }
}

/// Returns an integer reply, capped at the largest that RESP has.
pub(super) fn integer(value: impl TryInto<i64>) -> Reply {
    Reply::Integer(value.try_into().unwrap_or(i64::MAX))
}
