//! A direct request to the command dispatcher, such as that of `POST /command`, and its outcomes.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use raftkv_storage::keyspace::acl::Caller;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_storage::outcome::Error;
use tokio::sync::{mpsc, oneshot};

/// The commands of one request, from a user whom the calling frontend has authenticated.
pub struct CommandRequest {
    pub(crate) commands: Commands,
    pub(crate) purpose: Purpose,
    /// Whether it is served as in forward mode, whatever the node's mode.
    pub(crate) is_standalone: bool,
    /// Whether the caller presents the replies in the shapes of RESP2.
    pub(crate) wants_resp2: bool,
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) caller: Arc<Caller>,
    pub(crate) has_node_token: bool,
    pub(crate) db: DbIndex,
    pub(crate) key: Option<Arc<dyn RetryKey>>,
    /// The bytes of JSON that the response can still take, if it has a limit.
    pub(crate) capacity: Option<Arc<AtomicUsize>>,
    /// Receives one outcome per command, in order. If it closes early, the rest are unknown.
    pub(crate) outcomes: mpsc::Sender<Vec<CommandOutcome>>,
}

/// How the commands of a request belong together.
pub(crate) enum Purpose {
    /// They are independent, as on a connection.
    Pipeline,
    /// The first is MULTI and the last is EXEC. An error before EXEC halts the request.
    Transaction,
    /// The only command subscribes. If its outcome is `OK`, the request lasts as long as the
    /// subscription, and sends its messages here.
    Subscription(mpsc::Sender<Delivery>),
}

/// Consecutive pub/sub messages. The next delivery follows when this one is dropped.
pub(crate) struct Delivery {
    /// The strings of each message: its kind, the pattern if any, the channel and the payload.
    pub(crate) messages: Vec<Vec<Bytes>>,
    pub(crate) _pending: oneshot::Sender<()>,
}

/// A sequence of commands, each with at least a name.
#[derive(Debug, Default)]
pub(crate) struct Commands {
    /// The commands as RESP arrays, the form that the slow log reads.
    pub(crate) input: Vec<u8>,
    /// For each command, its offset in `input` and its part of `words`.
    pub(crate) index: Vec<(usize, Range<usize>)>,
    /// The position of each word, counted from the start of its command.
    pub(crate) words: Vec<Range<u32>>,
}

impl Commands {
    pub(crate) fn push(&mut self, words: &[&[u8]]) {
        let (start, first_word) = (self.input.len(), self.words.len());
        self.push_length(b"*", words.len());
        for word in words {
            self.push_length(b"$", word.len());
            let offset = self.input.len() - start;
            // The limit on a body keeps a command far below 4 GiB.
            self.words.push(offset as u32..(offset + word.len()) as u32);
            self.input.extend_from_slice(word);
            self.input.extend_from_slice(b"\r\n");
        }
        self.index.push((start, first_word..self.words.len()));
    }

    fn push_length(&mut self, kind: &[u8], length: usize) {
        for part in [kind, itoa::Buffer::new().format(length).as_bytes(), b"\r\n"] {
            self.input.extend_from_slice(part);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.index.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.input.len() + size_of_val(&self.index[..]) + size_of_val(&self.words[..])
    }

    /// Returns the offset of a command, and its words.
    pub(crate) fn get(&self, position: usize) -> (usize, Vec<&[u8]>) {
        let (start, words) = &self.index[position];
        let (frame, ranges) = (&self.input[*start..], &self.words[words.clone()]);
        let words = ranges.iter().map(|range| &frame[range.start as usize..range.end as usize]);
        (*start, words.collect())
    }
}

/// An idempotency key, which deduplicates each batch of a request.
pub(crate) trait RetryKey: Send + Sync {
    /// Marks a complete batch. `part` is the number of commands in the request's earlier batches.
    fn attach(&self, batch: &mut Batch, part: usize);

    /// Returns whether the store has answered about the key instead of running the batch.
    fn is_refusal(&self, replies: &[Reply]) -> bool;
}

#[derive(Debug)]
pub(crate) enum CommandOutcome {
    /// The command's own reply, which may be an error.
    Reply(Reply),
    /// The request ended at this command, or at its batch.
    Halted(Halt),
    /// The request ended before this command ran.
    NotRun,
}

/// The reason why a request ends early.
#[derive(Clone, Debug)]
pub(crate) enum Halt {
    /// The store could not run a batch, or its outcome is unknown.
    Store(Error),
    /// The node refused a command with this error, and might accept it later.
    Refused(Reply),
    /// The store gave these replies about the idempotency key.
    Key(Arc<[Reply]>),
}
