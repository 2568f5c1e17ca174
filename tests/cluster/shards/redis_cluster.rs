//! Comparisons with a real Redis Cluster of three shards, and Redis' own cluster tools.

use std::collections::BTreeMap;
use std::process::Command;

use raftkv_storage::keyspace::command::{self, Spec};
use raftkv_storage::keyspace::slots::Shard;
use raftkv_test_support::keyspace::split;
use raftkv_test_support::process::client::{Resp, Value, encode};
use raftkv_test_support::process::redis::{self, CURRENT, Redis};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Port, assert_says, free_port, run_to_end, wait_until};
use raftkv_test_support::random::Random;
use raftkv_test_support::{generators, needs};

/// Two slots of shard 0, and one of each other shard.
const TAGS: [&str; 4] = ["{b}", "{f}", "{c}", "{a}"];

const LIBRARY: &str = "#!lua name=l
    redis.register_function('f', function(keys, args) return redis.pcall('get', args[1]) end)";

/// A connection to shard 0.
struct Side {
    resp: Resp,
    /// The port and the ID of each shard's master.
    masters: Vec<(u16, String)>,
}

impl Side {
    fn new(ports: impl Iterator<Item = u16>) -> Self {
        let identify = |port| (port, Resp::connect(port).unwrap().say("CLUSTER MYID"));
        let masters = Vec::from_iter(ports.map(identify));
        let mut resp = Resp::connect(masters[0].0).unwrap();
        resp.call(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
        Self { resp, masters }
    }

    fn call(&mut self, words: &[Vec<u8>]) -> String {
        self.resp.send(words).unwrap();
        self.receive()
    }

    /// Returns the MOVED or CROSSSLOT error of a command, which is queued but does not run.
    fn route(&mut self, words: &[Vec<u8>]) -> Option<String> {
        let mut request = b"MULTI\r\n".to_vec();
        encode(words, &mut request);
        request.extend(b"DISCARD\r\n");
        self.resp.send_raw(&request).unwrap();
        let [_, reply, _] = [(); 3].map(|()| self.receive());
        (reply.starts_with("MOVED") || reply.starts_with("CROSSSLOT")).then_some(reply)
    }

    /// Returns the next reply, with shard numbers for addresses and IDs.
    fn receive(&mut self) -> String {
        let mut text = self.resp.receive().unwrap().to_string().replace("localhost", "127.0.0.1");
        for (shard, (port, id)) in self.masters.iter().enumerate() {
            for name in [format!("127.0.0.1:{port}"), format!("127.0.0.1 {port} {id}")] {
                text = text.replace(&name, &format!("shard-{shard}"));
            }
        }
        text
    }
}

fn start_redis_cluster() -> Vec<Redis> {
    let (mut servers, mut buses) = (Vec::<Redis>::new(), Vec::new());
    for shard in Shard::new(0, 3).unwrap().all() {
        let (bus, slots) = (free_port().to_string(), shard.slots());
        let flags = ["--cluster-enabled", "yes", "--cluster-port", &bus];
        let command = Command::new(redis::program(CURRENT, "redis-server"));
        let server = Redis::launch(command, tempfile::tempdir().unwrap(), free_port(), &flags);
        let mut resp = server.connect();
        resp.say(&format!("CLUSTER SET-CONFIG-EPOCH {}", shard.index() + 1));
        resp.say(&format!("CLUSTER ADDSLOTSRANGE {} {}", slots.start(), slots.end()));
        for (other, bus) in servers.iter().zip(&buses) {
            resp.say(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", other.port));
        }
        buses.push(bus);
        servers.push(server);
    }
    let mut first = servers[0].connect();
    wait_until("the Redis Cluster", || first.say("CLUSTER INFO").contains("state:ok"));
    servers
}

/// Commands whose whole replies must be equal.
const CONVERSATION: &str = r##"
    CLUSTER SLOTS; CONFIG GET databases; SET {b} 1; GET {c}; MGET {b} {f}
    MGET {a} {c}; MGET {a}1 {a}2
    CLUSTER COUNTKEYSINSLOT 3300; CLUSTER COUNTKEYSINSLOT 9000; CLUSTER GETKEYSINSLOT 9000 1
    CLUSTER SLOT-STATS SLOTSRANGE 5459 5462; CLUSTER SLOT-STATS ORDERBY key-count LIMIT 1
    READONLY; GET {a}; READWRITE; ASKING; GET {a}; GET {a} x; DBSIZE; KEYS *
    SELECT 0; SELECT 1; SELECT 99; SELECT x; MOVE {b} 1; MOVE {a} 1; SWAPDB 0 1
    COPY {b} {b}2 DB 0; COPY {b} {f}; BLPOP {a} 0; BLPOP {b} {f} 0
    BLMPOP 0 1 {c} LEFT; XREAD BLOCK 0 STREAMS {c} $; XREADGROUP GROUP streams {b} STREAMS {a} >
    MULTI; INCR {b}; INCR {f}; EXEC; EXEC; MULTI; INCR {b}; INCR {a}; INCR {f}; EXEC
    MULTI; DEL {b} {f}; EXEC; MULTI; INCR {b}; DBSIZE; INCR {b}2; EXEC
    MULTI; INCR {f}; DISCARD; MULTI; INCR {b}; SPUBLISH {f} x; EXEC
    WATCH {a}; WATCH {b} {f}; WATCH {f}; UNWATCH; WATCH {b}; MULTI; INCR {b}; EXEC
    SPUBLISH {a} x; SPUBLISH {b} x; SSUBSCRIBE {a}; SSUBSCRIBE {b} {f}; SUNSUBSCRIBE {a}
    MULTI; SUNSUBSCRIBE {b} {a}; DISCARD
    RPUSH {b}l 2; SORT {b}l BY *; SORT {b}l BY {f}*; SORT {b}l BY {b*}; SORT {b}l BY ?{b}*
    SORT {b}l BY nosort; SORT {b}l GET {b}* GET #; SORT_RO {b}l GET *{b}; SORT {b}l GET x
    SORT {b}l GET {}{b}*; SORT {b}l BY {b}*->x; SORT {b}l STORE {f}; SORT {b}l STORE {b}s
    EVAL "return 1" 1 {a}; EVAL "return 1" 2 {b} {f}; FCALL f 1 {c}
    EVAL "#!lua flags=no-cluster\x0areturn 1" 0
    FCALL f 1 {b} {b}2; FCALL f 1 {b} {f}; FCALL f 0 {a}; FCALL f 0 {f}
"##;

fn scripts() -> Vec<Vec<Vec<u8>>> {
    let code = "redis.call('exists', '{b}') return redis.call(unpack(ARGV))";
    let calls = "INCR {b}n;INCR {f}n;INCR {a}n;DEL {b} {f};SELECT 1;SORT {b}l BY *;SPUBLISH {a} x";
    let mut scripts = Vec::new();
    for head in ["", r"#!lua\x0a", r"#!lua flags=allow-cross-slot-keys\x0a"] {
        for (keys, call) in calls.split(';').flat_map(|call| [("0", call), ("1 {b}", call)]) {
            // Only Redis allows this.
            if (head, keys, call) != ("", "1 {b}", "INCR {f}n") {
                scripts.push(split(&format!(r#"EVAL "{head}{code}" {keys} {call}"#)));
            }
        }
    }
    scripts
}

/// Returns a call of every command with keys at fixed positions, and generated calls of all types.
fn calls(random: &mut Random) -> Vec<Vec<Vec<u8>>> {
    let specs = command::all().iter().flat_map(|spec| spec.subcommands.iter().chain([spec]));
    let shortest = |spec: &Spec| {
        let mut words = split(&spec.name.replace('|', " "));
        words.resize(spec.arity.unsigned_abs().into(), b"1".to_vec());
        vec![words; 3]
    };
    let mut calls = Vec::from_iter(specs.filter(|spec| spec.takes_keys()).flat_map(shortest));
    for mut generator in generators::core() {
        calls.extend((0..60).map(|_| generator.draw(random)));
    }
    calls
}

/// Gives random hash tags to the keys that Redis finds. Returns false if it finds none.
fn add_tags(redis: &mut Resp, words: &mut [Vec<u8>], random: &mut Random) -> bool {
    let found = redis.call(&[&split("COMMAND GETKEYS")[..], words].concat()).unwrap();
    let Value::Array(keys) = found else { return false };
    let common = random.pick(&TAGS);
    for word in words.iter_mut().skip(1).filter(|it| keys.contains(&Value::Bulk(it.to_vec()))) {
        let tag = if random.one_in(4) { random.pick(&TAGS) } else { common };
        *word = [tag.as_bytes(), word].concat();
    }
    !keys.is_empty()
}

#[needs("redis-8.8", "slow-tests")]
#[test]
fn slots_and_redirects_match_redis_cluster() {
    let (sharded, servers) = (Sharded::ready(3, 1, &[]), start_redis_cluster());
    let mut ours = Side::new(sharded.all.nodes.iter().map(|it| it.address(Port::Resp).port()));
    let mut theirs = Side::new(servers.iter().map(|server| server.port));
    let mut differences = BTreeMap::new();
    let mut compare = |words: &[Vec<u8>], replies: [String; 2]| {
        if replies[0] != replies[1] {
            differences.insert(words.join(&b' ').escape_ascii().to_string(), replies);
        }
    };
    let lines = CONVERSATION.trim().split([';', '\n']).map(|line| split(line.trim()));
    for words in lines.chain(scripts()) {
        compare(&words, [ours.call(&words), theirs.call(&words)]);
    }
    let (random, mut redirects) = (&mut Random::for_part(1, "slots"), 0);
    for mut words in calls(random) {
        if !add_tags(&mut theirs.resp, &mut words, random) {
            continue;
        }
        let routes = [ours.route(&words), theirs.route(&words)];
        redirects += usize::from(routes[0].is_some());
        // A malformed call may get its syntax error before or after a redirect.
        let is_malformed = |side: &mut Side| side.call(&words).starts_with("ERR ");
        match routes {
            [None, Some(_)] if is_malformed(&mut ours) => {}
            [Some(_), None] if is_malformed(&mut theirs) => {}
            [Some(a), Some(b)] if a == b => compare(&words, [ours.call(&words), b]),
            routes => compare(&words, routes.map(Option::unwrap_or_default)),
        }
    }
    assert!(differences.is_empty(), "raftkv, then Redis: {differences:#?}");
    assert!(redirects > 400, "{redirects}");
}

#[needs("redis-8.8")]
#[test]
fn redis_cli_and_redis_benchmark_work_in_cluster_mode() {
    let sharded = Sharded::ready(3, 1, &[]);
    let port = sharded.all.nodes[1].address(Port::Resp).port();
    let run = |tool: &str, args: &str| {
        let mut command = Command::new(redis::program(CURRENT, tool));
        command.args(format!("-h 127.0.0.1 -p {port} {args}").split(' '));
        let output = run_to_end(command);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for tag in TAGS {
        assert_eq!(run("redis-cli", &format!("-c INCR {tag}")).trim(), "1");
    }
    let report = run("redis-cli", &format!("--cluster check 127.0.0.1:{port}"));
    for line in ["4 keys in 3 masters", "All nodes agree", "All 16384 slots covered"] {
        assert_says(&report, line);
    }
    let report = run("redis-benchmark", "--cluster -q -n 300 -c 6 -r 1000 -t set,get,mset");
    assert_says(&report, "Cluster has 3 master nodes");
    assert_eq!(report.matches("requests per second").count(), 3, "{report}");
}
