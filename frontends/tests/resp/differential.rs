//! Differential tests against a real redis-server, byte for byte in RESP2 and RESP3: random
//! commands of all types, transactions, protocol switches and blocking commands.
//!
//! `SEED` and `ROUNDS` select other and longer sequences. The shared `comparison` module lists
//! known differences and unordered or random replies. `SELF_DESCRIBING` covers replies that
//! describe the connection.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftkv_frontends::Routing;
use raftkv_frontends::resp::{Options, Server};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Flags, lookup};
use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::redis::{CURRENT, Redis};
use raftkv_test_support::test_each;

use crate::generators::Generator;
use crate::keyspace_support::comparison::{
    await_another_millisecond, clock_ms, has_same_numbers, is_alike, is_same,
};
use crate::keyspace_support::redis::can_compare;
use crate::keyspace_support::{Random, seed, split};
use crate::support::Memory;

type Command = Vec<Vec<u8>>;
type Conversation = Resp<UnixStream>;

const NEW_OPTIONS: [&[u8]; 4] = [b"CLAIM", b"KEEPREF", b"DELREF", b"ACKED"];

/// A redis-server and a raftkv server that receive the same commands.
pub(crate) struct Both {
    redis: Redis,
    server: Arc<Server>,
    kv: Memory,
    pub(crate) pair: Pair,
    is_current: bool,
    /// The number of replies with a known difference.
    known: usize,
    answered_ms: u64,
}

/// Connects to both servers.
pub(crate) struct Pair {
    pub(crate) theirs: Conversation,
    pub(crate) ours: Conversation,
}

impl Pair {
    /// Returns our next reply, and that of Redis.
    fn receive(&mut self) -> (Reply, Reply) {
        (self.ours.receive_as().unwrap(), self.theirs.receive_as().unwrap())
    }
}

/// Begins a conversation with our server, which has a thread of its own as long as it lasts.
fn connect(server: &Arc<Server>) -> Conversation {
    let (near, far) = UnixStream::pair().unwrap();
    far.set_nonblocking(true).unwrap();
    let server = Arc::clone(server);
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (reader, writer) = tokio::net::UnixStream::from_std(far).unwrap().into_split();
            let (peer, local) = ("127.0.0.1:5000".to_owned(), "127.0.0.1:7001".to_owned());
            server.serve_connection(reader, writer, peer, local).await
        })
    });
    Resp::unix(near)
}

impl Both {
    /// Pairs Redis 7.0 with feature level 1, and the current Redis with the latest level.
    fn start(name: &str) -> Self {
        let (redis, is_current) = (Redis::start(name), name == CURRENT);
        let kv = if is_current { Memory::upgraded(Routing::Redirect) } else { Memory::new() };
        let server = Server::new(kv.clone(), Options::default(), 7001);
        let pair = Pair { theirs: redis.connect(), ours: connect(&server) };
        Self { redis, server, kv, pair, is_current, known: 0, answered_ms: 0 }
    }

    /// Generates a random command that the server supports.
    fn draw(&self, generator: &mut Generator, random: &mut Random) -> Command {
        loop {
            let command = generator.draw(random);
            // Arguments are validated before the log, by the current syntax at every level.
            let is_new =
                |word: &Vec<u8>| NEW_OPTIONS.iter().any(|it| word.eq_ignore_ascii_case(it));
            if can_compare(&command, self.is_current)
                && (self.is_current || !command.iter().any(is_new))
            {
                return command;
            }
        }
    }

    /// Compares two replies. Doubles are formatted as by the current Redis at every level.
    fn compare(&mut self, command: &[Vec<u8>], ours: &Reply, theirs: &Reply) {
        if self.is_current || !has_same_numbers(ours, theirs) {
            self.known += usize::from(!is_same(command, ours, theirs));
        }
    }

    fn connect(&self) -> Pair {
        Pair { theirs: self.redis.connect(), ours: connect(&self.server) }
    }

    /// Selects the protocol on both servers, and compares the replies.
    fn hello(&mut self, protocol: &str) {
        let hello = split(&format!("HELLO {protocol}"));
        let (theirs, ours) = (self.pair.theirs.reply_to(&hello), self.pair.ours.reply_to(&hello));
        assert!(is_alike(&ours, &theirs), "{ours:?}\n{theirs:?}");
    }

    /// Sends one command to both servers.
    fn check(&mut self, command: &[Vec<u8>]) {
        await_another_millisecond(command, self.answered_ms);
        self.kv.set_time(clock_ms());
        let theirs = self.pair.theirs.reply_to(command);
        self.answered_ms = clock_ms();
        let ours = self.pair.ours.reply_to(command);
        if self.pair.ours.raw() != self.pair.theirs.raw() {
            self.compare(command, &ours, &theirs);
        }
    }

    pub(crate) fn check_line(&mut self, line: &str) {
        self.check(&split(line));
    }

    /// Sends one transaction to both servers.
    fn transact(&mut self, commands: &[Command]) {
        commands.iter().for_each(|command| await_another_millisecond(command, self.answered_ms));
        self.check_line("MULTI");
        commands.iter().for_each(|command| self.check(command));
        self.kv.set_time(clock_ms());
        let exec = split("EXEC");
        let (theirs, ours) = (self.pair.theirs.reply_to(&exec), self.pair.ours.reply_to(&exec));
        self.answered_ms = clock_ms();
        if self.pair.ours.raw() == self.pair.theirs.raw() {
            return;
        }
        let (Reply::Array(ours), Reply::Array(theirs)) = (&ours, &theirs) else {
            panic!("{commands:?}\n{ours:?}\n{theirs:?}");
        };
        assert_eq!(ours.len(), theirs.len(), "{commands:?}");
        for (command, (ours, theirs)) in commands.iter().zip(ours.iter().zip(theirs)) {
            self.compare(command, ours, theirs);
        }
    }
}

/// Returns whether a command may wait: alone it would wait on both sides, in a transaction it does
/// not.
fn may_wait(command: &[Vec<u8>]) -> bool {
    let is_blocking = lookup(&command[0]).unwrap().flags.contains(Flags::BLOCKING);
    let says_block = command.iter().any(|word| word.eq_ignore_ascii_case(b"block"));
    is_blocking && (says_block || !command[0].starts_with(b"X"))
}

/// Generates random commands for each type in turn.
fn check_random(mut both: Both, protocol: &str) {
    let rounds = std::env::var("ROUNDS").ok().and_then(|rounds| rounds.parse().ok());
    let rounds: usize = rounds.unwrap_or(1_500);
    let mut random = Random(seed());
    both.hello(protocol);
    for mut generator in crate::generators::core() {
        both.check_line("FLUSHALL");
        generator.setup.iter().for_each(|command| both.check(command));
        for _ in 0..rounds {
            let command = both.draw(&mut generator, &mut random);
            match random.below(12) {
                0 => {
                    let more = (0..random.below(3)).map(|_| both.draw(&mut generator, &mut random));
                    let commands: Vec<_> = more.chain([command.clone()]).collect();
                    both.transact(&commands);
                }
                _ if may_wait(&command) => both.transact(&[command]),
                _ => both.check(&command),
            }
            // Stored distances differ in their last digits, because the sine implementations
            // differ.
            if generator.name == "geo" {
                both.check_line("DEL dist");
            }
        }
        println!("{}: {} replies in all differ in known ways", generator.name, both.known);
    }
}

#[test_each("redis-7.0", "redis-8.8")]
fn random_commands_are_answered_byte_for_byte_in_resp2(server: &str) {
    check_random(Both::start(server), "2");
}

#[test_each("redis-7.0", "redis-8.8")]
fn random_commands_are_answered_byte_for_byte_in_resp3(server: &str) {
    check_random(Both::start(server), "3");
}

/// Returns the keys that a command names.
fn keys(command: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let args: Vec<&[u8]> = command[1..].iter().map(Vec::as_slice).collect();
    let spec = lookup(&command[0]).unwrap();
    spec.keys(&args).filter_map(|place| args.get(place)).map(|key| key.to_vec()).collect()
}

/// A command aborts the transactions that watch its keys if it does so in Redis, except where Redis
/// aborts without a change or misses one.
#[test_each("redis-7.0", "redis-8.8")]
fn watched_keys_are_touched_by_the_same_commands(server: &str) {
    let mut both = Both::start(server);
    let mut random = Random(seed());
    let (mut touched, mut known) = (0, 0);
    for mut generator in crate::generators::core() {
        both.check_line("FLUSHALL");
        generator.setup.iter().for_each(|command| both.check(command));
        for _ in 0..500 {
            let command = both.draw(&mut generator, &mut random);
            let keys = keys(&command);
            if keys.is_empty() || may_wait(&command) {
                continue;
            }
            let ours = &mut both.pair.ours;
            let before = likeness(ours, &keys);
            both.check(&[split("WATCH"), keys.clone()].concat());
            both.check(&command);
            both.check_line("MULTI");
            let exec = split("EXEC");
            let (ours, theirs) = (both.pair.ours.reply_to(&exec), both.pair.theirs.reply_to(&exec));
            if ours == theirs {
                touched += usize::from(ours == Reply::NullArray);
                continue;
            }
            let has_changed = likeness(&mut both.pair.ours, &keys) != before;
            assert_eq!(ours == Reply::NullArray, has_changed, "{command:?}");
            known += 1;
        }
    }
    assert!(touched > 10 * known, "{touched} alike, {known} in known ways not");
}

/// Returns the values and expiry times of the keys.
fn likeness(conversation: &mut Conversation, keys: &[Vec<u8>]) -> Vec<Reply> {
    let call = |name: &str, key: &Vec<u8>| [split(name), vec![key.clone()]].concat();
    let calls = keys.iter().flat_map(|key| [call("DUMP", key), call("PEXPIRETIME", key)]);
    calls.map(|command| conversation.reply_to(&command)).collect()
}

/// Each line is one session, with `|` between its commands.
const CONVERSATIONS: &[&str] = &[
    // A protocol change applies to all later replies.
    "HSET h a 1|HGETALL h|HELLO 3|HGETALL h|GET none|HELLO 2|HGETALL h|GET none|HELLO 3|RESET|GET n",
    "HELLO|HELLO 3|HELLO|HELLO 4|HELLO x|HELLO 2 nonsense|HELLO 3 SETNAME a AUTH default x|PING",
    "HELLO 3 SETNAME me|CLIENT GETNAME|HELLO 2 SETNAME|CLIENT GETNAME|HELLO 4 SETNAME you|GET none",
    // In a transaction it applies to the later elements.
    "HSET h a 1|ZADD z 1.5 m|MULTI|HGETALL h|HELLO 3|HGETALL h|GET none|ZSCORE z m|EXEC|HGETALL h",
    "HELLO 3|MULTI|HGETALL h|ZSCORE z m|HELLO 2|HGETALL h|GET none|ZSCORE z m|EXEC|HGETALL h",
    "MULTI|GET none|HELLO 9|GET none|HELLO 3|GET none|HELLO 2|GET none|EXEC",
    "HELLO 3|MULTI|SMEMBERS none|HELLO 2|INCR h|SMEMBERS none|EXEC|SMEMBERS none",
    // Replies to session commands keep their position.
    "MULTI|PING|SET a 1|ECHO b|GET a|CLIENT GETNAME|CLIENT SETNAME x|CLIENT GETNAME|EXEC",
    "HELLO 3|MULTI|CLIENT TRACKINGINFO|CONFIG GET maxmemory|COMMAND GETKEYS get a|SELECT 0|EXEC",
    // Aborted and discarded transactions.
    "HELLO 3|WATCH w|SET w 1|MULTI|PING|EXEC|MULTI|EXEC|EXEC|DISCARD|MULTI|DISCARD|UNWATCH",
    "WATCH w|SET w 1|MULTI|PING|EXEC|MULTI|EXEC|EXEC|DISCARD|MULTI|DISCARD|UNWATCH",
    "HELLO 3|MULTI|nonsense x|GET|EXEC|MULTI|MULTI|WATCH a|EXEC|MULTI|RESET|GET none|EXEC",
    // Blocking commands that get an element.
    "HELLO 3|RPUSH l a b c|BLPOP none l 0|BRPOP l 0|BLMOVE l m LEFT RIGHT 0|LRANGE m 0 -1|DEL m",
    "RPUSH l a b c|BLPOP none l 0|BRPOP l 0|BRPOPLPUSH l m 0|BLMPOP 0 2 l m LEFT COUNT 9",
    "HELLO 3|ZADD z 1 a 2.5 b 3 c 4 d|BZPOPMIN none z 0|BZPOPMAX z 0|BZMPOP 0 1 z MIN COUNT 9",
    "ZADD z 1 a 2.5 b 3 c 4 d|BZPOPMIN none z 0|BZPOPMAX z 0|BZMPOP 0 1 z MIN COUNT 9",
    // Blocking commands that get none, alone and in a transaction.
    "HELLO 3|BLPOP n 0.01|BRPOP n 0.01|BLMOVE n m LEFT LEFT 0.01|BRPOPLPUSH n m 0.01|\
     BLMPOP 0.01 1 n LEFT|BZPOPMIN n 0.01|BZPOPMAX n 0.01|BZMPOP 0.01 1 n MIN|\
     XREAD BLOCK 5 STREAMS n $|XGROUP CREATE s g $ MKSTREAM|XREADGROUP GROUP g c BLOCK 5 STREAMS s >",
    "BLPOP n 0.01|BRPOP n 0.01|BLMOVE n m LEFT LEFT 0.01|BRPOPLPUSH n m 0.01|\
     BLMPOP 0.01 1 n LEFT|BZPOPMIN n 0.01|BZPOPMAX n 0.01|BZMPOP 0.01 1 n MIN|\
     XREAD BLOCK 5 STREAMS n $|XGROUP CREATE s g $ MKSTREAM|XREADGROUP GROUP g c BLOCK 5 STREAMS s >",
    "HELLO 3|MULTI|BLPOP n 0|BLMOVE n m LEFT LEFT 0|BRPOPLPUSH n m 0|BLMPOP 0 1 n LEFT|BZPOPMIN n 0|\
     BZMPOP 0 1 n MIN|XREAD BLOCK 0 STREAMS n $|EXEC",
    "MULTI|BLPOP n 0|BLMOVE n m LEFT LEFT 0|BRPOPLPUSH n m 0|BLMPOP 0 1 n LEFT|BZPOPMIN n 0|\
     BZMPOP 0 1 n MIN|XREAD BLOCK 0 STREAMS n $|EXEC",
    // Other session commands.
    "HELLO 3|CLIENT ID|CLIENT INFO|CLIENT LIST|CLIENT LIST ID 999|CLIENT GETREDIR|INFO server|\
     CLIENT TRACKING ON BCAST PREFIX a PREFIX b NOLOOP|CLIENT TRACKINGINFO|CLIENT GETREDIR|\
     CLIENT TRACKING OFF|CLIENT NO-EVICT ON|CLIENT UNBLOCK 999|CLIENT KILL ID 999|CLIENT PAUSE 0|\
     CLIENT UNPAUSE|LOLWUT VERSION 7|TIME|DBSIZE|WAIT 0 1|RANDOMKEY|PING|PING x|ECHO x|AUTH x",
    "CLIENT ID|CLIENT INFO|CLIENT LIST|CLIENT LIST ID 999|CLIENT GETREDIR|CLIENT TRACKINGINFO|\
     INFO server|LOLWUT VERSION 7|TIME|DBSIZE|RANDOMKEY|PING|PING x|CLIENT UNBLOCK 999",
    "HELLO 3|CONFIG GET maxmemory|CONFIG GET nosuch|CONFIG SET maxmemory 0|\
     CONFIG RESETSTAT|CONFIG SET nosuch 1|CONFIG nosuch|\
     COMMAND COUNT|COMMAND INFO nosuch|COMMAND DOCS nosuch|COMMAND GETKEYSANDFLAGS get a",
    "HELLO 3|SET s v|OBJECT ENCODING s|OBJECT ENCODING none|OBJECT FREQ none|OBJECT REFCOUNT none|\
     MEMORY USAGE none|MEMORY USAGE s|DUMP none|TYPE none|TTL none|EXPIRETIME s|SCAN 0|\
     SORT none|SORT_RO none|LCS s s IDX WITHMATCHLEN|LCS s s LEN|LCS s s|GETEX none|GETDEL none",
    "HELLO 3|CLIENT REPLY SKIP|PING|ECHO a|CLIENT REPLY OFF|PING|CLIENT REPLY ON|ECHO b|QUIT",
];

/// Commands that describe the connection, the node or the cluster. Only the shape of their replies
/// is compared.
const SELF_DESCRIBING: &[&str] = &[
    "HELLO",
    "CLIENT ID",
    "CLIENT INFO",
    "CLIENT LIST",
    "INFO",
    "TIME",
    "COMMAND COUNT",
    "WAIT",
    "LOLWUT",
    "MEMORY USAGE",
    "OBJECT REFCOUNT",
];

/// Returns whether a reply equals Redis', or only describes the server.
fn agrees(call: &str, ours: &Reply, theirs: &Reply) -> bool {
    let is_own = SELF_DESCRIBING.iter().any(|own| call.starts_with(own));
    ours == theirs || is_own && is_alike(ours, theirs)
}

#[test_each("redis-7.0", "redis-8.8")]
fn scripted_sessions_match_redis(server: &str) {
    let mut both = Both::start(server);
    for conversation in CONVERSATIONS {
        both.pair = both.connect();
        both.check_line("FLUSHALL");
        both.kv.set_time(clock_ms());
        let calls: Vec<&str> = conversation.split('|').collect();
        for call in &calls {
            both.pair.theirs.send(&split(call)).unwrap();
            both.pair.ours.send(&split(call)).unwrap();
        }
        check_replies(&mut both.pair, &calls);
    }
}

/// Compares the replies to calls. CLIENT REPLY among them decides which have one.
fn check_replies(pair: &mut Pair, calls: &[&str]) {
    let mut queued: Vec<&str> = Vec::new();
    let (mut is_silent, mut is_skipped) = (false, false);
    for call in calls {
        is_silent = (is_silent || *call == "CLIENT REPLY OFF") && *call != "CLIENT REPLY ON";
        let is_next_skipped = *call == "CLIENT REPLY SKIP";
        if is_silent || std::mem::replace(&mut is_skipped, is_next_skipped) || is_next_skipped {
            continue;
        }
        let (ours, theirs) = pair.receive();
        let is_same = match (&ours, &theirs) {
            _ if pair.ours.raw() == pair.theirs.raw() => true,
            (Reply::Array(ours), Reply::Array(theirs)) if *call == "EXEC" => {
                let mut replies = queued.iter().zip(ours.iter().zip(theirs));
                ours.len() == theirs.len()
                    && replies.all(|(call, (ours, theirs))| agrees(call, ours, theirs))
            }
            _ => agrees(call, &ours, &theirs),
        };
        let text = |raw: &[u8]| raw.escape_ascii().to_string();
        let (ours_raw, theirs_raw) = (text(pair.ours.raw()), text(pair.theirs.raw()));
        assert!(is_same, "{calls:?}\n{call}\n ours: {ours_raw}\nredis: {theirs_raw}");
        match theirs {
            Reply::Simple("QUEUED") => queued.push(*call),
            _ => queued.clear(),
        }
    }
}

/// Blocking commands that another client's write unblocks.
const SERVED: &[(&str, &str)] = &[
    ("BLPOP n k 0", "RPUSH k a b"),
    ("BRPOP k n 0", "RPUSH k a b"),
    ("BLMOVE k m LEFT RIGHT 0", "RPUSH k a b"),
    ("BRPOPLPUSH k m 0", "LPUSH k a"),
    ("BLMPOP 0 2 n k LEFT COUNT 2", "RPUSH k a b c"),
    ("BZPOPMIN k n 0", "ZADD k 1.5 a 2 b"),
    ("BZPOPMAX n k 0", "ZADD k 1.5 a inf b"),
    ("BZMPOP 0 2 n k MIN COUNT 2", "ZADD k 1 a 2.5 b 3 c"),
    ("XREAD BLOCK 0 STREAMS k $", "XADD k 1-1 f v"),
    ("XREAD COUNT 1 BLOCK 0 STREAMS n k 0 0", "XADD k 1-1 f v"),
    ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s 1-1 f v"),
    ("XREADGROUP GROUP g c NOACK BLOCK 0 STREAMS s >", "XADD s 1-1 f v g w"),
    ("BLPOP k 0", "CLIENT UNBLOCK * ERROR"),
    ("BZMPOP 0 2 n k MIN", "CLIENT UNBLOCK * TIMEOUT"),
    ("XREAD BLOCK 0 STREAMS k 0", "CLIENT UNBLOCK *"),
];

#[test_each("redis-7.0", "redis-8.8")]
fn blocking_commands_match_redis(server: &str) {
    let mut both = Both::start(server);
    for protocol in ["2", "3"] {
        for (call, served_by) in SERVED {
            both.check_line("FLUSHALL");
            both.check_line("XGROUP CREATE s g $ MKSTREAM");
            let mut waiting = both.connect();
            let mut ids = Vec::new();
            for conversation in [&mut waiting.theirs, &mut waiting.ours] {
                conversation.reply_to(&split(&format!("HELLO {protocol}")));
                let Reply::Integer(id) = conversation.reply_to(&split("CLIENT ID")) else {
                    panic!()
                };
                ids.push(id.to_string());
                conversation.send(&split(call)).unwrap();
            }
            for conversation in [&mut both.pair.theirs, &mut both.pair.ours] {
                await_blocked(conversation);
            }
            let theirs = both.pair.theirs.reply_to(&split(&served_by.replace('*', &ids[0])));
            let ours = both.pair.ours.reply_to(&split(&served_by.replace('*', &ids[1])));
            assert_eq!(ours, theirs, "{served_by}");
            let (ours, theirs) = waiting.receive();
            assert_eq!(ours, theirs, "{call} in RESP{protocol}");
            assert_eq!(waiting.ours.raw(), waiting.theirs.raw(), "{call} in RESP{protocol}");
        }
    }
}

/// Waits until another client is blocked.
fn await_blocked(conversation: &mut Conversation) {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let (Reply::Bulk(info) | Reply::Verbatim(info)) =
            conversation.reply_to(&split("INFO clients"))
        else {
            panic!("INFO is text");
        };
        if String::from_utf8_lossy(&info).contains("blocked_clients:1\r\n") {
            return;
        }
        assert!(Instant::now() < deadline, "nobody waits");
        std::thread::yield_now();
    }
}
