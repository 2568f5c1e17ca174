//! Fetches the MONITOR lines of the other members, while a monitor of the whole cluster exists.
//!
//! It polls every member, whichever leads. A poll is the query `monitor <this node> <next line>`.
//! Its reply is an array of the first line's number, and the lines.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::types::NodeId;
use raftkv_support::task;
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::backend::Backend;
use crate::services::metrics::monitor::gap_line;

/// The line number in the first poll, which discards any lines for earlier monitors.
pub(super) const START: i64 = 0;
/// The pause between two polls, in which a busy member collects a batch.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long polls fail before monitors are told. A member keeps its lines during a short failure.
const NOTICE_DELAY: Duration = Duration::from_secs(2);
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

/// The receiver of the other members' lines.
pub(super) type Deliver = Arc<dyn Fn(Vec<u8>) + Send + Sync>;

/// Keeps the relay running until it is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Subscription {
    is_started: watch::Receiver<bool>,
}

impl Subscription {
    /// Returns once all members that answer are recording their commands for this node.
    pub(crate) async fn wait_until_started(mut self) {
        drop(self.is_started.wait_for(|is_started| *is_started).await);
    }
}

#[derive(Debug, Default)]
pub(crate) struct Relay {
    /// Whether each member has answered its first poll or failed to. Each [`Subscription`] has a
    /// receiver.
    is_started: watch::Sender<bool>,
    has_subscriber: Notify,
}

impl Relay {
    pub(crate) fn subscribe(&self) -> Subscription {
        let is_started = self.is_started.subscribe();
        self.has_subscriber.notify_one();
        Subscription { is_started }
    }

    /// Runs for as long as the server does.
    pub(super) async fn run(&self, backend: &Backend, deliver: Deliver) {
        loop {
            while self.is_started.is_closed() {
                self.has_subscriber.notified().await;
            }
            tokio::select! {
                () = self.follow_members(backend, &deliver) => {}
                () = self.wait_until_unused() => {}
            }
        }
    }

    async fn wait_until_unused(&self) {
        // The check holds the value's lock, so a new subscriber either counts or reads `false`.
        let stop_if_unused = |is_started: &mut bool| {
            let is_unused = self.is_started.is_closed();
            *is_started &= !is_unused;
            is_unused
        };
        while !self.is_started.send_if_modified(stop_if_unused) {
            self.is_started.closed().await;
        }
    }

    /// Runs one task for each other member. It never returns.
    async fn follow_members(&self, backend: &Backend, deliver: &Deliver) {
        let replies = backend.admin.query_peers(poll(backend, START)).await.unwrap_or_default();
        let mut replies = BTreeMap::from_iter(replies);
        self.is_started.send_replace(true);
        let (mut tasks, mut updates) = (JoinSet::new(), backend.store.cluster());
        let mut followed = BTreeMap::<NodeId, AbortHandle>::new();
        loop {
            let cluster = Arc::clone(&updates.borrow_and_update());
            let removed = followed.extract_if(.., |id, _| cluster.member(*id).is_none());
            removed.for_each(|(_, task)| task.abort());
            while tasks.try_join_next().is_some() {}
            for id in cluster.members.iter().map(|it| it.id).filter(|id| *id != cluster.node) {
                followed.entry(id).or_insert_with(|| {
                    let (backend, deliver) = (backend.clone(), Arc::clone(deliver));
                    let reply = replies.remove(&id).flatten();
                    task::spawn_in(&mut tasks, follow(backend, id, reply, deliver))
                });
            }
            if updates.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

/// Delivers one member's lines, and notices of missing lines. `reply` answers the first poll.
async fn follow(backend: Backend, member: NodeId, mut reply: Option<Reply>, deliver: Deliver) {
    let (mut next, mut next_notice) = (START, None);
    loop {
        if let Some((first, lines)) = reply.and_then(decode_batch) {
            let has_gap = if next == START { next_notice.is_some() } else { first != next };
            if has_gap {
                deliver(gap_line(member, "answers, but some of its commands may be missing"));
            }
            (next, next_notice) = (first.saturating_add(lines.len() as i64), None);
            for line in lines {
                deliver(line.into());
                tokio::task::coop::consume_budget().await;
            }
            sleep(POLL_INTERVAL).await;
        } else {
            let now = Instant::now();
            if now >= *next_notice.get_or_insert(now + NOTICE_DELAY) {
                deliver(gap_line(member, "does not answer, so its commands are missing"));
                next_notice = Some(now + NOTICE_INTERVAL);
            }
            sleep(RETRY_INTERVAL).await;
        }
        reply = backend.admin.query_member(member, poll(&backend, next)).await.unwrap_or_default();
    }
}

fn poll(backend: &Backend, next: i64) -> Vec<Bytes> {
    vec!["monitor".into(), backend.cluster().node.to_string().into(), next.to_string().into()]
}

pub(super) fn encode_batch((first, lines): (i64, Vec<Bytes>)) -> Reply {
    let lines = lines.into_iter().map(Reply::Bulk);
    Reply::Array(std::iter::once(Reply::Integer(first)).chain(lines).collect())
}

fn decode_batch(reply: Reply) -> Option<(i64, Vec<Bytes>)> {
    let Reply::Array(items) = reply else { return None };
    let mut items = items.into_iter();
    let Reply::Integer(first) = items.next()? else { return None };
    let lines = items.map(|item| match item {
        Reply::Bulk(line) if line.ends_with(b"\r\n") => Some(line),
        _ => None,
    });
    Some((first, lines.collect::<Option<_>>()?))
}
