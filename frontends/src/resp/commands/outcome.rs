//! Result type of session commands, which can also suppress a reply or close the connection.

use raftkv_storage::keyspace::Reply;

/// What comes of a session command.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// This reply, if the client wants replies.
    Reply(Reply),
    /// This reply, even if the client wanted none.
    Always(Reply),
    /// Nothing.
    NoReply,
    /// This reply, and then the end.
    Close(Reply),
}

impl From<Reply> for Outcome {
    fn from(reply: Reply) -> Self {
        Self::Reply(reply)
    }
}
