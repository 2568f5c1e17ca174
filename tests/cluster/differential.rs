//! Random mixed pipelines get the replies of a real Redis, and leave its data, through failovers.
//!
//! Each round starts without data, and ends with a pipeline that meets a fault. So `SEED` decides
//! every expected reply, and timing decides only where the fault lands.

use std::io::{Read, Write};
use std::time::Duration;

use raftkv_storage::keyspace::command::lookup;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_test_support::generators::{self, Generator};
use raftkv_test_support::keyspace::comparison::{has_same_numbers, is_same};
use raftkv_test_support::keyspace::show;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, encode, http};
use raftkv_test_support::process::redis::{CURRENT, Redis};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD};
use raftkv_test_support::random::{Random, seed};

const ROUNDS: usize = 6;
/// The number of commands in each pipeline of a round, and in the one that meets the fault.
const DEPTHS: [usize; 6] = [1, 5, 30, 1200, 30, 200];
const FAULT_DEPTH: usize = 400;
const FAMILIES: [&str; 6] = ["strings", "hashes", "lists", "sets", "zsets", "streams"];
/// Parts of the shapes whose results depend on a clock, on randomness or on the memory layout.
const UNSTABLE: [&str; 9] =
    ["EXPIRE", "TTL", "CLAIM", "XINFO", "XPENDING", "RAND", "SCAN", "OBJECT", "FLUSHALL"];
/// The harness probes for a leader in database 0.
const SELECT: &str = "SELECT 1";
const CALL: &str = "return redis.pcall(unpack(ARGV))";
const DUMP: &str = "
local reads = {string = {'GET'}, hash = {'HGETALL'}, list = {'LRANGE', 0, -1}, set = {'SMEMBERS'},
    zset = {'ZRANGE', 0, -1}, stream = {'XRANGE', '-', '+'}}
local all = {}
for db = 1, 2 do
    redis.call('SELECT', db)
    for _, key in ipairs(redis.call('KEYS', '*')) do
        local kind = redis.call('TYPE', key).ok
        local value = redis.call(reads[kind][1], key, unpack(reads[kind], 2))
        if kind == 'hash' or kind == 'set' then
            for at, item in ipairs(value) do value[at] = redis.sha1hex(item) end
            table.sort(value)
        end
        all[#all + 1] = redis.sha1hex(db .. key .. cjson.encode(value)) .. ' ' .. key
    end
end
table.sort(all)
return all";

type Command = Vec<Vec<u8>>;

fn words(line: &str) -> Command {
    line.split(' ').map(Into::into).collect()
}

/// Draws pipelines of data commands, scripts, transactions and session commands.
struct Workload {
    random: Random,
    families: Vec<Generator>,
}

impl Workload {
    fn new(mode: &str) -> Self {
        let mut families = generators::core();
        families.retain(|family| FAMILIES.contains(&family.name));
        Self { random: Random::for_part(seed(), mode), families }
    }

    /// Returns a command that blocks only briefly, and one of its keys. Families share no key.
    fn data_command(&mut self) -> (Command, Vec<u8>) {
        let family = &mut self.families[self.random.below(FAMILIES.len())];
        loop {
            let shape = self.random.pick(family.shapes);
            let mut command = (family.fill)(shape, &mut self.random);
            // Redis' MSETEX stores keys whose deadline has passed, and DBSIZE briefly counts them.
            for at in (1..command.len()).filter(|_| shape.starts_with("MSETEX")) {
                if command[at - 1].ends_with(b"XAT") && command[at] == b"1" {
                    command[at] = "4000000000000".into();
                }
            }
            let spec = lookup(&command[0]).unwrap();
            let args: Vec<&[u8]> = command[1..].iter().map(Vec::as_slice).collect();
            if UNSTABLE.iter().any(|part| shape.contains(part))
                || !spec.accepts(args.len())
                || spec.name == "copy" && args.contains(&&b"DB"[..])
                // Redis truncates this index to 32 bits.
                || spec.name == "lset" && args[1].len() > 9
                || spec.block_timeout_ms(&args).is_some_and(|ms| !(1..=10).contains(&ms))
            {
                continue;
            }
            let keys: Vec<_> = spec.keys(&args).filter(|at| *at < args.len()).collect();
            keys.iter().for_each(|at| command[at + 1].extend(family.name.bytes()));
            let key = keys.first().map(|at| command[at + 1].clone());
            return (command, key.unwrap_or_default());
        }
    }

    fn item(&mut self) -> Vec<Command> {
        let (command, _) = self.data_command();
        match self.random.below(20) {
            0 | 1 if !command.contains(&b"BLOCK".to_vec()) => {
                vec![[vec!["EVAL".into(), CALL.into(), "0".into()], command].concat()]
            }
            2 => vec![words("SELECT 2"), command, words(SELECT)],
            3 => vec![words("INCR counter")],
            4 => {
                let others = ["PING", "PUBLISH c m", "DBSIZE", "CLIENT GETNAME", "UNWATCH", "GET"];
                vec![words(self.random.pick(&others))]
            }
            _ => vec![command],
        }
    }

    fn transaction(&mut self) -> Vec<Command> {
        let mut commands = Vec::new();
        while self.random.one_in(3) {
            let (command, key) = self.data_command();
            commands.extend([vec!["WATCH".into(), key], command]);
        }
        commands.push(words("MULTI"));
        (0..self.random.below(5)).for_each(|_| commands.extend(self.item()));
        commands.push(words(if self.random.one_in(20) { "DISCARD" } else { "EXEC" }));
        commands
    }

    fn pipeline(&mut self, depth: usize) -> Vec<Command> {
        let (mut commands, rate) = (Vec::new(), self.random.pick(&[0, 50, 300]));
        while commands.len() < depth {
            let is_transaction = self.random.per_mille(rate);
            commands.extend(if is_transaction { self.transaction() } else { self.item() });
        }
        commands
    }
}

fn send(client: &mut Resp<impl Read + Write>, commands: &[Command]) {
    let mut request = Vec::new();
    commands.iter().for_each(|command| encode(command, &mut request));
    client.send_raw(&request).unwrap();
}

/// Returns fewer than `count` replies if the connection closes.
fn receive(client: &mut Resp<impl Read + Write>, count: usize) -> Vec<Reply> {
    (0..count).map_while(|_| client.receive_as().ok()).collect()
}

fn has_code(reply: &Reply, codes: &[&str]) -> bool {
    matches!(reply, Reply::Error(text) if codes.iter().any(|it| text.starts_with(it.as_bytes())))
}

fn is_refusal(reply: &Reply) -> bool {
    has_code(reply, &["MOVED", "CLUSTERDOWN", "TRYAGAIN", "LOADING"])
}

fn assert_same(command: &[Vec<u8>], ours: &Reply, theirs: &Reply) {
    if !has_same_numbers(ours, theirs) {
        // This panics unless the difference is a known one.
        is_same(if command[0] == b"EVAL" { &command[3..] } else { command }, ours, theirs);
    }
}

/// Runs the commands on Redis up to the first that raftkv has not answered, and compares the
/// replies. Returns their number.
fn compare(redis: &mut Resp<impl Read + Write>, commands: &[Command], replies: &[Reply]) -> usize {
    let done = replies.iter().take_while(|it| !is_refusal(it) && !has_code(it, &["TIMEOUT"]));
    let (done, mut queue_start) = (done.count(), 0);
    send(redis, &commands[..done]);
    for (at, (command, ours)) in commands.iter().zip(&replies[..done]).enumerate() {
        match (&command[0][..], ours, &redis.receive_as().unwrap()) {
            (b"MULTI", Reply::Ok, Reply::Ok) => queue_start = at + 1,
            (b"EXEC", Reply::Array(ours), Reply::Array(theirs)) if ours.len() == theirs.len() => {
                for (queued, pair) in commands[queue_start..].iter().zip(ours.iter().zip(theirs)) {
                    assert_same(queued, pair.0, pair.1);
                }
            }
            (b"EXEC", ours, theirs) => {
                let before = commands[queue_start.saturating_sub(7)..at].iter();
                let shown = before.map(|it| it.join(&b' ').escape_ascii().to_string());
                assert_eq!(show(ours), show(theirs), "EXEC after {:#?}", shown.collect::<Vec<_>>());
            }
            (_, ours, theirs) => assert_same(command, ours, theirs),
        }
    }
    done
}

fn assert_nothing_overtakes_a_refusal(commands: &[Command], replies: &[Reply]) {
    let mut has_queued_data = false;
    for (command, reply) in commands.iter().zip(replies).skip_while(|it| !is_refusal(it.1)) {
        let spec = lookup(&command[0]).unwrap();
        has_queued_data = spec.name != "multi"
            && (has_queued_data || !spec.is_session() && *reply == Reply::Simple("QUEUED"));
        let is_local =
            spec.is_session() && spec.name != "watch" && !(spec.name == "exec" && has_queued_data);
        let has_run = !matches!(reply, Reply::Error(_) | Reply::Simple("QUEUED"));
        // Clients follow no redirect for a read that names no key.
        let args: Vec<&[u8]> = command[1..].iter().map(Vec::as_slice).collect();
        let is_keyless_read =
            !spec.is_session() && !spec.is_write() && spec.keys(&args).next().is_none();
        assert!(
            is_local || is_keyless_read || !has_run,
            "{} has run after a refusal: {reply:?}",
            spec.name
        );
    }
}

/// Asserts that the data is that of Redis after some prefix of the commands with unknown outcome.
fn assert_same_data(
    cluster: &Cluster,
    redis: &Redis,
    session: &mut Resp<impl Read + Write>,
    unknown: &[Command],
) {
    let (dump, mut unknown) = (["EVAL", DUMP, "0"], unknown.iter());
    let (ours, mut reader) = (cluster.call(&dump), redis.connect());
    assert!(!ours.is_error(), "{ours}");
    loop {
        let theirs = reader.call(&dump).unwrap();
        if ours == theirs {
            return;
        }
        let next = unknown.next().unwrap_or_else(|| panic!(" ours: {ours}\nredis: {theirs}"));
        session.reply_to(next);
    }
}

/// Kills the leader, or makes it transfer leadership.
fn depose(cluster: &mut Cluster, leader: usize, kills: bool) {
    if kills {
        return cluster.nodes[leader].kill();
    }
    let body = format!(r#"{{"id":"{}"}}"#, cluster.nodes[(leader + 1) % 3].id);
    http(cluster.nodes[leader].http, "POST", "/cluster/transfer-leader", body.as_bytes()).unwrap();
}

fn run_rounds(mode: &str) {
    // A forwarded request must outlast several elections, so that mode keeps the short timeout.
    let flags: &[&str] = if mode == FORWARD { &[mode, DEFAULT_TIMEOUT] } else { &[mode] };
    let (mut cluster, mut redis) = (Cluster::ready(3, flags), Redis::start(CURRENT));
    cluster.nodes.iter().for_each(|it| it.wait_for_status("feature_level", FeatureLevel::LATEST.0));
    // Redis checks the timeouts of blocked clients at this rate.
    redis.reply_to(&["CONFIG", "SET", "hz", "500"]);
    let (mut workload, mut faults) = (Workload::new(mode), 0);
    for round in 0..ROUNDS {
        let depths = DEPTHS.into_iter().chain([FAULT_DEPTH]);
        let pipelines: Vec<_> = depths.map(|depth| workload.pipeline(depth)).collect();
        let delay = Duration::from_micros(workload.random.below_u64(5000));
        let (leader, kills) = (cluster.settle(), round % 2 == 0);
        // A forwarding node survives the kills, and takes each role in a transfer.
        let offset = if mode == FORWARD { [1, 0, 2, 1, 1, 2][round % 6] } else { 0 };
        let (mut ours, mut theirs) = (cluster.nodes[(leader + offset) % 3].resp(), redis.connect());
        if mode != FORWARD {
            let (mut replica, commands) =
                (cluster.nodes[(leader + 1) % 3].resp(), workload.pipeline(100));
            replica.run("READONLY");
            send(&mut replica, &commands);
            assert_nothing_overtakes_a_refusal(&commands, &receive(&mut replica, commands.len()));
        }
        assert_eq!(cluster.run("FLUSHALL"), theirs.run("FLUSHALL"));
        assert_eq!(ours.run(SELECT), theirs.run(SELECT));
        let mut unknown: &[Command] = &[];
        for (at, commands) in pipelines.iter().enumerate() {
            send(&mut ours, commands);
            if at == DEPTHS.len() {
                std::thread::sleep(delay);
                depose(&mut cluster, leader, kills);
                faults += 1;
            }
            let replies = receive(&mut ours, commands.len());
            let done = compare(&mut theirs, commands, &replies);
            if done < commands.len() {
                println!("round {round}: command {done} got {:?}", replies.get(done).map(show));
                assert_ne!(mode, FORWARD, "a forwarding node must hide the failover");
                assert_nothing_overtakes_a_refusal(commands, &replies);
                let refused = replies.iter().position(is_refusal).unwrap_or(commands.len());
                unknown = &commands[done..refused];
                break;
            }
        }
        cluster.start_all();
        assert_same_data(&cluster, &redis, &mut theirs, unknown);
    }
    assert!(faults >= 2, "most rounds were refused before their fault");
    cluster.assert_converged();
}

#[needs("redis-8.8", "slow-tests")]
#[test]
fn forwarded_pipelines_match_redis_through_failovers() {
    run_rounds(FORWARD);
}

#[needs("redis-8.8", "slow-tests")]
#[test]
fn redirected_pipelines_run_a_prefix_that_matches_redis() {
    run_rounds("--routing=redirect");
}
