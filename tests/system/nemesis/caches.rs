//! Client-side caching check: a tracking client is told of every change after its read, and only
//! rarely of another.
//!
//! Each client uses a new key for every step. It writes the key through a second connection, reads
//! it in one of several ways, and changes it again. A later linearizable read on the tracking
//! connection must then find the invalidation delivered, unless the connection is closed. No client
//! flushes, so an invalidation of all keys is always wrong.
//!
//! Through a proxy, the connection must stay open. REDIRECT is left out, because it cannot move. A
//! move invalidates all keys of a BCAST client.

use std::fmt;
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use raftkv_test_support::process::client::{Resp, Value, encode};
use raftkv_test_support::random::Random;

use super::clients::Round;
use super::deadline::Deadline;
use super::places::Places;
use super::record::Shared;

const CLIENTS: u32 = 3;
/// A tracking connection outlasts most faults. A writer soon tries another node.
const READER_TIMEOUT: Duration = Duration::from_secs(4);
const WRITER_TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(20);
/// A client then changes its node and its options.
const STEPS_PER_CONNECTION: usize = 20;
const BARRIER_ATTEMPTS_MAX: usize = 200;
/// A node that is cut off or lags invalidates unchanged keys, so faults cause some of those.
const EXTRA_PERCENT_MAX: u64 = 10;
const EXTRA_ALLOWANCE: u64 = 10;

/// The options of CLIENT TRACKING. The client completes the last two.
const OPTIONS: [&str; 6] = ["", " NOLOOP", " OPTIN", " OPTOUT", " BCAST PREFIX", " REDIRECT"];

/// The position of a request's write, if it has one, relative to its read of the value `old`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writes {
    Nothing,
    BeforeRead,
    AfterRead,
}

/// Commands are separated by semicolons. With OPTIN, CLIENT CACHING precedes the one with a `+`.
const REQUESTS: [(&str, Writes); 9] = [
    ("+GET KEY", Writes::Nothing),
    ("+MULTI;PTTL KEY;GET KEY;EXEC", Writes::Nothing),
    ("+EVAL_RO return(redis.call('GET',KEYS[1])) 1 KEY", Writes::Nothing),
    ("SET KEY old;+GET KEY", Writes::BeforeRead),
    ("+MULTI;SET KEY old;GET KEY;EXEC", Writes::BeforeRead),
    (SCRIPT_THAT_WRITES_FIRST, Writes::BeforeRead),
    (SCRIPT_THAT_WRITES_FIRST, Writes::BeforeRead),
    ("+MULTI;GET KEY;SET KEY new;EXEC", Writes::AfterRead),
    ("+EVAL return{redis.call('GET',KEYS[1]),redis.call('DEL',KEYS[1])} 1 KEY", Writes::AfterRead),
];
/// Lock libraries take a lock like this.
const SCRIPT_THAT_WRITES_FIRST: &str =
    "+EVAL return{redis.call('SET',KEYS[1],'old'),redis.call('GET',KEYS[1])} 1 KEY";

/// Totals of a run.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// The changes after a read that were reported.
    reported: u64,
    /// The reads that no change followed for a while, and those of them that were invalidated.
    quiet: u64,
    extra: u64,
}

impl Counts {
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.extra > EXTRA_ALLOWANCE + self.quiet * EXTRA_PERCENT_MAX / 100 {
            return Err(format!("caches: too many invalidations without a change: {self}"));
        }
        Ok(())
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reported, quiet, extra } = self;
        write!(f, "{reported} changes reported; {extra} of {quiet} unchanged keys invalidated")
    }
}

/// The tracking clients of a round.
pub(crate) struct CachingClients {
    deadline: Deadline,
    threads: Vec<JoinHandle<Result<Counts, String>>>,
}

impl CachingClients {
    pub(crate) fn start(seed: u64, round: Round, places: &Places, record: &Shared) -> Self {
        let deadline = Deadline::default();
        let threads = (0..CLIENTS).map(|number| {
            // The watchers follow only keys that begin with the round's prefix.
            let prefix = format!("cached-by-{number}{}", round.prefix());
            let client = Client {
                random: Random::for_part(seed, &prefix),
                prefix,
                places: places.clone(),
                deadline: deadline.clone(),
                writer: None,
                steps: 0,
                counts: Counts::default(),
            };
            record.spawn(move || client.run())
        });
        Self { threads: threads.collect(), deadline }
    }

    pub(crate) fn finish(self, totals: &mut Counts) -> Result<(), String> {
        self.deadline.set();
        for thread in self.threads {
            let counts = thread.join().expect("a tracking client panicked")?;
            totals.reported += counts.reported;
            totals.quiet += counts.quiet;
            totals.extra += counts.extra;
        }
        Ok(())
    }
}

/// Why a tracking connection is given up.
enum End {
    /// It is closed or silent, and a real client would drop its cache.
    Lost,
    Violation(String),
}

/// A tracking connection, and the state of the one key that it caches.
struct Cache {
    resp: Resp,
    /// The connection that receives the invalidations, with REDIRECT.
    target: Option<Resp>,
    options: &'static str,
    has_proxies: bool,
    /// A proxy that moves cannot name the keys of a broadcast client, or those that a script read.
    may_lose_all_keys: bool,
    key: String,
    is_invalidated: bool,
}

impl Cache {
    /// Sends commands, and returns their replies. Notes the invalidations among them.
    fn ask(&mut self, commands: &str, asks_target: bool) -> Result<Vec<Value>, End> {
        let is_redirected = self.target.is_some();
        self.may_lose_all_keys |= self.has_proxies && commands.contains("EVAL");
        let resp = self.target.as_mut().filter(|_| asks_target).unwrap_or(&mut self.resp);
        let (mut request, mut replies) = (Vec::new(), Vec::new());
        commands.split(';').for_each(|it| encode(&Vec::from_iter(it.split(' ')), &mut request));
        resp.send_raw(&request).map_err(|_| End::Lost)?;
        while replies.len() < commands.split(';').count() {
            match resp.receive().map_err(|_| End::Lost)? {
                Value::Push(parts) if parts[1] == Value::Null => {
                    if !self.may_lose_all_keys {
                        let what = "all keys were invalidated without a flush";
                        return Err(End::Violation(what.into()));
                    }
                    self.is_invalidated = true;
                }
                // Only the closing of the target breaks the redirection.
                Value::Push(parts) if parts[0].text() != Some("invalidate") => {
                    return Err(End::Lost);
                }
                Value::Push(parts) => self.is_invalidated |= shows(&parts[1], &self.key),
                reply => {
                    // The client caches a value when it arrives. With REDIRECT, it must also honour
                    // an invalidation that has overtaken the value.
                    self.is_invalidated &= is_redirected || !shows(&reply, "old");
                    replies.push(reply);
                }
            }
        }
        Ok(replies)
    }

    /// Returns whether the key is invalidated, once the node has applied all acknowledged writes.
    fn catch_up(&mut self) -> Result<bool, End> {
        for _ in 0..BARRIER_ATTEMPTS_MAX {
            let is_current =
                !self.ask(&format!("EXISTS {}-barrier", self.key), false)?[0].is_error();
            // This also finds a connection that was closed after that reply.
            self.ask("PING", true)?;
            if is_current || self.is_invalidated {
                return Ok(self.is_invalidated);
            }
            sleep(PAUSE);
        }
        Err(End::Lost)
    }
}

/// Returns whether a reply has this string at any depth.
fn shows(value: &Value, text: &str) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| shows(item, text)),
        _ => value.text() == Some(text),
    }
}

struct Client {
    prefix: String,
    places: Places,
    random: Random,
    deadline: Deadline,
    writer: Option<Resp>,
    steps: u64,
    counts: Counts,
}

impl Client {
    fn run(mut self) -> Result<Counts, String> {
        while !self.deadline.is_set() {
            sleep(self.places.scaled(PAUSE));
            let Some(mut cache) = self.connect() else { continue };
            let steps = (0..STEPS_PER_CONNECTION).try_for_each(|_| self.step(&mut cache));
            let what = match steps {
                Err(End::Violation(what)) => what,
                Err(End::Lost) if self.places.has_proxies() => "the connection is lost".into(),
                _ => continue,
            };
            return Err(format!("caches: TRACKING ON{}, {}: {what}", cache.options, cache.key));
        }
        Ok(self.counts)
    }

    fn connect(&mut self) -> Option<Cache> {
        let slot = self.random.pick(&self.places.members());
        let open = || {
            let mut resp = self.places.connect_resp(slot, READER_TIMEOUT).ok()?;
            resp.call(&["HELLO", "3"]).is_ok_and(|reply| !reply.is_error()).then_some(resp)
        };
        let has_proxies = self.places.has_proxies();
        let options = self.random.pick(&OPTIONS[..OPTIONS.len() - usize::from(has_proxies)]);
        let resp = open()?;
        let (mut target, mut argument) = (None, String::new());
        if options == " REDIRECT" {
            let Ok(Value::Integer(id)) = target.insert(open()?).call(&["CLIENT", "ID"]) else {
                return None;
            };
            argument = format!(" {id}");
        } else if options == " BCAST PREFIX" {
            argument = format!(" {}", self.prefix);
        }
        let key = self.prefix.clone();
        let may_lose_all_keys = has_proxies && options == " BCAST PREFIX";
        let mut cache = Cache {
            resp,
            target,
            options,
            has_proxies,
            may_lose_all_keys,
            key,
            is_invalidated: false,
        };
        let commands = format!("READONLY;CLIENT TRACKING ON{options}{argument}");
        let replies = cache.ask(&commands, false).ok()?;
        (!replies[1].is_error()).then_some(cache)
    }

    fn step(&mut self, cache: &mut Cache) -> Result<(), End> {
        sleep(self.places.scaled(PAUSE));
        self.steps += 1;
        let key = format!("{}{}", self.prefix, self.steps);
        (cache.key, cache.is_invalidated) = (key.clone(), false);
        let (request, writes) = self.random.pick(&REQUESTS);
        let opt_in = if cache.options == " OPTIN" { "CLIENT CACHING YES;" } else { "" };
        let commands = request.replace('+', opt_in).replace(" KEY", &format!(" {key}"));
        // An attempt with an unknown outcome could restore the old value at any later time.
        if !self.try_write(&key, "old") {
            return Ok(());
        }
        // The change may also race with the read.
        let is_race = writes == Writes::Nothing && self.random.coin();
        let mut racer = self.writer.take_if(|_| is_race);
        racer.take_if(|writer| writer.send(&["SET", &key, "new"]).is_err());
        let replies = cache.ask(&commands, false)?;
        let has_raced = racer.as_mut().is_some_and(|it| it.receive().is_ok_and(is_ok));
        self.writer = racer.filter(|_| has_raced).or(self.writer.take());
        if replies.iter().any(Value::is_error) || !replies.iter().any(|it| shows(it, "old")) {
            return Ok(());
        }
        let is_changed = has_raced || writes == Writes::AfterRead && cache.options != " NOLOOP";
        if !is_race && !is_changed {
            let is_extra = cache.catch_up()?;
            // A BCAST client is told of its own writes, whether it has read the key or not.
            if cache.options != " BCAST PREFIX" {
                self.counts.quiet += 1;
                self.counts.extra += u64::from(is_extra);
            }
            if is_extra {
                return Ok(());
            }
        }
        while !is_changed && !self.try_write(&key, "new") {
            if self.deadline.is_set() {
                return Err(End::Lost);
            }
            sleep(PAUSE);
        }
        if !cache.catch_up()? {
            return Err(End::Violation(format!("no invalidation for the change after {request}")));
        }
        self.counts.reported += 1;
        Ok(())
    }

    /// Sets a key, and returns whether that was acknowledged. If not, drops the connection.
    fn try_write(&mut self, key: &str, value: &str) -> bool {
        let slot = self.random.pick(&self.places.members());
        let connect = || self.places.connect_resp(slot, WRITER_TIMEOUT).ok();
        self.writer = self.writer.take().or_else(connect);
        self.writer.take_if(|writer| !writer.call(&["SET", key, value]).is_ok_and(is_ok));
        self.writer.is_some()
    }
}

fn is_ok(reply: Value) -> bool {
    reply == Value::Simple("OK".into())
}
