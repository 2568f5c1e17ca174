//! Mock store and a byte-level client for RESP tests.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Instant;

use bytes::Bytes;
use raftkv_frontends::backend::{
    Admin, Backend, DispatcherSlot, NodeStatus, Services, Slot, SlotSender, Store,
};
use raftkv_frontends::resp::{Options, Server};
use raftkv_frontends::script_monitor::ScriptMonitor;
use raftkv_frontends::subscriptions::Directory;
use raftkv_frontends::{
    Cluster, Error, Follower, Followers, Member, MemberRequest, Observer, PeerStatus, Pending,
    Role, Routing, SessionCalls, Status,
};
use raftkv_storage::health::SaveStatus;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::changes::Changes;
use raftkv_storage::keyspace::command::{Args, Batch, EntryHeader, ReadReport, time_entry};
use raftkv_storage::keyspace::profile::{Cursor, Slice};
use raftkv_storage::keyspace::pubsub::Messages;
use raftkv_storage::keyspace::waits::{self, BlockedCall};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};
use raftkv_storage::types::{ClusterId, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{oneshot, watch};

use super::LatestDispatcher;
use super::defaults::{self, admin_defaults, store_defaults};

/// A store whose cluster view and failures a test controls.
#[derive(Clone)]
pub struct Memory(Arc<Inner>);

struct Inner {
    mode: Mode,
    routing: Routing,
    directory: Arc<Directory>,
    scripts: Arc<ScriptMonitor>,
    dispatcher: Arc<LatestDispatcher>,
    /// Committed batches that are applied before the next request.
    unapplied: Mutex<Vec<Batch>>,
    forwardable: Mutex<Vec<usize>>,
    /// The test that answers the started batches itself, if any.
    interceptor: Mutex<Option<mpsc::Sender<(Batch, SlotSender)>>>,
    keyspace: Mutex<Keyspace>,
    index: AtomicU64,
    replies: Mutex<VecDeque<Reply>>,
    failures: Mutex<VecDeque<Error>>,
    batches: Mutex<Vec<usize>>,
    panics_next: AtomicBool,
    status: Mutex<Status>,
    followers: watch::Sender<Vec<Follower>>,
    cluster: watch::Sender<Arc<Cluster>>,
    observer: Mutex<Option<Arc<dyn Observer>>>,
    time_ms: AtomicU64,
    /// Whether the replies to reads are held back.
    held: watch::Sender<bool>,
    /// The number of executed batches with writes, except those of blocked commands.
    written: watch::Sender<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// A keyspace.
    Real,
    /// Replies with 1, 2, 3 and so on, which shows the order of execution.
    Counting,
    /// Replies from a list.
    Scripted,
}

impl Default for Memory {
    fn default() -> Self {
        Self::new()
    }
}

impl Memory {
    /// A leader with a keyspace at feature level 1.
    pub fn new() -> Self {
        Self::with(Mode::Real, Routing::Redirect)
    }

    /// A leader that answers every command with its number.
    pub fn counting() -> Self {
        Self::with(Mode::Counting, Routing::Redirect)
    }

    /// A leader that returns these replies in order.
    pub fn scripted(replies: impl IntoIterator<Item = Reply>) -> Self {
        let memory = Self::with(Mode::Scripted, Routing::Redirect);
        memory.0.replies.lock().unwrap().extend(replies);
        memory
    }

    /// A leader with a keyspace at the latest feature level.
    pub fn upgraded(routing: Routing) -> Self {
        let memory = Self::with(Mode::Real, routing);
        memory.lag_behind(AdminEntry::Upgrade(FeatureLevel::LATEST).batch());
        memory.catch_up();
        memory
    }

    fn with(mode: Mode, routing: Routing) -> Self {
        let (mut keyspace, directory) = (Keyspace::default(), Arc::<Directory>::default());
        keyspace.messages().set_audience(Arc::<Directory>::clone(&directory));
        Self(Arc::new(Inner {
            mode,
            routing,
            directory,
            scripts: Arc::default(),
            dispatcher: Arc::default(),
            unapplied: Mutex::default(),
            forwardable: Mutex::default(),
            interceptor: Mutex::default(),
            keyspace: Mutex::new(keyspace),
            index: AtomicU64::new(0),
            replies: Mutex::default(),
            failures: Mutex::default(),
            batches: Mutex::default(),
            panics_next: AtomicBool::new(false),
            status: Mutex::new(status()),
            followers: watch::Sender::new(Vec::new()),
            cluster: watch::Sender::new(Arc::new(cluster())),
            observer: Mutex::default(),
            time_ms: AtomicU64::new(1_700_000_000_000),
            held: watch::Sender::new(false),
            written: watch::Sender::new(0),
        }))
    }

    /// Makes the next batches fail with these errors, in order.
    pub fn fail(&self, errors: impl IntoIterator<Item = Error>) {
        self.0.failures.lock().unwrap().extend(errors);
    }

    /// Makes the next batch or status request panic, in the task of its caller.
    pub fn panic_next(&self) {
        self.0.panics_next.store(true, Ordering::Relaxed);
    }

    fn panic_if_asked(&self) {
        super::panic_if(self.0.panics_next.swap(false, Ordering::Relaxed));
    }

    /// Changes the node's view of the cluster.
    pub fn change(&self, change: impl FnOnce(&mut Cluster)) {
        self.0.cluster.send_modify(|cluster| change(Arc::make_mut(cluster)));
        self.publish_followers();
    }

    /// Changes the status.
    pub fn change_status(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.0.status.lock().unwrap());
        self.publish_followers();
    }

    fn publish_followers(&self) {
        let is_leader = self.0.cluster.borrow().role == Role::Leader;
        let status = self.0.status.lock().unwrap();
        let follower = |peer: &PeerStatus| Follower {
            live: peer.live,
            match_index: peer.match_index.unwrap(),
        };
        let peers = status.peers.iter().filter(|_| is_leader);
        self.0.followers.send_replace(peers.map(follower).collect());
    }

    /// Passes the batches of [`Store::try_start`] to the caller instead of running them.
    pub fn intercept(&self) -> mpsc::Receiver<(Batch, SlotSender)> {
        let (sender, receiver) = mpsc::channel();
        *self.0.interceptor.lock().unwrap() = Some(sender);
        receiver
    }

    /// Holds or releases the replies to reads.
    pub fn hold(&self, held: bool) {
        self.0.held.send_replace(held);
    }

    /// Sets the clock, for a test that compares with a server that has a real one.
    pub fn set_time(&self, time_ms: u64) {
        self.0.time_ms.store(time_ms, Ordering::Relaxed);
    }

    /// Advances log time.
    pub fn pass(&self, milliseconds: u64) {
        self.0.time_ms.fetch_add(milliseconds, Ordering::Relaxed);
        self.apply(0, &time_entry(self.stamp()));
    }

    /// Tells the observer that unknown keys have changed, as after the installation of a snapshot.
    pub fn skip_changes(&self) {
        let observer = self.0.observer.lock().unwrap().clone().unwrap();
        let (mut recorded, mut changes) = (Changes::default(), Vec::new());
        recorded.set_enabled(true);
        recorded.reset();
        let span = recorded.drain_into(&mut changes, self.index());
        observer.applied(&changes, &[span]);
    }

    /// Makes this node a follower of `leader`.
    pub fn follow(&self, leader: Option<&str>) {
        self.change(|cluster| (cluster.role, cluster.leader) = (Role::Follower, leader.map(id)));
    }

    /// Commits a write that this node applies only when a request needs it.
    pub fn lag_behind(&self, batch: Batch) {
        self.0.unapplied.lock().unwrap().push(batch);
    }

    fn catch_up(&self) {
        for batch in self.0.unapplied.lock().unwrap().drain(..) {
            self.apply(0, &batch.into_parts(self.stamp()).1.unwrap());
        }
    }

    /// Passes messages to the server, as if their entries had been applied.
    pub fn publish(&self, messages: Messages) {
        if let Some(observer) = &*self.0.observer.lock().unwrap() {
            observer.published(messages);
        }
    }

    pub fn subscriptions(&self) -> Arc<Directory> {
        Arc::clone(&self.0.directory)
    }

    pub fn script_monitor(&self) -> Arc<ScriptMonitor> {
        Arc::clone(&self.0.scripts)
    }

    /// Returns the server's handler for the session commands of scripts.
    pub fn script_calls(&self) -> Arc<dyn SessionCalls> {
        self.0.dispatcher.current().unwrap()
    }

    /// As [`Memory::batches`], for the batches that were marked as forwardable.
    pub fn forwardable_batches(&self) -> Vec<usize> {
        self.0.forwardable.lock().unwrap().clone()
    }

    fn stamp(&self) -> EntryHeader {
        EntryHeader::new(self.0.time_ms.load(Ordering::Relaxed), 7)
    }

    fn apply(&self, origin: u64, entry: &Bytes) -> Vec<Reply> {
        let observer = self.0.observer.lock().unwrap().clone();
        let observer = observer.filter(|observer| observer.is_watching());
        let mut keyspace = self.0.keyspace.lock().unwrap();
        let index = self.0.index.fetch_add(1, Ordering::Relaxed) + 1;
        keyspace.changes().set_enabled(observer.is_some());
        keyspace.changes().attribute(origin);
        let replies = keyspace.apply(index, entry);
        if let Some(observer) = observer {
            let mut changes = Vec::new();
            let span = keyspace.changes().drain_into(&mut changes, index);
            observer.applied(&changes, &[span]);
        }
        let mut messages = Messages::default();
        keyspace.messages().drain_into(&mut messages);
        self.publish(messages);
        replies
    }

    async fn carry_out(&self, mut batch: Batch) -> Result<Vec<Reply>, Error> {
        // As in a real store, the reply is not immediate.
        tokio::task::yield_now().await;
        self.panic_if_asked();
        batch.keep_steps(1);
        self.0.batches.lock().unwrap().push(batch.len());
        if let Some(error) = self.0.failures.lock().unwrap().pop_front() {
            return Err(error);
        }
        self.0.forwardable.lock().unwrap().extend(batch.is_forwardable().then_some(batch.len()));
        self.catch_up();
        match self.0.mode {
            Mode::Counting => {
                let next =
                    || Reply::Integer(self.0.index.fetch_add(1, Ordering::Relaxed) as i64 + 1);
                Ok((0..batch.len()).map(|_| next()).collect())
            }
            Mode::Scripted => {
                let mut replies = self.0.replies.lock().unwrap();
                Ok(replies.drain(..batch.len()).collect())
            }
            Mode::Real => {
                let batch = self.with_old_watch(batch);
                let (origin, stamp) = (batch.origin(), self.stamp());
                let (keyspace, index) = (&self.0.keyspace, self.index());
                let block = super::run_watch_block(&batch, &keyspace.lock().unwrap(), index, stamp);
                if let Some((replies, entry)) = block {
                    entry.inspect(|entry| drop(self.apply(origin, entry)));
                    return Ok(replies);
                }
                let mut report = batch.wants_read_report().then(|| ReadReport::after(self.index()));
                let (reads, entry) = batch.into_parts(stamp);
                let mut replies = self.0.keyspace.lock().unwrap().read(&reads, stamp.time_ms);
                if let Some(entry) = entry {
                    replies.extend(self.apply(origin, &entry));
                    report.iter_mut().for_each(|report| report.set_entry(self.index()));
                } else {
                    let mut held = self.0.held.subscribe();
                    held.wait_for(|held| !held).await.unwrap();
                }
                report.inspect(|report| report.append_to(&mut replies));
                Ok(replies)
            }
        }
    }

    /// Returns whether the batch sets a limit that the keyspace's level cannot store. No node
    /// serves at such a level, but the comparison with Redis 7.0 needs it, and CONFIG SET too. The
    /// store therefore confirms the change without running it.
    fn is_limit_above_level(&self, batch: &Batch) -> bool {
        batch.first_spec().is_some_and(|it| it.name == "limits.set")
            && batch.required_level() > self.feature_level()
    }

    /// Reads the versions of a WATCH as the releases below feature level 7 did. Their transactions
    /// are in old logs, and the comparison with Redis 7.0 checks how those are applied.
    fn with_old_watch(&self, batch: Batch) -> Batch {
        let level = self.0.keyspace.lock().unwrap().cluster().level;
        if level.has_touch_log() || batch.first_spec().is_none_or(|it| it.name != "watch.start") {
            return batch;
        }
        let ([mut reads, _], mut keys) = (batch.commands(), Args::default());
        reads.next(&mut keys).unwrap();
        raftkv_storage::keyspace::watch::versions(keys.from(0)).in_database(reads.db())
    }

    async fn attempt(&self, call: &BlockedCall, origin: u64) -> Result<Reply, Error> {
        let mut batch = Batch::attempt(call);
        batch.set_origin(origin);
        self.carry_out(batch).await.map(|mut replies| replies.pop().unwrap())
    }

    /// Returns the number of commands in each batch so far.
    pub fn batches(&self) -> Vec<usize> {
        self.0.batches.lock().unwrap().clone()
    }

    /// The last index of the log.
    pub fn index(&self) -> u64 {
        self.0.index.load(Ordering::Relaxed)
    }
}

/// Each server gets its own metrics and users.
impl From<Memory> for Backend {
    fn from(memory: Memory) -> Self {
        let mut services = Services::new(Arc::default(), Arc::default(), memory.script_monitor());
        services.subscriptions = memory.subscriptions();
        services.dispatcher = Arc::clone(&memory.0.dispatcher) as _;
        Self::new(memory, services)
    }
}

impl Store for Memory {
    fn execute(&self, batch: Batch) -> Pending<'_, Vec<Reply>> {
        Box::pin(async move {
            if self.is_limit_above_level(&batch) {
                return Ok(vec![Reply::Ok]);
            }
            let has_writes = batch.has_writes();
            let replies = self.carry_out(batch).await;
            if has_writes {
                self.0.written.send_modify(|written| *written += 1);
            }
            replies
        })
    }

    fn try_start(&self, batch: &mut Batch, slot: &Slot, _: Instant) -> bool {
        self.panic_if_asked();
        let (store, sender, batch) =
            (self.clone(), slot.sender(batch.has_writes()), std::mem::take(batch));
        if let Some(interceptor) = &*self.0.interceptor.lock().unwrap() {
            interceptor.send((batch, sender)).unwrap();
        } else {
            tokio::spawn(async move {
                sender.send(store.execute(batch).await, Instant::now()).map(Waker::wake)
            });
        }
        true
    }

    /// Retries after every write.
    fn block(
        &self,
        mut call: BlockedCall,
        origin: u64,
        _is_forwardable: bool,
        begun: oneshot::Sender<()>,
        mut stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply> {
        Box::pin(async move {
            let mut written = self.0.written.subscribe();
            let mut reply = self.attempt(&call, origin).await?;
            if waits::is_nothing(&reply) {
                self.0.keyspace.lock().unwrap().pin(&mut call);
                let _ = begun.send(());
                while waits::is_nothing(&reply) {
                    tokio::select! {
                        biased;
                        _ = &mut stop => break,
                        _ = written.changed() => reply = self.attempt(&call, origin).await?,
                    }
                }
            }
            Ok(reply)
        })
    }

    fn routing(&self) -> Routing {
        self.0.routing
    }

    fn feature_level(&self) -> FeatureLevel {
        self.0.keyspace.lock().unwrap().cluster().level
    }

    fn cluster(&self) -> watch::Receiver<Arc<Cluster>> {
        self.0.cluster.subscribe()
    }

    fn followers(&self) -> Pending<'_, Followers> {
        let followers = self.0.followers.subscribe();
        self.publish_followers();
        let commit_index = self.0.status.lock().unwrap().commit_index;
        Box::pin(ready(Ok(Followers { commit_index, followers })))
    }

    fn observe(&self, observer: Arc<dyn Observer>) {
        *self.0.observer.lock().unwrap() = Some(observer);
    }

    store_defaults!();
}

impl Admin for Memory {
    fn status(&self, _digest: bool) -> Pending<'_, NodeStatus> {
        self.panic_if_asked();
        let cluster = Arc::clone(&self.0.cluster.borrow());
        let status = self.0.status.lock().unwrap().clone();
        Box::pin(ready(Ok(NodeStatus::new(cluster, status, None, SaveStatus::default()))))
    }

    fn change_members(&self, _request: MemberRequest) -> Pending<'_, Reply> {
        Box::pin(async { Ok(Reply::error("ERR this store has fixed members")) })
    }

    fn profile_slice(&self, cursor: Cursor) -> Pending<'_, Slice> {
        Box::pin(ready(Ok(self.0.keyspace.lock().unwrap().profile_slice(&cursor))))
    }

    admin_defaults!();
}

pub fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn cluster() -> Cluster {
    let member = |name: &str, port: u16| Member {
        id: id(name),
        resp_host: "127.0.0.1".to_owned(),
        resp_port: port,
        http_url: format!("http://127.0.0.1:{}", port + 1000),
        live: true,
    };
    Cluster {
        node: id("A"),
        role: Role::Leader,
        term: 3,
        leader: Some(id("A")),
        last_leader: Some(id("A")),
        loading: false,
        cluster: Some(ClusterId(0xfeed)),
        members: vec![member("A", 7001), member("B", 7002), member("C", 7003)],
    }
}

fn status() -> Status {
    let peer = |name: &str, index: u64| PeerStatus {
        id: id(name),
        live: true,
        match_index: Some(index),
        behind: Some(10 - index),
        state: Some("replicate"),
    };
    Status {
        commit_index: 10,
        applied_index: 10,
        last_log_index: 10,
        snapshot_index: 4,
        log_bytes: 1000,
        recovering: false,
        lease: None,
        unsaved_changes: 6,
        keys: 2,
        expiring_keys: 1,
        peers: vec![peer("B", 10), peer("C", 9)],
        digest: None,
    }
}

/// Encodes a request as a RESP array.
pub fn request(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    raftkv_test_support::process::codec::encode(args, &mut bytes);
    bytes
}

/// Like [`request`], for arguments that are separated by spaces.
pub fn words(text: &str) -> Vec<u8> {
    request(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

/// Sends all input at once, and returns all output until the server closes.
pub async fn talk(kv: &Memory, input: &[u8]) -> Vec<u8> {
    talk_to(&Server::new(kv.clone(), Options::default(), 7001), &[input]).await
}

/// As [`talk`], but the server reads each piece of input before the next is sent.
pub async fn talk_to(server: &Arc<Server>, pieces: &[&[u8]]) -> Vec<u8> {
    let (client, near) = tokio::io::duplex(1 << 20);
    let (reader, writer) = tokio::io::split(near);
    let (peer, local) = ("127.0.0.1:5000".to_owned(), "127.0.0.1:7001".to_owned());
    let conversation =
        tokio::spawn(Arc::clone(server).serve_connection(reader, writer, peer, local));
    let (mut from, mut to) = tokio::io::split(client);
    let answers = tokio::spawn(async move {
        let mut answers = Vec::new();
        from.read_to_end(&mut answers).await.map(|_| answers)
    });
    for piece in pieces {
        // A write fails if the server has closed; only its output matters.
        if to.write_all(piece).await.is_err() {
            break;
        }
        if pieces.len() > 1 {
            for _ in 0..4 {
                tokio::task::yield_now().await;
            }
        }
    }
    let _ = to.shutdown().await;
    conversation.await.unwrap().unwrap();
    answers.await.unwrap().unwrap()
}

/// Sends one space-separated command with [`talk`], and returns the output as text.
pub async fn ask(kv: &Memory, command: &str) -> String {
    String::from_utf8(talk(kv, &words(command)).await).unwrap()
}
