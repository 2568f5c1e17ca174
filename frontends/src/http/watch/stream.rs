//! The response body of a watch: reads the feed whenever the client can take more.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use raftkv_storage::keyspace::feed::{Feed, Gone, Position, WatcherId};

use super::encode::{self, LargeValue, PIECE_BYTES};
use super::permission::Permission;
use super::window::Window;
use crate::http::app::App;
use crate::http::message::error::Failure;
use crate::services::watchers::Watchers;

/// A silent stream gets a comment after this many monitor ticks.
const KEEP_ALIVE_TICKS: u64 = 10;
/// The progress interval grows by one tick for each this many watchers, to bound its cost.
const PROGRESS_PER_TICK: u64 = 1_000;

/// A registered watcher, and the state of its output.
pub(super) struct EventStream {
    app: Arc<App>,
    watchers: Arc<Watchers>,
    id: WatcherId,
    permission: Permission,
    window: Arc<Window>,
    /// Encoded output that hyper has not taken yet.
    output: Vec<u8>,
    /// The rest of the event at the end of `output`.
    large: Option<LargeValue>,
    /// The last ID in the output.
    last_id: Position,
    /// The monitor's tick at the last output.
    output_tick: u64,
    is_ended: bool,
}

impl EventStream {
    /// Registers a watcher, and reads its first events. Fails if the very first one is gone.
    pub(super) fn open(
        app: Arc<App>,
        watchers: Arc<Watchers>,
        permission: Permission,
        after: Position,
    ) -> Result<Self, Failure> {
        let id = watchers.add(permission.filter().clone(), after, permission.user_name()?);
        let mut stream = Self {
            app,
            watchers: Arc::clone(&watchers),
            id,
            permission,
            window: Arc::default(),
            output: encode::start(after),
            large: None,
            last_id: after,
            output_tick: watchers.lock().ticks,
            is_ended: false,
        };
        let read = {
            let feed = &mut watchers.lock().feed;
            stream.permission.refresh(&stream.app.access).and_then(|()| stream.read(feed, false))
        };
        match read {
            Err(failure) if stream.last_id == after => Err(failure),
            _ => Ok(stream),
        }
    }

    /// Polls for the next chunk of the response body.
    pub(super) fn poll_chunk(&mut self, waker: &Waker) -> Poll<Option<io::Result<Bytes>>> {
        if self.is_ended {
            return Poll::Ready(None);
        }
        let is_writable = self.window.is_open(waker);
        if let Err(failure) = self.fill(waker, is_writable) {
            // The client discards an incomplete event only if nothing follows it.
            if self.large.is_some() {
                return Poll::Ready(Some(Err(io::Error::other("a watch ended within an event"))));
            }
            encode::end(&failure, &mut self.output);
            self.is_ended = true;
        }
        if self.output.is_empty() {
            return Poll::Pending;
        }
        let output = std::mem::take(&mut self.output);
        Poll::Ready(Some(Ok(self.window.track(output))))
    }

    /// Encodes the next events. Returns whether the watcher is idle.
    fn read(&mut self, feed: &mut Feed, wants_progress: bool) -> Result<bool, Failure> {
        let progress = feed.read(self.id, |event| {
            if self.permission.covers(event.key) {
                self.last_id = event.position;
                self.large = encode::event(event, &mut self.output);
            }
            match self.large.is_some() || self.output.len() >= PIECE_BYTES {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        let progress = progress.map_err(|gone| describe(gone, feed))?;
        // Without this, the client of a quiet key could resume only from an evicted position.
        if wants_progress && self.output.is_empty() && progress.position > self.last_id {
            self.last_id = progress.position;
            encode::progress(progress.position, &mut self.output);
        }
        Ok(progress.is_idle)
    }

    /// Adds to the output. If it adds nothing, the task is woken when there may be more.
    fn fill(&mut self, waker: &Waker, is_writable: bool) -> Result<(), Failure> {
        let watchers = Arc::clone(&self.watchers);
        let mut state = watchers.lock();
        // Under the lock, so that the feed has no event that is newer than the users.
        self.permission.refresh(&self.app.access)?;
        let task = state.tasks.get_mut(&self.id).expect("the watcher is registered");
        task.waker.get_or_insert_with(|| waker.clone()).clone_from(waker);
        if task.is_killed {
            return Err(Failure::Busy("CLIENT KILL has ended the watch"));
        }
        if let Some(error) = &task.error {
            return Err(Failure::Store(error.clone()));
        }
        // Only the history may keep a large value in memory.
        if self.large.as_ref().is_some_and(|large| large.position <= state.feed.oldest()) {
            return Err(describe(Gone::Evicted, &state.feed));
        }
        if !is_writable {
            return Ok(());
        }
        let silent_ticks = state.ticks - self.output_tick;
        if let Some(large) = &mut self.large {
            if large.encode_piece(&mut self.output) {
                self.large = None;
            }
        } else {
            let wants_progress = silent_ticks > state.tasks.len() as u64 / PROGRESS_PER_TICK;
            let is_idle = self.read(&mut state.feed, wants_progress)?;
            if !is_idle && self.output.is_empty() {
                waker.wake_by_ref();
            }
        }
        if self.output.is_empty() && silent_ticks >= KEEP_ALIVE_TICKS {
            encode::keep_alive(&mut self.output);
        }
        if !self.output.is_empty() {
            self.output_tick = state.ticks;
        }
        Ok(())
    }
}

fn describe(gone: Gone, feed: &Feed) -> Failure {
    let reason = match gone {
        Gone::Evicted => format!(
            "this node's history starts after revision {}, because of --watch-history, a restart \
             or a restore",
            feed.oldest().revision
        ),
        Gone::Reset(revision) => {
            format!("SWAPDB or a large flush replaced the database at revision {revision}")
        }
    };
    Failure::RevisionGone(format!("{reason}: list the keys again, and watch from that revision"))
}

impl Drop for EventStream {
    fn drop(&mut self) {
        self.watchers.remove(self.id);
    }
}
