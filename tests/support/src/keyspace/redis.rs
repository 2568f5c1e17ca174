//! Differential testing: runs the same commands on a real redis-server and on the keyspace.

use raftkv_storage::keyspace::command::{Flags, lookup};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Reply};

use super::comparison::{await_another_millisecond, clock_ms, flat_as, is_same};
use super::{Db, show, split};
use crate::process::redis::{Redis, SYSTEM};
use crate::random::{Random, sample, seed};

/// Returns whether a command, or one of its options, is newer than Redis 7.0.
fn is_new(command: &[Vec<u8>]) -> bool {
    let Some(spec) = lookup(&command[0]) else { return false };
    let args: Vec<&[u8]> = command[1..].iter().map(Vec::as_slice).collect();
    let options = match spec.name {
        "delex" | "keyversion" => return true,
        "zrank" | "zrevrank" => return args.len() > 2,
        "set" => "IFEQ IFNE IFDEQ IFDNE",
        "bitop" => "DIFF DIFF1 ANDOR ONE",
        "scan" | "hscan" | "zscan" => "WITHTYPE NOVALUES NOSCORES",
        "zinter" | "zinterstore" | "zunion" | "zunionstore" => "COUNT",
        "geosearch" | "geosearchstore" => "BYPOLYGON",
        "xadd" | "xtrim" => "KEEPREF DELREF ACKED IDMP IDMPAUTO",
        "xread" => "+",
        "xreadgroup" => "CLAIM",
        _ => return spec.required_level(&args) >= FeatureLevel::V4,
    };
    options.split(' ').any(|it| args.iter().any(|arg| arg.eq_ignore_ascii_case(it.as_bytes())))
}

/// Returns whether the current Redis, or else Redis 7.0, is a reference for a command.
pub fn can_compare(command: &[Vec<u8>], is_current: bool) -> bool {
    // The current Redis truncates the index of LSET to 32 bits, and so sets another element.
    let is_truncated = command[0] == b"LSET" && command.get(2).is_some_and(|it| it.len() > 9);
    if is_current { !is_truncated } else { !is_new(command) }
}

/// A Redis server and a keyspace that receive the same commands.
pub struct Pair {
    pub redis: Redis,
    pub db: Db,
    /// How many replies differed in ways that are known.
    pub known: usize,
    /// When Redis last answered.
    answered_ms: u64,
    selected: DbIndex,
}

impl Pair {
    /// Pairs Redis 7.0 with feature level 1, and any other server with the latest level.
    pub fn start(server: &str) -> Self {
        Self::of(Redis::start(server), if server == SYSTEM { Db::new() } else { Db::upgraded() })
    }

    pub fn of(redis: Redis, db: Db) -> Self {
        Self { redis, db, known: 0, answered_ms: 0, selected: DbIndex::ZERO }
    }

    /// Returns whether the keyspace behaves like the current Redis, and not like 7.0.
    pub fn is_current(&self) -> bool {
        self.db.keyspace.cluster().level >= FeatureLevel::V4
    }

    /// Runs a command on both sides and compares the replies. Skips it unless [`can_compare`].
    pub fn check(&mut self, args: &[Vec<u8>]) {
        if can_compare(args, self.is_current()) {
            self.compare(args);
        }
    }

    /// As [`Pair::check`], and returns our reply.
    pub fn compare(&mut self, args: &[Vec<u8>]) -> Reply {
        await_another_millisecond(args, self.answered_ms);
        // Both sides use the real clock.
        self.db.now = clock_ms();
        let spec = lookup(&args[0]).expect("a command of ours");
        let theirs = match spec.flags.contains(Flags::BLOCKING) {
            true => self.attempt(args),
            false => self.redis.reply_to(args),
        };
        self.answered_ms = clock_ms();
        let slices: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let ours = match slices[..] {
            [b"SELECT", number] => {
                DbIndex::parse(number).map(|db| self.selected = db).err().unwrap_or(Reply::Ok)
            }
            _ => flat_as(self.db.call_in(self.selected, &slices), self.is_current()),
        };
        self.known += usize::from(!is_same(args, &ours, &theirs));
        ours
    }

    /// Sends Redis a command inside MULTI, where a blocking command replies at once.
    fn attempt(&mut self, args: &[Vec<u8>]) -> Reply {
        self.redis.reply_to(&["MULTI"]);
        let queued = self.redis.reply_to(args);
        match self.redis.reply_to(&["EXEC"]) {
            Reply::Array(mut replies) => replies.pop().expect("a command was queued"),
            _ => queued,
        }
    }

    pub fn check_line(&mut self, line: &str) {
        self.check(&split(line));
    }

    /// Compares all keys with their values and deadlines.
    pub fn check_content(&mut self, all: &[&str]) {
        let Reply::Array(keys) = self.db.call_in(self.selected, &[b"KEYS", b"*"]) else {
            panic!("KEYS is an array")
        };
        // Redis counts expired keys until they are accessed.
        let mut exists: Vec<Vec<u8>> = vec!["EXISTS".into()];
        exists.extend(all.iter().map(|key| key.as_bytes().to_vec()));
        self.check(&exists);
        self.check_line("DBSIZE");
        for key in keys {
            let Reply::Bulk(key) = key else { panic!("keys are bytes") };
            for command in [&["EXPIRETIME"][..], &["TYPE"], &["OBJECT", "ENCODING"]] {
                let command = command.iter().map(|word| word.as_bytes().to_vec());
                self.check(&command.chain([key.to_vec()]).collect::<Vec<_>>());
            }
            let type_name = show(&self.db.call_in(self.selected, &[b"TYPE", &key]));
            let read: &[&str] = match type_name.as_str() {
                "string" => &["GET", "KEY"],
                "hash" => &["HGETALL", "KEY"],
                "list" => &["LRANGE", "KEY", "0", "-1"],
                "set" => &["SMEMBERS", "KEY"],
                "zset" => &["ZRANGE", "KEY", "0", "-1", "WITHSCORES"],
                "stream" => &["XRANGE", "KEY", "-", "+"],
                other => panic!("a type that no test knows how to read: {other}"),
            };
            let word = |word: &&str| if *word == "KEY" { key.to_vec() } else { (*word).into() };
            self.check(&read.iter().map(word).collect::<Vec<_>>());
        }
    }

    /// Runs random commands from the templates `shapes` on both sides and compares the replies.
    /// Every 500 commands, it also compares the content of all keys.
    pub fn check_random(
        &mut self,
        shapes: &[&str],
        keys: &[&str],
        mut fill: impl FnMut(&str, &mut Random) -> Vec<Vec<u8>>,
    ) {
        let rounds = std::env::var("ROUNDS").ok().and_then(|rounds| rounds.parse().ok());
        let rounds: usize = rounds.unwrap_or(sample(10_000));
        let mut random = Random(seed());
        for round in 0..rounds {
            let shape = random.pick(shapes);
            self.check(&fill(shape, &mut random));
            if round % 500 == 0 {
                self.check_content(keys);
            }
        }
        println!("{rounds} commands, of which {} differ in known ways", self.known);
    }
}
