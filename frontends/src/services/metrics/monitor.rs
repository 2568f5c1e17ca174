//! The MONITOR feed: formats the commands of both frontends and of scripts as Redis does.
//!
//! The RESP server delivers the lines. Without a monitor, the feed costs one atomic load.

use std::fmt::{self, Display};
use std::io::Write;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::command::Flags;
use raftkv_storage::types::NodeId;

use super::slowlog::Words;

/// The most bytes of arguments in one line. Escaping more would hold up the event loop.
const ARGS_BYTES_MAX: usize = 2 << 20;
/// The overhead of an argument in a line: a space and two quotes.
const ARG_COST_BYTES: usize = 3;

/// The receiver of the feed.
pub(crate) trait Sink: fmt::Debug + Send + Sync {
    /// Takes a line that ends with CRLF. It must not block.
    fn deliver(&self, line: Vec<u8>);
}

/// Passes commands to a sink, while there is one.
#[derive(Debug, Default)]
pub(crate) struct MonitorFeed {
    is_on: AtomicBool,
    sink: Mutex<Option<Arc<dyn Sink>>>,
}

impl MonitorFeed {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    pub(crate) fn set_sink(&self, sink: Option<Arc<dyn Sink>>) {
        let mut current = self.lock();
        self.is_on.store(sink.is_some(), Relaxed);
        *current = sink;
    }

    /// Shows a command. `source` is the client's address, or `lua`. As in Redis, administrative
    /// commands are never shown.
    #[inline]
    pub(crate) fn show(&self, db: DbIndex, source: &dyn Display, words: Words<'_>) {
        if self.is_on() && !words.spec.flags.contains(Flags::ADMIN) {
            self.deliver(db, source, words);
        }
    }

    #[cold]
    fn deliver(&self, db: DbIndex, source: &dyn Display, words: Words<'_>) {
        let Some(sink) = self.lock().clone() else { return };
        let mut line = head(db, source).into_bytes();
        append_words(words, &mut line);
        line.extend_from_slice(b"\r\n");
        sink.deliver(line);
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<dyn Sink>>> {
        self.sink.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a line that tells monitors of a member whose commands they miss. It has the form of a
/// command from an address, because client libraries parse each line.
pub(crate) fn gap_line(member: NodeId, problem: &str) -> Vec<u8> {
    let head = head(DbIndex::ZERO, &format_args!("{member}:0"));
    format!("{head} \"raftkv.gap\" \"node {member} {problem}\"\r\n").into_bytes()
}

fn head(db: DbIndex, source: &dyn Display) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{}.{:06} [{db} {source}]", now.as_secs(), now.subsec_micros())
}

/// Appends the words in quotes. Those beyond the size limit are summarised as in the slow log.
fn append_words(words: Words<'_>, line: &mut Vec<u8>) {
    let mut bytes_left = ARGS_BYTES_MAX;
    for (shown, word) in words.redacted().enumerate() {
        if bytes_left == 0 {
            let _ = write!(line, " \"... ({} more arguments)\"", words.args.len() + 1 - shown);
            return;
        }
        let (kept, rest) = word.split_at(word.len().min(bytes_left));
        bytes_left = bytes_left.saturating_sub(kept.len() + ARG_COST_BYTES);
        line.extend_from_slice(b" \"");
        kept.iter().for_each(|byte| append_escaped(*byte, line));
        if !rest.is_empty() {
            let _ = write!(line, "... ({} more bytes)", rest.len());
        }
        line.push(b'"');
    }
}

fn append_escaped(byte: u8, line: &mut Vec<u8>) {
    match byte {
        0x07 => line.extend_from_slice(b"\\a"),
        0x08 => line.extend_from_slice(b"\\b"),
        b'\'' => line.push(byte),
        _ => line.extend(byte.escape_ascii()),
    }
}
