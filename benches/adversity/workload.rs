//! The open-loop load of sessions, a queue and locks, and its invariants as clients see them.
//!
//! A failed attempt may run at any later time, so each request is harmless when it is repeated.
//! The checkers remember only recent sessions and undelivered jobs.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::generator::{Generator, Pace};

use super::client::{Client, Route};
use super::record::{Record, Violation};
use crate::common::Fallible;
use crate::common::clients::{key_name, value_of};

/// Each client sends one request in this time, which leaves it idle even if a server is slow.
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);
const PRELOAD_VALUE_BYTES: usize = 1_000;
const PRELOAD_BATCH: usize = 200;
const SESSION_TTL: Duration = Duration::from_secs(60);
/// A session is read for the last time at this age, when any failover around its write is over.
const SESSION_CHECK_AGE: Duration = Duration::from_secs(20);
const LOCK_TTL: Duration = Duration::from_secs(5);
/// Clients stop relying on a key this long before its TTL ends.
const CLOCK_MARGIN: Duration = Duration::from_millis(100);
const CLIENTS_PER_LOCK: u32 = 2;
const QUEUE: &str = "jobs";

/// Returns the fencing token, or nil. Redis has no key versions, so the token is a counter.
const ACQUIRE: &str = "local holder = redis.call('GET', KEYS[1])
    if holder == ARGV[1] then return tonumber(redis.call('GET', KEYS[2])) end
    if holder then return nil end
    redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
    return redis.call('INCR', KEYS[2])";
const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
const READ_LISTS: &str = "local lists = {}
    for at, key in ipairs(KEYS) do lists[at] = redis.call('LRANGE', key, 0, -1) end
    return lists";

#[derive(Clone, Copy)]
pub(crate) struct Settings {
    /// Requests per second.
    pub(crate) rate: u32,
    /// The number of preloaded keys.
    pub(crate) keys: u64,
    pub(crate) session_bytes: usize,
    /// A client reconnects after one in this many requests.
    pub(crate) reconnects: Option<u64>,
}

impl Settings {
    /// Returns the number of clients for each of sessions, the queue and locks.
    pub(crate) fn clients_per_kind(&self) -> u32 {
        (REQUEST_INTERVAL * self.rate / 3).as_secs_f64().ceil() as u32
    }

    fn preload_batches(&self) -> impl Iterator<Item = Vec<String>> {
        let keys = self.keys;
        let batch = move |first| (first..keys).take(PRELOAD_BATCH).map(key_name).collect();
        (0..keys).step_by(PRELOAD_BATCH).map(batch)
    }

    pub(crate) fn preload(&self, route: &Route) -> Fallible<()> {
        let (mut client, value) = (Client::new(route.clone(), 0), value_of(PRELOAD_VALUE_BYTES));
        for keys in self.preload_batches() {
            let pairs = keys.iter().flat_map(|key| [key.as_str(), value.as_str()]);
            let args: Vec<_> = ["MSET"].into_iter().chain(pairs).collect();
            client.call(&args).reply.ok_or("cannot preload the keys")?;
        }
        Ok(())
    }
}

/// An acknowledged session.
#[derive(Clone)]
struct Session {
    key: String,
    sent: Instant,
    acknowledged: Instant,
}

#[derive(Default)]
struct Lock {
    highest_token: i64,
    /// When the highest token was granted. A violation means that this grant was lost.
    granted: Option<Instant>,
    /// The owner that relies on the lock, and until when.
    holder: Option<(String, Instant)>,
}

/// The knowledge of all clients.
struct Shared {
    settings: Settings,
    padding: String,
    record: Mutex<Record>,
    /// The sessions that await their last read, oldest first.
    sessions: Mutex<VecDeque<Session>>,
    /// The jobs that no worker has received, each with the time of its acknowledgement.
    jobs: Mutex<HashMap<String, Option<Instant>>>,
    locks: Vec<Mutex<Lock>>,
}

impl Shared {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    fn session_value(&self, key: &str) -> String {
        format!("{key}{}", self.padding)
    }

    /// Returns whether the reply to a GET shows that a session is lost.
    fn is_lost(&self, session: &Session, reply: &Value) -> bool {
        if reply.text() == Some(self.session_value(&session.key).as_str()) {
            self.record().add_check("sessions read");
            return false;
        }
        *reply != Value::Null || session.sent.elapsed() < SESSION_TTL - CLOCK_MARGIN
    }

    fn report_lost(&self, name: &str, acknowledged: Instant) {
        let text = format!("{name} is lost {:.1?} after it was written", acknowledged.elapsed());
        self.record().add_violation(Violation::LostWrite, acknowledged, &text);
    }
}

/// One client of the application. Each step sends one request.
struct User {
    shared: Arc<Shared>,
    client: Client,
    number: u32,
    step: u64,
    due: Instant,
    /// The job to confirm, or the owner's name of the lock to release.
    held: Option<String>,
}

impl User {
    fn take_step(&mut self, due: Instant) {
        (self.due, self.step) = (due, self.step + 1);
        let settings = self.shared.settings;
        let index = self.number / 3;
        match self.number % 3 {
            0 if (self.step + u64::from(index)).is_multiple_of(3) => self.write_session(),
            0 => self.read_session(),
            1 => self.use_queue(index),
            _ => self.use_lock((index / CLIENTS_PER_LOCK) as usize),
        }
        if settings.reconnects.is_some_and(|count| self.client.random.one_in(count)) {
            self.client.disconnect();
        }
    }

    fn call(&mut self, args: &[&str]) -> Option<Value> {
        let outcome = self.client.call(args);
        self.shared.record().add_request(self.due, outcome.error);
        outcome.reply
    }

    fn unique_name(&self, kind: &str) -> String {
        format!("{kind}:{}:{}", self.number, self.step)
    }

    fn write_session(&mut self) {
        let (key, sent) = (self.unique_name("session"), Instant::now());
        let (value, ttl) = (self.shared.session_value(&key), SESSION_TTL.as_secs().to_string());
        if self.call(&["SET", &key, &value, "EX", &ttl]).is_some() {
            let session = Session { key, sent, acknowledged: Instant::now() };
            self.shared.sessions.lock().unwrap().push_back(session);
        }
    }

    /// Reads the oldest session if it is old enough, and otherwise the newest.
    fn read_session(&mut self) {
        let shared = Arc::clone(&self.shared);
        let mut sessions = shared.sessions.lock().unwrap();
        let oldest = sessions.pop_front_if(|it| it.acknowledged.elapsed() > SESSION_CHECK_AGE);
        let is_last_read = oldest.is_some();
        let session = oldest.or_else(|| sessions.back().cloned());
        drop(sessions);
        let Some(session) = session else { return self.write_session() };
        let reply = self.call(&["GET", &session.key]);
        if reply.is_some_and(|reply| shared.is_lost(&session, &reply)) {
            // Several clients may read the newest session, and its loss counts once.
            let mut sessions = shared.sessions.lock().unwrap();
            let at = sessions.iter().position(|other| other.key == session.key);
            if at.and_then(|at| sessions.remove(at)).is_some() || is_last_read {
                shared.report_lost(&session.key, session.acknowledged);
            }
        }
    }

    /// Takes jobs more often than it adds them, so that the queue stays short.
    fn use_queue(&mut self, worker: u32) {
        let own_list = worker_list(worker);
        if let Some(job) = self.held.take() {
            self.call(&["LREM", &own_list, "-1", &job]);
            return;
        }
        match self.client.random.below(10) {
            0..4 => self.add_job(),
            4..9 => {
                let reply = self.call(&["LMOVE", QUEUE, &own_list, "LEFT", "RIGHT"]);
                self.held = reply.and_then(|job| job.text().map(str::to_owned));
                if let Some(job) = &self.held
                    && self.shared.jobs.lock().unwrap().remove(job).is_some()
                {
                    self.shared.record().add_check("jobs delivered");
                }
            }
            // Returns a job that an attempt without a reply has taken.
            _ => drop(self.call(&["LMOVE", &own_list, QUEUE, "RIGHT", "LEFT"])),
        }
    }

    fn add_job(&mut self) {
        // A worker may receive the job before its producer receives the reply.
        let job = self.unique_name("job");
        self.shared.jobs.lock().unwrap().insert(job.clone(), None);
        let is_acknowledged = self.call(&["RPUSH", QUEUE, &job]).is_some();
        let mut jobs = self.shared.jobs.lock().unwrap();
        if jobs.remove(&job).is_some() && is_acknowledged {
            jobs.insert(job, Some(Instant::now()));
        }
    }

    fn use_lock(&mut self, at: usize) {
        let (shared, key) = (Arc::clone(&self.shared), format!("lock:{at}"));
        let lock = || shared.locks[at].lock().unwrap();
        if let Some(owner) = self.held.take() {
            lock().holder.take_if(|(holder, _)| *holder == owner);
            self.call(&["EVAL", RELEASE, "1", &key, &owner]);
            return;
        }
        let (owner, ttl) = (self.unique_name("owner"), LOCK_TTL.as_millis().to_string());
        let (earlier_token, sent) = (lock().highest_token, Instant::now());
        let reply = self.call(&["EVAL", ACQUIRE, "2", &key, &format!("token:{at}"), &owner, &ttl]);
        let Some(Value::Integer(token)) = reply else { return };

        let mut lock = lock();
        let (now, valid_until) = (Instant::now(), sent + LOCK_TTL - CLOCK_MARGIN);
        let mut violation = None;
        if token <= earlier_token || token == lock.highest_token {
            violation = Some(format!("{key} has the token {token} after {}", lock.highest_token));
            lock.highest_token = token;
        }
        let previous_grant = lock.granted.unwrap_or(now);
        if token >= lock.highest_token {
            (lock.highest_token, lock.granted) = (token, Some(now));
        }
        // After a late reply, the lock may have expired and have another holder.
        if now < valid_until
            && let Some((other, until)) = lock.holder.replace((owner.clone(), valid_until))
            && now < until
        {
            violation = Some(format!("{key} is held by both {other} and {owner}"));
        }
        match violation {
            Some(text) => shared.record().add_violation(Violation::Lock, previous_grant, &text),
            None => shared.record().add_check("locks granted"),
        }
        self.held = Some(owner);
    }
}

fn worker_list(worker: u32) -> String {
    format!("{QUEUE}:{worker}")
}

/// The running clients.
pub(crate) struct Workload {
    shared: Arc<Shared>,
    generator: Option<Generator>,
    /// Its requests are not measured.
    auditor: Client,
}

impl Workload {
    pub(crate) fn start(route: &Route, settings: Settings) -> Self {
        let locks = settings.clients_per_kind().div_ceil(CLIENTS_PER_LOCK);
        let shared = Arc::new(Shared {
            settings,
            padding: value_of(settings.session_bytes),
            record: Mutex::default(),
            sessions: Mutex::default(),
            jobs: Mutex::default(),
            locks: (0..locks).map(|_| Mutex::default()).collect(),
        });
        let count = settings.clients_per_kind() * 3;
        let pace = Pace::Open(Duration::from_secs(count.into()) / settings.rate);
        let generator = Generator::start(count, pace, |number| {
            let (shared, client) = (Arc::clone(&shared), Client::new(route.clone(), number.into()));
            let mut user =
                User { shared, client, number, step: 0, due: Instant::now(), held: None };
            move |due| {
                user.take_step(due);
                1
            }
        });
        let auditor = Client::new(route.clone(), count.into());
        Self { shared, generator: Some(generator), auditor }
    }

    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.shared.record()
    }

    /// Checks that each acknowledged job has reached a worker, or is still in a list.
    pub(crate) fn audit_jobs(&mut self) -> Fallible<()> {
        let workers = 0..self.shared.settings.clients_per_kind();
        let keys: Vec<_> = workers.map(worker_list).chain([QUEUE.to_owned()]).collect();
        let (count, started) = (keys.len().to_string(), Instant::now());
        let mut args = vec!["EVAL", READ_LISTS, &count];
        args.extend(keys.iter().map(String::as_str));
        let Some(Value::Array(lists)) = self.auditor.call(&args).reply else {
            return Err("cannot read the queue".into());
        };
        let mut stored = HashSet::new();
        for list in &lists {
            let Value::Array(jobs) = list else { return Err(format!("not a list: {list}").into()) };
            stored.extend(jobs.iter().filter_map(Value::text));
        }
        self.shared.jobs.lock().unwrap().retain(|job, acknowledged| match *acknowledged {
            Some(time) if time < started && !stored.contains(job.as_str()) => {
                self.shared.report_lost(job, time);
                false
            }
            _ => true,
        });
        Ok(())
    }

    /// Stops the clients, and checks the remaining jobs and sessions and the preloaded keys.
    pub(crate) fn finish(&mut self) -> Fallible<()> {
        if let Some(generator) = self.generator.take() {
            generator.stop();
        }
        self.audit_jobs()?;
        let sessions = std::mem::take(&mut *self.shared.sessions.lock().unwrap());
        for session in sessions {
            let reply = self.auditor.call(&["GET", &session.key]).reply;
            if self.shared.is_lost(&session, &reply.ok_or("cannot read a session")?) {
                self.shared.report_lost(&session.key, session.acknowledged);
            }
        }
        for keys in self.shared.settings.preload_batches() {
            let args: Vec<_> = ["EXISTS"].into_iter().chain(keys.iter().map(|it| &**it)).collect();
            let found = self.auditor.call(&args).reply.ok_or("cannot read the preloaded keys")?;
            if found != Value::Integer(keys.len() as i64) {
                return Err(format!("preloaded keys from {} on are lost", keys[0]).into());
            }
        }
        Ok(())
    }
}
