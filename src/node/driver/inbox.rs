//! The event loop's inbox: a set of ready bits with one waker for each source of events, so that
//! a wake-up polls only the sources that have caused it.
//!
//! A source must keep its waker when the future that polled it is dropped, as channels do.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use tokio::time::{Instant, Sleep, sleep_until};

/// The maximum of events taken from one source at once. It keeps an iteration short enough for
/// heartbeats under any load.
const EVENTS_MAX: usize = 1024;
const SOURCES: usize = EventSource::Timer as usize + 1;
/// A flag in the same word as the ready bits: set while the event loop is waiting.
const SUSPENDED: u32 = 1 << SOURCES;
/// Set with `SUSPENDED` if the disk must not wake the loop. Its events are taken with the next
/// ones.
const DISK_MUTED: u32 = SUSPENDED << 1;

#[derive(Clone, Copy, Debug)]
pub(super) enum EventSource {
    Stop,
    Disk,
    Snapshots,
    Jobs,
    Reports,
    Inbound,
    Forwarded,
    Router,
    Controls,
    GroupCommit,
    Timer,
}

impl EventSource {
    fn bit(self) -> u32 {
        1 << self as u32
    }
}

struct Signal {
    ready: AtomicU32,
    task: Mutex<Waker>,
}

struct SourceWaker(Arc<Signal>, u32);

impl Wake for SourceWaker {
    fn wake(self: Arc<Self>) {
        let before = self.0.ready.fetch_or(self.1, Ordering::AcqRel);
        let muted = if before & DISK_MUTED == 0 { 0 } else { DISK_MUTED | EventSource::Disk.bit() };
        if before & !muted == SUSPENDED && self.1 & muted == 0 {
            self.0.task.lock().unwrap_or_else(PoisonError::into_inner).wake_by_ref();
        }
    }
}

pub(super) struct Inbox {
    signal: Arc<Signal>,
    wakers: [Waker; SOURCES],
    /// One bit for each source that must be polled.
    ready: u32,
    timer: Pin<Box<Sleep>>,
    pub(super) is_disk_muted: bool,
}

impl Inbox {
    pub(super) fn new(now: Instant) -> Self {
        let signal = Arc::new(Signal { ready: 0.into(), task: Waker::noop().clone().into() });
        let wakers =
            std::array::from_fn(|at| Arc::new(SourceWaker(signal.clone(), 1 << at)).into());
        Self {
            signal,
            wakers,
            ready: SUSPENDED - 1,
            timer: Box::pin(sleep_until(now)),
            is_disk_muted: false,
        }
    }

    pub(super) fn mark(&mut self, source: EventSource) {
        self.ready |= source.bit();
    }

    pub(super) fn is_ready(&self, source: EventSource) -> bool {
        self.ready & source.bit() != 0
    }

    /// Adds the sources that were woken since the last call.
    pub(super) fn refresh(&mut self) {
        self.ready |= self.signal.ready.swap(0, Ordering::AcqRel) & (SUSPENDED - 1);
    }

    /// Clears a ready source, and returns the context in which to poll it until it is pending.
    pub(super) fn take(&mut self, source: EventSource) -> Option<Context<'_>> {
        self.is_ready(source).then(|| {
            self.ready &= !source.bit();
            Context::from_waker(&self.wakers[source as usize])
        })
    }

    /// Passes the events of a ready source to `sink`. A source that has ended is not polled again
    /// until it is [marked](Inbox::mark).
    #[inline]
    pub(super) fn drain<T>(
        &mut self,
        source: EventSource,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<Option<T>>,
        mut sink: impl FnMut(T),
    ) {
        let Some(cx) = &mut self.take(source) else { return };
        for _ in 0..EVENTS_MAX {
            let Poll::Ready(Some(event)) = poll(cx) else { return };
            sink(event);
        }
        self.mark(source);
    }

    /// Waits for a ready source, at most until `deadline`. It may end early. Returns whether the
    /// task was suspended.
    pub(super) async fn wait(&mut self, deadline: Instant, now: Instant) -> bool {
        if deadline <= now {
            self.refresh();
            return false;
        }
        // Resetting the timer costs a system call, so keep one that would only fire early.
        let (has_fired, armed) = (self.take(EventSource::Timer).is_some(), self.timer.deadline());
        if has_fired || armed <= now || deadline < armed {
            self.timer.as_mut().reset(deadline);
            let cx = &mut Context::from_waker(&self.wakers[EventSource::Timer as usize]);
            if self.timer.as_mut().poll(cx).is_ready() {
                self.mark(EventSource::Timer);
            }
        }
        let (mut was_suspended, flags) =
            (false, SUSPENDED | if self.is_disk_muted { DISK_MUTED } else { 0 });
        poll_fn(|cx| {
            loop {
                self.refresh();
                if self.ready != 0 {
                    return Poll::Ready(was_suspended);
                }
                let task = &self.signal.task;
                task.lock().unwrap_or_else(PoisonError::into_inner).clone_from(cx.waker());
                if self.signal.ready.fetch_or(flags, Ordering::AcqRel) == 0 {
                    was_suspended = true;
                    return Poll::Pending;
                }
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn muted_disk_is_seen_with_the_next_event() {
        let now = Instant::now();
        let mut inbox = Inbox { ready: 0, is_disk_muted: true, ..Inbox::new(now) };
        let wakers =
            [EventSource::Disk, EventSource::Inbound].map(|it| inbox.wakers[it as usize].clone());
        tokio::spawn(async move {
            for waker in wakers {
                tokio::time::sleep(Duration::from_secs(1)).await;
                waker.wake();
            }
        });
        inbox.wait(now + Duration::from_hours(1), now).await;
        assert_eq!(inbox.ready, EventSource::Disk.bit() | EventSource::Inbound.bit());
    }

    #[tokio::test]
    async fn polls_only_woken_sources_and_returns_to_a_backlog() {
        let (now, (sender, mut queue)) = (Instant::now(), tokio::sync::mpsc::unbounded_channel());
        let mut inbox = Inbox { ready: EventSource::Disk.bit(), ..Inbox::new(now) };
        inbox.drain(EventSource::Disk, |cx| queue.poll_recv(cx), drop);
        tokio::spawn(async move { (0..=EVENTS_MAX).try_for_each(|event| sender.send(event)) });
        let mut events = Vec::new();
        tokio::task::unconstrained(async {
            for (suspends, total) in [(true, EVENTS_MAX), (false, EVENTS_MAX + 1)] {
                assert_eq!(inbox.wait(now + Duration::from_hours(1), now).await, suspends);
                assert_eq!(inbox.ready, EventSource::Disk.bit());
                inbox.drain(EventSource::Disk, |cx| queue.poll_recv(cx), |it| events.push(it));
                assert_eq!(events.len(), total);
            }
        })
        .await;
    }
}
