//! Builds the response to commands as their outcomes arrive, within the memory budget.
//!
//! Space for one short entry per command is reserved before any command runs. So the response can
//! always tell what became of each command, even if a reply has to be left out.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::http::Uri;
use axum::response::Response;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::outcome::Error;
use tokio::sync::OwnedSemaphorePermit;

use crate::backend::command_request::{CommandOutcome, Halt};
use crate::http::app::App;
use crate::http::idempotency;
use crate::http::message::body;
use crate::http::message::error::Failure;

/// The space that is reserved for each command.
const ENTRY_BYTES: usize = 192;
/// The response takes from the budget in steps of this size. The first one is free.
const STEP_BYTES: usize = 64 << 10;
/// More reply elements than this are encoded on a worker thread. A string has one per KiB.
const INLINE_PARTS_MAX: usize = 128;
/// The part of an error reply that is kept if the whole does not fit.
const SHORT_ERROR_BYTES: usize = 96;

/// The conventions of a route that runs commands.
pub(in crate::http) trait Dialect: Send + 'static {
    /// Whether every node serves it as in forward mode.
    const IS_STANDALONE: bool;
    /// Whether results have the shapes of RESP2.
    const WANTS_RESP2: bool;
    /// The entry of a command that may have changed something, and whose reply does not fit.
    const OMITTED: &[u8];
    /// The entry of a command that has not run, because of an earlier failure.
    const NOT_RUN: &[u8];

    /// Converts the next outcomes of the dispatcher into those of the response's entries.
    fn arrange(&mut self, outcomes: Vec<CommandOutcome>) -> Vec<CommandOutcome> {
        outcomes
    }

    /// Returns the size of the plain JSON that fits into `bytes` in this dialect.
    fn plain_bytes(&self, bytes: usize) -> usize {
        bytes
    }

    /// Writes the entry for a reply, which may be an error.
    fn write_reply(&self, reply: &Reply, output: impl io::Write) -> serde_json::Result<()>;

    fn error_entry(&self, failure: &Failure) -> Vec<u8>;
}

/// The response so far. It is boxed, because it moves through several futures for each outcome.
pub(super) struct Results<D> {
    dialect: D,
    uri: Uri,
    is_pipeline: bool,
    /// For each command, whether it may change something.
    has_effect: Vec<bool>,
    /// The number of outcomes so far.
    count: usize,
    /// Whether a command that may change something has run.
    has_changed: bool,
    /// Whether the replies of an earlier attempt are lost, so that its progress is unknown.
    is_reply_gone: bool,
    /// The error that becomes the whole response.
    failure: Option<Failure>,
    text: Text,
    capacity: Arc<AtomicUsize>,
}

impl<D: Dialect> Results<D> {
    pub(super) fn new(
        app: Arc<App>,
        dialect: D,
        uri: Uri,
        is_pipeline: bool,
        has_effect: Vec<bool>,
    ) -> Result<Box<Self>, Failure> {
        let held = app.budget.take(has_effect.len() * ENTRY_BYTES)?;
        let text = Text { app, bytes: Vec::new(), allowed_bytes: STEP_BYTES, held, refusal: None };
        Ok(Box::new(Self {
            dialect,
            uri,
            is_pipeline,
            has_effect,
            count: 0,
            has_changed: false,
            is_reply_gone: false,
            failure: None,
            text,
            capacity: Arc::default(),
        }))
    }

    /// Returns the bytes left for further replies. The value is updated as the response grows.
    pub(super) fn capacity(&self) -> Arc<AtomicUsize> {
        self.update_capacity();
        Arc::clone(&self.capacity)
    }

    fn update_capacity(&self) {
        let Text { app, bytes, allowed_bytes, .. } = &self.text;
        let total = app.options.max_results_bytes().min(allowed_bytes + app.budget.available());
        let left = total.saturating_sub(bytes.len());
        self.capacity.store(self.dialect.plain_bytes(left), Ordering::Relaxed);
    }

    /// Takes the outcomes of the next commands.
    pub(super) async fn add(
        mut self: Box<Self>,
        outcomes: Vec<CommandOutcome>,
    ) -> Result<Box<Self>, Failure> {
        let outcomes = self.dialect.arrange(outcomes);
        self.encode(outcomes).await
    }

    /// Encodes the next entries, on a worker thread if they are large.
    async fn encode(
        mut self: Box<Self>,
        outcomes: Vec<CommandOutcome>,
    ) -> Result<Box<Self>, Failure> {
        let replies = outcomes.iter().map(|outcome| match outcome {
            CommandOutcome::Reply(reply) => reply,
            _ => &Reply::Null,
        });
        let work_bytes =
            if Reply::exceed_parts(replies, INLINE_PARTS_MAX) { usize::MAX } else { 0 };
        let app = Arc::clone(&self.text.app);
        body::offload_if_large(work_bytes, &app.budget, move || {
            outcomes.into_iter().for_each(|outcome| self.push(outcome));
            self.update_capacity();
            Ok(self)
        })
        .await
    }

    /// Completes the response. A command without an outcome may have run.
    pub(super) async fn into_response(mut self: Box<Self>) -> Result<Response, Failure> {
        // A dialect may have entries although the dispatcher had no command.
        self = self.add(Vec::new()).await?;
        let missing = self.count..self.has_effect.len();
        let unknown = missing.map(|_| CommandOutcome::Halted(Halt::Store(Error::Unknown)));
        let Self { is_pipeline, count, failure, mut text, .. } =
            *self.encode(unknown.collect()).await?;
        if let Some(failure) = failure {
            return Err(failure);
        }
        text.bytes.extend((is_pipeline && count == 0).then_some(b'['));
        text.bytes.extend(is_pipeline.then_some(b']'));
        Ok(body::respond_with_share("application/json", text.bytes.into(), text.held))
    }

    fn push(&mut self, outcome: CommandOutcome) {
        let has_effect = self.has_effect[self.count];
        self.text.bytes.extend(self.is_pipeline.then_some(if self.count == 0 {
            b'['
        } else {
            b','
        }));
        self.text.allowed_bytes += ENTRY_BYTES;
        self.count += 1;
        match outcome {
            CommandOutcome::Reply(reply) => {
                self.has_changed |= has_effect;
                self.push_reply(&reply, has_effect);
            }
            CommandOutcome::Halted(halt) if self.has_changed => {
                let failure = explain(&self.text.app, halt, &self.uri);
                self.is_reply_gone |= matches!(failure, Failure::ReplyGone);
                self.push_error(failure);
            }
            // Nothing else has had an effect, so the error holds for the whole request.
            CommandOutcome::Halted(halt) if self.failure.is_none() => {
                self.failure = Some(explain(&self.text.app, halt, &self.uri));
            }
            CommandOutcome::Halted(_) => {}
            CommandOutcome::NotRun if self.is_reply_gone => {
                self.push_error(Failure::Store(Error::Unknown));
            }
            CommandOutcome::NotRun => self.text.bytes.extend(D::NOT_RUN),
        }
    }

    fn push_reply(&mut self, reply: &Reply, has_effect: bool) {
        if let Reply::Error(text) = reply {
            if !self.is_pipeline || self.text.append(&self.dialect, reply).is_err() {
                let kept = if self.is_pipeline { SHORT_ERROR_BYTES } else { STEP_BYTES };
                self.push_error(Failure::from_reply(&text[..text.len().min(kept)]));
            }
            return;
        }
        match self.text.append(&self.dialect, reply) {
            Ok(()) => {}
            Err(_) if has_effect => self.text.bytes.extend(D::OMITTED),
            Err(failure) => self.push_error(failure),
        }
    }

    /// Adds a short error. For a single command it is the response.
    fn push_error(&mut self, failure: Failure) {
        if self.is_pipeline {
            self.text.bytes.extend(self.dialect.error_entry(&failure));
        } else {
            self.failure = Some(failure);
        }
    }
}

/// Returns the failure for which a request has ended early.
pub(in crate::http) fn explain(app: &App, halt: Halt, uri: &Uri) -> Failure {
    const UNEXPECTED: Failure = Failure::Internal("a request ended without an error");
    match halt {
        Halt::Store(error) => app.failure(error, uri),
        Halt::Refused(Reply::Error(text)) => Failure::from_refusal(&text),
        Halt::Refused(_) => UNEXPECTED,
        Halt::Key(replies) => idempotency::check(&replies).err().unwrap_or(UNEXPECTED),
    }
}

/// A buffer that takes from the budget as it grows.
struct Text {
    app: Arc<App>,
    bytes: Vec<u8>,
    /// The length that `held` covers.
    allowed_bytes: usize,
    held: OwnedSemaphorePermit,
    /// The reason for the last failed write.
    refusal: Option<Failure>,
}

impl Text {
    /// Adds a reply's entry. If it does not fit, the buffer and the budget are left as they were.
    fn append(&mut self, dialect: &impl Dialect, reply: &Reply) -> Result<(), Failure> {
        let (length, allowed_bytes) = (self.bytes.len(), self.allowed_bytes);
        if dialect.write_reply(reply, &mut *self).is_ok() {
            return Ok(());
        }
        self.bytes.truncate(length);
        self.bytes.shrink_to(allowed_bytes);
        drop(self.held.split(self.allowed_bytes - allowed_bytes));
        self.allowed_bytes = allowed_bytes;
        Err(self.refusal.take().unwrap_or(Failure::Internal("cannot encode a reply as JSON")))
    }

    fn grow(&mut self, length: usize) -> Result<(), Failure> {
        let limit = self.app.options.max_results_bytes();
        if length > limit {
            let message = format!("the results exceed {limit} bytes; read less in one request");
            return Err(Failure::Invalid("reply_too_large", message));
        }
        let more = (length + STEP_BYTES).min(limit) - self.allowed_bytes;
        self.held.merge(self.app.budget.take(more)?);
        self.allowed_bytes += more;
        Ok(())
    }
}

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.bytes.len() + bytes.len();
        if length > self.allowed_bytes
            && let Err(failure) = self.grow(length)
        {
            self.refusal = Some(failure);
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        // The spare capacity keeps the quote after a long string from copying that string again.
        self.bytes.reserve(bytes.len() + ENTRY_BYTES);
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
