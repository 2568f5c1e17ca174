//! CLIENT TRACKING tests: golden transcripts from Redis, and the ordering of invalidations under
//! concurrency.
//!
//! `tracking/conversations.txt` holds the replies that both redis-server 7.0 and raftkv must give.
//! After changing its requests, run with `UPDATE_GOLDENFILES=1` to record Redis' replies.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftkv_frontends::resp::{Options, Server, serve};
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::redis::{Redis, SYSTEM};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use crate::conversation::{connect, server};
use crate::support::{Memory, words};

const TIMEOUT: Duration = Duration::from_secs(20);

fn conversations() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/tracking/conversations.txt")
}

/// A connection to either server, and its client ID.
struct Client {
    resp: Resp,
    id: String,
}

impl Client {
    fn connect(address: SocketAddr) -> Self {
        let mut client = Self { resp: Resp::connect(address).unwrap(), id: String::new() };
        client.id = client.ask("CLIENT ID").trim_matches([':', '\r', '\n']).to_owned();
        client
    }

    /// Sends a line, and returns its reply and the pushes before it.
    fn ask(&mut self, line: &str) -> String {
        self.resp.send_raw(format!("{line}\r\n").as_bytes()).unwrap();
        let mut answer = String::new();
        loop {
            let is_push = matches!(self.resp.receive().unwrap(), Value::Push(_));
            answer.push_str(str::from_utf8(self.resp.raw()).unwrap());
            if !is_push {
                return answer;
            }
        }
    }

    /// Returns the pending push messages. In a transaction this queues an additional PING.
    fn pushes(&mut self) -> String {
        let answer = self.ask("PING");
        let reply = if answer.ends_with("+QUEUED\r\n") { "+QUEUED\r\n" } else { "+PONG\r\n" };
        answer.strip_suffix(reply).unwrap().to_owned()
    }
}

/// Runs the sessions in the text, and returns the text with their replies.
fn converse(text: &str, address: SocketAddr) -> String {
    // Keeps client IDs distinct from other integer replies.
    (0..100).for_each(|_| drop(Client::connect(address)));
    let mut admin = Client::connect(address);
    let mut clients = BTreeMap::<String, Client>::new();
    let mut ids = BTreeMap::new();
    let mut shown = String::new();
    for line in text.lines().filter(|line| !line.contains("< ")) {
        writeln!(shown, "{line}").unwrap();
        let Some((name, command)) = line.split_once("> ") else {
            clients.clear();
            ids.clear();
            admin.ask("FLUSHALL");
            continue;
        };
        let client = clients.entry(name.to_owned()).or_insert_with(|| Client::connect(address));
        let own = format!("${name}");
        let mut command = command.replace(&own, &client.id);
        for (name, client) in &clients {
            command = command.replace(&format!("${name}"), &client.id);
        }
        let mut answers = BTreeMap::from([(name, clients.get_mut(name).unwrap().ask(&command))]);
        ids.insert(name.to_owned(), clients[name].id.clone());
        if command == "QUIT" {
            let gone = clients.remove(name).unwrap();
            let deadline = Instant::now() + TIMEOUT;
            while admin.ask(&format!("CLIENT LIST ID {}", gone.id)).contains("id=") {
                assert!(Instant::now() < deadline, "{name} stays");
            }
        }
        for (name, client) in &mut clients {
            *answers.entry(name).or_default() += &client.pushes();
        }
        for (name, answer) in answers {
            let answer = readable(&command, &answer, &ids);
            if !answer.is_empty() {
                writeln!(shown, "{name}< {answer}").unwrap();
            }
        }
    }
    shown
}

/// Formats a reply on one line, without the parts that vary between runs.
fn readable(command: &str, answer: &str, ids: &BTreeMap<String, String>) -> String {
    if command.starts_with("HELLO") {
        return String::new();
    }
    if command == "CLIENT INFO" && answer.contains("flags=") {
        let tracking = ["flags=", "redir="];
        let fields =
            answer.split(' ').filter(|field| tracking.iter().any(|t| field.starts_with(t)));
        let fields = fields.collect::<Vec<_>>().join(" ");
        return ids.iter().fold(fields, |text, (name, id)| {
            text.replace(&format!("redir={id}"), &format!("redir=${name}"))
        });
    }
    let answer = ids.iter().fold(answer.to_owned(), |text, (name, id)| {
        text.replace(&format!(":{id}\r\n"), &format!(":${name}\r\n"))
    });
    answer.escape_debug().to_string().replace("\\'", "'").replace("\\\"", "\"")
}

fn assert_same(text: &str, answers: &str) {
    for (at, (one, other)) in (1..).zip(text.lines().zip(answers.lines())) {
        assert_eq!(other, one, "line {at}");
    }
    assert_eq!(answers, text);
}

#[test]
fn tracking_matches_the_golden_transcripts() {
    let text = std::fs::read_to_string(conversations()).unwrap();
    let (address, listening) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            address.send(listener.local_addr().unwrap()).unwrap();
            let forever = std::future::pending();
            serve(listener, None, Memory::new(), Options::default(), forever).await.unwrap();
        });
    });
    assert_same(&text, &converse(&text, listening.recv().unwrap()));
}

#[needs("redis-7.0")]
#[test]
fn conversations_are_what_redis_answers() {
    let (redis, text) = (Redis::start(SYSTEM), std::fs::read_to_string(conversations()).unwrap());
    let answers = converse(&text, ([127, 0, 0, 1], redis.port).into());
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(conversations(), &answers).unwrap();
    } else {
        assert_same(&text, &answers);
    }
}

/// A client of a server in this test, in RESP3.
struct Talk(DuplexStream);

impl Talk {
    async fn with(server: &Arc<Server>) -> Self {
        let mut talk = Self(connect(server, 4096).0);
        talk.say("HELLO 3").await;
        talk.hear_until("modules\r\n*0\r\n").await;
        talk
    }

    async fn say(&mut self, command: &str) {
        self.0.write_all(&words(command)).await.unwrap();
    }

    async fn hear_until(&mut self, end: &str) -> String {
        let mut heard = Vec::new();
        while !heard.ends_with(end.as_bytes()) {
            let byte = tokio::time::timeout(TIMEOUT, self.0.read_u8()).await;
            heard.push(byte.unwrap_or_else(|_| panic!("{} bytes", heard.len())).unwrap());
        }
        String::from_utf8(heard).unwrap()
    }

    /// Expects exactly these bytes next.
    async fn hear(&mut self, expected: &str) {
        let mut heard = vec![0; expected.len()];
        let read = tokio::time::timeout(TIMEOUT, self.0.read_exact(&mut heard)).await;
        let heard = String::from_utf8_lossy(&heard).into_owned();
        assert_eq!(heard, expected);
        read.expect("in time").unwrap();
    }

    async fn hear_close(&mut self) {
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(TIMEOUT, self.0.read_to_end(&mut rest)).await;
        assert_eq!(ended.expect("the connection is closed").unwrap(), 0, "{rest:?}");
    }

    async fn ask(&mut self, command: &str, answer: &str) {
        self.say(command).await;
        self.hear(answer).await;
    }
}

fn changed(key: &str) -> String {
    format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n${}\r\n{key}\r\n", key.len())
}

const ALL_CHANGED: &str = ">2\r\n$10\r\ninvalidate\r\n_\r\n";

/// Connects two clients, of which the first turns tracking on with these options.
async fn start(options: &str) -> (Memory, Talk, Talk) {
    let kv = Memory::new();
    let server = server(&kv);
    let (mut a, b) = (Talk::with(&server).await, Talk::with(&server).await);
    a.ask(&format!("CLIENT TRACKING {options}"), "+OK\r\n").await;
    (kv, a, b)
}

/// A key changes while the reply to an earlier read is in flight. That reply has the old value, so
/// the invalidation must follow it.
#[tokio::test(start_paused = true)]
async fn invalidation_follows_the_stale_reply() {
    let (kv, mut a, mut b) = start("on").await;
    b.ask("SET k old", "+OK\r\n").await;
    kv.hold(true);
    a.say("GET k").await;
    // After two round trips of another client, the request has reached the store.
    b.ask("PING", "+PONG\r\n").await;
    b.ask("PING", "+PONG\r\n").await;
    b.ask("SET k new", "+OK\r\n").await;
    kv.hold(false);
    a.hear(&format!("$3\r\nold\r\n{}", changed("k"))).await;
    a.ask("PING", "+PONG\r\n").await;
}

/// Reads after a write in one pipeline are tracked, and their invalidations follow all replies.
#[tokio::test(start_paused = true)]
async fn invalidations_follow_the_replies_of_a_pipeline() {
    let kv = Memory::new();
    let server = server(&kv);
    let mut a = Talk::with(&server).await;
    a.ask("CLIENT TRACKING on", "+OK\r\n").await;
    let pipeline = ["GET k", "SET k 1", "GET k", "PING", "SET k 2", "GET k"];
    a.0.write_all(&pipeline.map(words).concat()).await.unwrap();
    a.hear("_\r\n+OK\r\n$1\r\n1\r\n+PONG\r\n+OK\r\n$1\r\n2\r\n").await;
    a.hear(&changed("k")).await;
    a.ask("CLIENT TRACKING on NOLOOP", "+OK\r\n").await;
    // NOLOOP omits the client's own changes, but not those of other clients.
    a.0.write_all(&pipeline.map(words).concat()).await.unwrap();
    a.hear("$1\r\n2\r\n+OK\r\n$1\r\n1\r\n+PONG\r\n+OK\r\n$1\r\n2\r\n").await;
    Talk::with(&server).await.ask("SET k 3", "+OK\r\n").await;
    a.hear(&changed("k")).await;
}

/// A request that arrives during a push is answered without any further input.
#[tokio::test(start_paused = true)]
async fn request_sent_during_a_push_is_answered() {
    let (_, mut a, mut b) = start("on BCAST").await;
    let key = "k".repeat(10_000);
    b.ask(&format!("SET {key} 1"), "+OK\r\n").await;
    b.ask("PING", "+PONG\r\n").await;
    a.say("PING").await;
    // The request is read while the push is blocked on the socket.
    b.ask("PING", "+PONG\r\n").await;
    assert!(a.hear_until("+PONG\r\n").await.starts_with(">2\r\n"));
    // The same with a reply in place of the push.
    a.ask("CLIENT TRACKING off", "+OK\r\n").await;
    b.ask(&format!("SET k {key}"), "+OK\r\n").await;
    a.say("GET k").await;
    b.ask("GET none", "_\r\n").await;
    b.ask("PING", "+PONG\r\n").await;
    a.say("PING").await;
    b.ask("PING", "+PONG\r\n").await;
    assert!(a.hear_until("+PONG\r\n").await.starts_with("$10000\r\n"));
}

#[tokio::test(start_paused = true)]
async fn expiry_invalidates() {
    let (kv, mut a, mut b) = start("on NOLOOP").await;
    b.ask("CLIENT TRACKING on BCAST PREFIX k", "+OK\r\n").await;
    a.ask("SET k v PX 100", "+OK\r\n").await;
    b.hear(&changed("k")).await;
    a.ask("GET k", "$1\r\nv\r\n").await;
    kv.pass(99);
    a.ask("PING", "+PONG\r\n").await;
    kv.pass(1);
    a.hear(&changed("k")).await;
    b.hear(&changed("k")).await;
}

/// Returns a client that has read `count` keys, the messages that name them, and a BCAST client.
async fn cache_many(count: usize) -> (Memory, Talk, String, Talk) {
    let (kv, mut a, mut b) = start("on").await;
    b.ask("CLIENT TRACKING on BCAST PREFIX other", "+OK\r\n").await;
    let keys: Vec<_> = (0..count).map(|number| format!("{number:05}")).collect();
    a.ask(&format!("EXISTS {}", keys.join(" ")), ":0\r\n").await;
    (kv, a, keys.iter().map(|key| changed(key)).collect(), b)
}

/// The messages exceed the connection's own queue.
#[tokio::test(start_paused = true)]
async fn snapshot_invalidates_keys_by_name_and_closes_broadcast_clients() {
    let (kv, mut a, messages, mut b) = cache_many(10_000).await;
    kv.skip_changes();
    a.hear(&messages).await;
    a.ask("PING", "+PONG\r\n").await;
    b.hear_close().await;
}

#[tokio::test(start_paused = true)]
async fn election_invalidates_nothing_unless_the_node_stays_without_a_leader() {
    let (kv, mut a, messages, mut b) = cache_many(3).await;
    for (leader, wait_ms) in [(None, 900), (Some("B"), 5_000), (None, 900)] {
        kv.follow(leader);
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        a.ask("PING", "+PONG\r\n").await;
        b.ask("PING", "+PONG\r\n").await;
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    a.ask("PING", &format!("{messages}+PONG\r\n")).await;
    b.hear_close().await;
}

/// A request on a cut-off node waits for seconds, during which the client would use its cache.
#[tokio::test(start_paused = true)]
async fn waiting_request_does_not_hold_back_invalidations() {
    let (kv, mut a, messages, _) = cache_many(3).await;
    kv.hold(true);
    a.say("GET k").await;
    tokio::time::sleep(Duration::from_millis(1)).await;
    kv.follow(None);
    a.hear(&messages).await;
    kv.hold(false);
    a.hear(&format!("_\r\n{}", changed("k"))).await;
}

/// The node applies an acknowledged write only while the read waits.
#[tokio::test(start_paused = true)]
async fn write_that_precedes_a_read_does_not_end_its_tracking() {
    for is_redirected in [false, true] {
        let kv = Memory::new();
        let server = server(&kv);
        let [mut a, mut b, mut target] =
            [Talk::with(&server).await, Talk::with(&server).await, Talk::with(&server).await];
        target.say("CLIENT ID").await;
        let id = target.hear_until("\r\n").await;
        let option =
            if is_redirected { format!(" REDIRECT {}", id[1..].trim()) } else { "".into() };
        a.ask(&format!("CLIENT TRACKING on{option}"), "+OK\r\n").await;
        let mut write = Batch::new();
        write.push(lookup(b"set").unwrap(), &[b"k", b"1"]);
        kv.lag_behind(write);
        a.ask("GET k", "$1\r\n1\r\n").await;
        let inbox = if is_redirected { &mut target } else { &mut a };
        inbox.ask("PING", "+PONG\r\n").await;
        b.ask("SET k 2", "+OK\r\n").await;
        inbox.ask("PING", &format!("{}+PONG\r\n", changed("k"))).await;
    }
}

/// The request is in flight for more changes than the node remembers.
#[tokio::test(start_paused = true)]
async fn change_during_a_read_is_reported_after_many_others() {
    let others: String = (0..20_000).map(|number| format!(" {number} 1")).collect();
    assert_eq!(overlap("on", "EXISTS j", &format!("MSET j 1{others}")).await, ":0 j!");
}

#[tokio::test(start_paused = true)]
async fn invalidations_ignore_client_reply_off() {
    let (_, mut a, mut b) = start("on").await;
    a.say("CLIENT REPLY off").await;
    a.say("GET k").await;
    // Redis also tracks reads whose replies are suppressed. Wait until both have run.
    wait_for(&mut b, "tracking_total_items:1\r\n").await;
    b.ask("SET k 1", "+OK\r\n").await;
    a.hear(&changed("k")).await;
}

async fn info(talk: &mut Talk, section: &str) -> String {
    talk.say(&format!("INFO {section}")).await;
    talk.hear_until("\r\n\r\n").await
}

/// Polls INFO until it contains the text.
async fn wait_for(talk: &mut Talk, line: &str) {
    for _ in 0..1000 {
        if info(talk, "stats").await.contains(line) {
            return;
        }
    }
    panic!("waited in vain for {line:?}");
}

#[tokio::test(start_paused = true)]
async fn info_counts_what_is_tracked() {
    let server = server(&Memory::new());
    let (mut a, mut b) = (Talk::with(&server).await, Talk::with(&server).await);
    let figures = |stats: &str, clients: &str| {
        let field = |text: &str, name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name));
            line.unwrap().parse::<usize>().unwrap()
        };
        [
            field(clients, "tracking_clients:"),
            field(stats, "tracking_total_keys:"),
            field(stats, "tracking_total_items:"),
            field(stats, "tracking_total_prefixes:"),
        ]
    };
    a.ask("CLIENT TRACKING on", "+OK\r\n").await;
    a.ask("MGET k l", "*2\r\n_\r\n_\r\n").await;
    b.ask("CLIENT TRACKING on", "+OK\r\n").await;
    b.ask("MGET l m", "*2\r\n_\r\n_\r\n").await;
    let mut c = Talk::with(&server).await;
    c.ask("CLIENT TRACKING on BCAST PREFIX x PREFIX y", "+OK\r\n").await;
    assert_eq!(figures(&info(&mut a, "stats").await, &info(&mut a, "clients").await), [3, 3, 4, 2]);
    b.ask("SET l 1", &format!("+OK\r\n{}", changed("l"))).await;
    a.hear(&changed("l")).await;
    drop(c);
    wait_for(&mut a, "tracking_total_prefixes:0\r\n").await;
    assert_eq!(figures(&info(&mut a, "stats").await, &info(&mut a, "clients").await), [2, 2, 2, 0]);
}

#[tokio::test(start_paused = true)]
async fn full_tracking_table_evicts_and_invalidates() {
    let (_, mut a, _) = start("on").await;
    a.ask("CONFIG SET tracking-table-max-keys 2", "+OK\r\n").await;
    a.ask("MGET a b", "*2\r\n_\r\n_\r\n").await;
    a.ask("GET c", &format!("_\r\n{}", changed("a"))).await;
    a.ask("GET d", &format!("_\r\n{}", changed("b"))).await;
    // An evicted key is not invalidated again.
    a.ask("MSET a 1 b 1 c 1", &format!("+OK\r\n{}", changed("c"))).await;
    a.ask("GET e", "_\r\n").await;
    a.ask("CONFIG SET tracking-table-max-keys 1", &format!("+OK\r\n{}", changed("d"))).await;
    a.ask("MSET d 1 e 1", &format!("+OK\r\n{}", changed("e"))).await;
}

#[tokio::test(start_paused = true)]
async fn limit_far_below_the_table_invalidates_everything() {
    let (_, mut a, _) = start("on").await;
    let keys: Vec<_> = (0..10_000).map(|number| number.to_string()).collect();
    a.ask(&format!("EXISTS {}", keys.join(" ")), ":0\r\n").await;
    a.ask("CONFIG SET tracking-table-max-keys 1", &format!("+OK\r\n{ALL_CHANGED}")).await;
}

/// Returns what a client that has cached `k` hears if `write` runs while its `read` is in flight.
async fn overlap(mode: &str, read: &str, write: &str) -> String {
    let (kv, mut a, mut b) = start(mode).await;
    a.ask("EXISTS k", ":0\r\n").await;
    kv.hold(true);
    a.0.write_all(&read.split(';').flat_map(words).collect::<Vec<_>>()).await.unwrap();
    tokio::time::sleep(Duration::from_millis(1)).await;
    b.ask(write, "+OK\r\n").await;
    kv.hold(false);
    a.say("ECHO end").await;
    let heard = a.hear_until("$3\r\nend\r\n").await.replace("$3\r\nend\r\n", "");
    let heard = heard.replace(&changed("k"), "k! ").replace(&changed("j"), "j! ");
    heard.replace(ALL_CHANGED, "all! ").replace("\r\n", " ").trim_end().to_owned()
}

#[tokio::test(start_paused = true)]
async fn invalidation_precedes_replies_in_flight_and_follows_those_that_read_its_key() {
    for (mode, read, write, expected) in [
        ("on", "EXISTS j", "SET k 1", "k! :0"),
        ("on", "EXISTS k", "SET k 1", "k! :0 k!"),
        ("on", "EXISTS j", "MSET k 1 j 1", "k! :0 j!"),
        ("on", "EXISTS j", "FLUSHALL", "all! :0 j!"),
        ("on", "MULTI;EXISTS j;EXEC", "MSET k 1 j 1", "+OK +QUEUED k! *1 :0 j!"),
        ("on BCAST", "EXISTS j", "SET k 1", "k! :0"),
        ("on BCAST", "EXISTS k", "SET k 1", "k! :0 k!"),
    ] {
        assert_eq!(overlap(mode, read, write).await, expected, "{mode}: {read} during {write}");
    }
}

#[tokio::test(start_paused = true)]
async fn own_write_is_invalidated_between_its_reply_and_the_next() {
    let (_, mut a, _) = start("on").await;
    a.ask("GET k", "_\r\n").await;
    a.0.write_all(&["SET k 1", "INCR n"].map(words).concat()).await.unwrap();
    a.hear(&format!("+OK\r\n{}:1\r\n", changed("k"))).await;
    a.ask("PING", "+PONG\r\n").await;
}

/// A client that does not read accumulates no messages, and is subject to the write timeout.
#[tokio::test(start_paused = true)]
async fn push_queue_overflow_invalidates_everything() {
    let (_, mut a, mut b) = start("on BCAST").await;
    let key = "k".repeat(1000);
    for _ in 0..1000 {
        b.ask(&format!("SET {key} 1"), "+OK\r\n").await;
    }
    let heard = a.hear_until(ALL_CHANGED).await;
    assert!(heard.len() < 500_000, "{} bytes waited", heard.len());
    // Tracking continues afterwards.
    let mut before = String::new();
    while !before.ends_with("+PONG\r\n") {
        a.say("PING").await;
        before = a.hear_until("+PONG\r\n").await;
    }
    b.ask("SET x 1", "+OK\r\n").await;
    a.hear(&changed("x")).await;
    for _ in 0..20 {
        b.ask(&format!("SET {key} 1"), "+OK\r\n").await;
    }
    tokio::time::sleep(Options::default().write_timeout * 2).await;
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(TIMEOUT, a.0.read_to_end(&mut rest)).await;
    ended.expect("the connection is closed").unwrap();
}
