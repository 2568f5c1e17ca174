//! Keyspace notifications: a differential test against redis-server, and commands that it lacks.

use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::keyspace::pubsub::{Audience, ChannelKind, EventSetting, Messages};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Reply};
use raftkv_test_support::http::{self, Condition};
use raftkv_test_support::process::client::Resp;
use raftkv_test_support::random::sample;
use raftkv_test_support::test_each;

use crate::common::{at_level, batch, dump};
use crate::generators;
use crate::keyspace_support::redis::{Pair, can_compare};
use crate::keyspace_support::{Db, Random, seed, split};

/// Every event of Redis 7.0 except `evicted`.
const EVENTS: &str = "append copy_to del expire expired georadiusstore geosearchstore hdel \
    hincrby hincrbyfloat hset incrby incrbyfloat keymiss linsert lpop lpush lrem lset ltrim \
    move_from move_to new persist pfadd rename_from rename_to restore rpop rpush sadd sdiffstore \
    set setbit setrange sinterstore sortstore spop srem sunionstore xadd xdel xgroup-create \
    xgroup-createconsumer xgroup-delconsumer xgroup-destroy xgroup-setid xsetid xtrim zadd \
    zdiffstore zincr zinterstore zpopmax zpopmin zrangestore zrem zremrangebylex zremrangebyrank \
    zremrangebyscore zunionstore";

/// Causes each of [`EVENTS`], and the cases that random commands rarely reach.
const TOUR: &str = "SET s 1 EX 1000; PERSIST s; APPEND s 1; INCR s; INCRBYFLOAT s 1; \
    SETRANGE s 0 x; SETBIT s 99 1; COPY s t; RENAME t s; MOVE s 1; GET s; SET s v PXAT 1; \
    RESTORE s 0 PAYLOAD; RESTORE s 9000000 PAYLOAD REPLACE; RESTORE s 1 PAYLOAD REPLACE ABSTTL; \
    RESTORE s 1 PAYLOAD ABSTTL; PFADD p a; PFMERGE q p; BITOP NOT q p; BITFIELD b SET u8 0 1; \
    HSET h f 1; HINCRBY h f 1; HINCRBYFLOAT h f 1; HDEL h f; HSETNX h f 1; \
    LPUSH l 1 2; RPUSH l 3; LINSERT l AFTER 1 4; LSET l 0 5; SORT l STORE m; LTRIM l 0 -1; \
    LPOP l; RPOP l; LREM l 0 4; RPOPLPUSH l l; RPOPLPUSH l n; LREM n 0 1; \
    SADD e a; SDIFFSTORE f e; SINTERSTORE f e; SUNIONSTORE g e; SMOVE e f a; SPOP f; SREM g a; \
    ZADD z 0 a 0 b 0 c 0 d 0 e 0 f; ZREMRANGEBYLEX z [a [a; ZINCRBY z 1 b; ZDIFFSTORE y 1 z; \
    ZINTERSTORE y 1 z; ZUNIONSTORE y 1 z; ZRANGESTORE y z 0 0; ZPOPMAX z; ZPOPMIN z; ZREM z d; \
    ZREMRANGEBYRANK z 0 0; ZREMRANGEBYSCORE z 0 0; GEOADD z 1 1 a; GEORADIUS z 1 1 1 km STORE y; \
    GEOSEARCHSTORE y z FROMMEMBER a BYRADIUS 1 km; \
    XGROUP CREATE x g 0 MKSTREAM; XREADGROUP GROUP g a STREAMS x >; XADD x 1 f v; \
    XADD x MAXLEN 1 2 f v; XREADGROUP GROUP g a STREAMS x >; XCLAIM x g b 0 2; \
    XAUTOCLAIM x g c 0 0; XGROUP CREATECONSUMER x g d; XGROUP DELCONSUMER x g d; \
    XGROUP DELCONSUMER x g d; XGROUP SETID x g 0; XGROUP DESTROY x g; XDEL x 2; XSETID x 5; \
    XADD x 6 f v; XTRIM x MAXLEN 0; RENAME b x; COPY x h REPLACE; SET y 1 KEEPTTL; \
    RESTORE q 0 PAYLOAD REPLACE; SWAPDB 0 1; FLUSHDB; FLUSHALL";

#[derive(Debug)]
pub(crate) struct Listener;

impl Audience for Listener {
    fn is_listening(&self) -> bool {
        true
    }

    fn receivers(&self, _: ChannelKind, _: &[u8]) -> usize {
        1
    }
}

pub(crate) fn notifying(classes: &str) -> Db {
    notifying_at(FeatureLevel::LATEST, classes)
}

fn notifying_at(level: FeatureLevel, classes: &str) -> Db {
    let mut db = at_level(level);
    db.keyspace.messages().set_audience(Arc::new(Listener));
    let classes = EventSetting::parse(classes.as_bytes()).unwrap();
    assert_eq!(db.execute(AdminEntry::SetNotifiedEvents(classes).batch()), [Reply::Ok]);
    db
}

fn line(channel: &[u8], payload: &[u8]) -> String {
    format!("{} {}", channel.escape_ascii(), payload.escape_ascii())
}

fn take_messages(db: &mut Db) -> Vec<String> {
    let mut messages = Messages::default();
    db.keyspace.messages().drain_into(&mut messages);
    messages.list.iter().map(|message| line(&message.channel, &message.payload)).collect()
}

/// Returns the events of database 0 as `key event, ...`.
pub(crate) fn take_events(db: &mut Db) -> String {
    take_messages(db).join(", ").replace("__keyspace@0__:", "")
}

/// The keyspace and redis-server, each with a subscriber to all channels.
struct Subscribed {
    pair: Pair,
    subscriber: Resp<UnixStream>,
}

impl Subscribed {
    fn new(pair: Pair) -> Self {
        let mut subscriber = pair.redis.connect();
        subscriber.reply_to(&split("PSUBSCRIBE *"));
        Self { pair, subscriber }
    }

    /// Empties both sides and sets `notify-keyspace-events`.
    fn reset(&mut self, classes: &str) {
        // Redis 7.0 lacks the classes `o` and `c`.
        let (level, classes) = match self.pair.is_current() {
            true => (FeatureLevel::LATEST, classes.to_owned()),
            false => (FeatureLevel::V3, classes.replace(['o', 'c'], "")),
        };
        self.pair.db = notifying_at(level, &classes);
        let configure = format!("CONFIG SET notify-keyspace-events {classes}");
        assert_eq!(self.pair.redis.call(&split(&configure)), "OK");
        self.pair.check_line("FLUSHALL");
        self.pair.check_line("SELECT 0");
    }

    fn take_redis_messages(&mut self) -> Vec<String> {
        self.subscriber.send(&["PING"]).unwrap();
        let mut messages = Vec::new();
        while let Reply::Array(parts) = self.subscriber.receive_as().unwrap()
            && let [_, _, Reply::Bulk(channel), Reply::Bulk(payload)] = &parts[..]
        {
            messages.push(line(channel, payload));
        }
        messages
    }

    /// Runs a command on both sides, compares the replies and messages, and returns the messages.
    fn check(&mut self, args: &[Vec<u8>]) -> Vec<String> {
        // Redis publishes the events of MSETEX with a deadline in another order than those of SET.
        let is_deadline = |arg: &Vec<u8>| arg.starts_with(b"EX") || arg.starts_with(b"PX");
        let is_reordered = args[0] == b"MSETEX" && args.iter().any(is_deadline);
        if is_reordered || !can_compare(args, self.pair.is_current()) {
            return Vec::new();
        }
        let reply = self.pair.compare(args);
        let name = args[0].to_ascii_uppercase();
        if name == b"SET" {
            // Redis notices a deadline in the past only at the next access.
            self.pair.redis.call(&["OBJECT".into(), "REFCOUNT".into(), args[1].clone()]);
        }
        let (mut ours, mut theirs) = (take_messages(&mut self.pair.db), self.take_redis_messages());
        // These differences are listed in docs/reference/commands.md.
        if matches!(reply, Reply::Error(_)) || name == b"XREAD" || name.starts_with(b"SORT") {
            ours.retain(|message| !message.contains("keymiss"));
            theirs.retain(|message| !message.contains("keymiss"));
        }
        assert_eq!(ours, theirs, "{}", args.join(&b' ').escape_ascii());
        ours
    }
}

#[test_each("redis-7.0", "redis-8.8")]
fn every_event_has_the_same_class_as_in_redis(server: &str) {
    let mut both = Subscribed::new(Pair::start(server));
    let mut source = Db::new();
    source.run("SET k v");
    let payload = dump(&mut source, "k");
    let mut seen = BTreeSet::new();
    for classes in "KEAnmoc Anm KE EA Kg K$ Kl Ks Kh Kz Kx Ke Kt Kd Kn Km Ko Kc".split(' ') {
        both.reset(classes);
        for mut args in TOUR.split(';').map(split) {
            args.iter_mut().filter(|arg| *arg == b"PAYLOAD").for_each(|arg| *arg = payload.clone());
            seen.extend(both.check(&args));
        }
    }
    let on_keys = seen.iter().filter(|message| message.starts_with("__keyspace@"));
    let events: BTreeSet<_> = on_keys.filter_map(|message| message.rsplit(' ').next()).collect();
    let mut expected: BTreeSet<_> = EVENTS.split(' ').collect();
    if both.pair.is_current() {
        // SET with a deadline in the past now publishes `del`.
        expected.remove("expired");
        expected.extend(["overwritten", "type_changed"]);
    }
    assert_eq!(events, expected);
}

#[test_each("redis-7.0", "redis-8.8")]
fn random_commands_in_several_databases_notify_as_in_redis(server: &str) {
    let mut both = Subscribed::new(Pair::start(server));
    let rounds = std::env::var("ROUNDS").map_or(sample(1000), |rounds| rounds.parse().unwrap());
    let mut random = Random(seed());
    for mut generator in generators::core() {
        both.reset("KEAnmoc");
        let mut messages = 0;
        for round in 0..rounds {
            if round % 12 == 0 {
                both.check(&generators::databases::draw(&mut random));
                if both.pair.compare(&split("DBSIZE")) == Reply::Integer(0) {
                    for args in &generator.setup {
                        both.check(args);
                    }
                }
            }
            messages += both.check(&generator.draw(&mut random)).len();
        }
        assert!(messages > rounds / 10, "{}: only {messages} messages", generator.name);
    }
}

#[test]
fn conditional_commands_notify_only_when_they_write() {
    let mut db = notifying("KA");
    for (command, events) in [
        ("MSET a 1 b 1 c 1", "a set, b set, c set"),
        ("SET a 2 IFEQ 0", ""),
        ("SET a 2 IFEQ 1 PX 50", "a set, a expire"),
        ("DELIFEQ a 1", ""),
        ("DELIFEQ a 2", "a del"),
        ("DELEX b IFNE 1", ""),
        ("DELEX b IFEQ 1", "b del"),
        ("DELEX c", "c del"),
    ] {
        db.run(command);
        assert_eq!(take_events(&mut db), events, "{command}");
    }
}

#[test]
fn http_and_lock_commands_notify_like_their_redis_equivalents() {
    let mut db = notifying("KAnm");
    for (request, events) in [
        (http::get(b"k"), "k keymiss"),
        (http::put(b"k", b"v", None, Condition::None), "k new, k set"),
        (http::put(b"k", b"v", None, Condition::Absent), ""),
        (http::delete(b"k", Condition::None), "k del"),
        (http::delete(b"k", Condition::None), ""),
        (http::put(b"k", b"v", Some(50), Condition::None), "k new, k set, k expire"),
        (batch("lock.extend k other 90"), ""),
        (batch("lock.extend k v 90"), "k expire"),
        (batch("lock.expire k v 0"), "k del"),
    ] {
        db.execute(request);
        assert_eq!(take_events(&mut db), events);
    }
}

#[test]
fn expiry_is_published_in_the_database_that_holds_the_key() {
    let mut db = notifying("Ex");
    db.execute(
        http::put(b"k", b"v", Some(50), Condition::None).in_database(DbIndex::new(3).unwrap()),
    );
    db.script("SWAPDB 3 4 -> OK\n+50");
    assert_eq!(take_messages(&mut db), ["__keyevent@4__:expired k"]);
}

#[test]
fn sort_and_xread_report_one_miss_per_named_key() {
    let mut db = notifying("Km");
    for command in ["RPUSH l 1", "SORT l BY w*", "SORT a STORE b", "XREAD STREAMS x y 0 0"] {
        db.run(command);
    }
    assert_eq!(take_events(&mut db), "a keymiss, x keymiss, y keymiss");
}

#[test]
fn a_no_op_write_is_logged_only_if_it_notifies() {
    for (classes, is_logged) in [("Kl", true), ("Kg", false), ("l", false)] {
        // From level 6, LTRIM always counts as a write.
        let mut db = notifying_at(FeatureLevel::V5, classes);
        db.run("RPUSH l a");
        let dry_run = db.keyspace.dry_run(&batch("LTRIM l 0 -1"), EntryHeader::new(db.now, 0), 100);
        assert_eq!(dry_run.is_none(), is_logged, "{classes}");
    }
}
