//! Transaction tests: queueing, WATCH, size limits and behaviour without a leader. The
//! single-client comparisons with Redis are in `redis.rs`.

use raftkv_frontends::Error;
use raftkv_frontends::resp::{Options, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use crate::conversation::{connect, server, text};
use crate::support::{Memory, id, talk_to, words};

fn lines(commands: &[&str]) -> Vec<u8> {
    commands.iter().flat_map(|command| words(command)).collect()
}

async fn say(kv: &Memory, commands: &[&str]) -> String {
    text(kv, lines(commands)).await
}

#[tokio::test]
async fn a_transaction_is_one_batch_and_one_entry() {
    let kv = Memory::new();
    let answers = say(
        &kv,
        &["SET before 1", "MULTI", "GET a", "SET a 1", "PING", "INCR a", "GET a", "EXEC", "GET a"],
    );
    let expected = "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n\
                    *5\r\n$-1\r\n+OK\r\n+PONG\r\n:2\r\n$1\r\n2\r\n$1\r\n2\r\n";
    assert_eq!(answers.await, expected);
    assert_eq!((kv.batches(), kv.index()), (vec![1, 4, 1], 2));
}

/// HELLO in a transaction changes the encoding of later replies only. As in Redis, the client is in
/// its transaction until all are sent.
#[tokio::test]
async fn client_info_in_exec_shows_the_transaction() {
    let calls = ["MULTI", "GET a", "CLIENT INFO", "CLIENT LIST", "EXEC", "CLIENT INFO"];
    let answers = say(&Memory::new(), &calls).await;
    let told = |text: &str| answers.matches(text).count();
    assert_eq!(told("flags=x db=0 sub=0 psub=0 ssub=0 multi=3 "), 2, "{answers}");
    assert_eq!(told("cmd=exec "), 2, "{answers}");
    assert_eq!(told("flags=N db=0 sub=0 psub=0 ssub=0 multi=-1 "), 1, "{answers}");
    assert_eq!(told("cmd=client|info "), 1, "{answers}");
}

#[tokio::test]
async fn hello_in_a_transaction_affects_only_later_replies() {
    let queue = ["MULTI", "HGETALL h", "GET none", "HELLO 3", "HGETALL h", "GET none", "EXEC"];
    let (before, behind) =
        ("*2\r\n$1\r\na\r\n$1\r\n1\r\n$-1\r\n", "%1\r\n$1\r\na\r\n$1\r\n1\r\n_\r\n");
    let answers = say(&Memory::new(), &[&["HSET h a 1"], &queue[..], &["GET none"]].concat()).await;
    let queued = format!(":1\r\n+OK\r\n{}*5\r\n{before}%7\r\n", "+QUEUED\r\n".repeat(5));
    assert!(answers.starts_with(&queued), "{answers}");
    assert!(answers.ends_with(&format!("*0\r\n{behind}_\r\n")), "{answers}");

    let queue = queue.map(|command| if command == "HELLO 3" { "HELLO 2" } else { command });
    let lines = [&["HSET h a 1", "HELLO 3"], &queue[..], &["GET none"]].concat();
    let answers = say(&Memory::new(), &lines).await;
    assert!(answers.contains(&format!("*5\r\n{behind}*14\r\n")), "{answers}");
    assert!(answers.ends_with(&format!("*0\r\n{before}$-1\r\n")), "{answers}");
}

/// A connection that awaits each reply before the next step.
struct Dialogue(DuplexStream);

impl Dialogue {
    fn begin(kv: &Memory) -> Self {
        Self(connect(&server(kv), 1 << 16).0)
    }

    async fn expect(&mut self, commands: &[&str], expected: &str) {
        self.0.write_all(&lines(commands)).await.unwrap();
        let mut answers = vec![0; expected.len()];
        self.0.read_exact(&mut answers).await.unwrap();
        assert_eq!(String::from_utf8(answers).unwrap(), expected, "{commands:?}");
    }
}

/// Any write by another client between WATCH and EXEC aborts the transaction. A read does not.
#[tokio::test]
async fn changed_watched_key_aborts_the_transaction() {
    for (change, is_done) in [
        ("GET k", true),
        ("SET other 1", true),
        ("DEL nokey", true),
        ("HDEL h nofield", true),
        ("PERSIST k", true),
        ("SET k 1", false),
        ("DEL k", false),
        ("EXPIRE k 100", false),
        ("RENAME k2 k", false),
        ("FLUSHALL", false),
        ("SET absent 1", false),
        ("HSET h f 2", false),
    ] {
        let kv = Memory::new();
        say(&kv, &["SET k 1", "SET k2 1", "HSET h f 1"]).await;
        let mut dialogue = Dialogue::begin(&kv);
        dialogue.expect(&["WATCH k absent", "WATCH h"], "+OK\r\n+OK\r\n").await;
        say(&kv, &[change]).await;
        let end = if is_done { "*1\r\n+OK\r\n" } else { "*-1\r\n" };
        let expected = format!("+OK\r\n+QUEUED\r\n{end}");
        dialogue.expect(&["MULTI", "SET done 1", "EXEC"], &expected).await;
        let is_there = format!(":{}\r\n", u8::from(is_done));
        assert_eq!(say(&kv, &["EXISTS done"]).await, is_there, "{change}");
        // EXEC unwatches the keys, whatever its result.
        say(&kv, &["SET k again"]).await;
        dialogue.expect(&["MULTI", "EXEC"], "+OK\r\n*0\r\n").await;
    }
}

#[tokio::test]
async fn expiry_of_a_watched_key_aborts_the_transaction() {
    let kv = Memory::new();
    let mut dialogue = Dialogue::begin(&kv);
    dialogue.expect(&["SET k 1 PX 100", "WATCH k"], "+OK\r\n+OK\r\n").await;
    kv.pass(100);
    dialogue.expect(&["MULTI", "PING", "EXEC"], "+OK\r\n+QUEUED\r\n*-1\r\n").await;
    // A key that had expired before WATCH does not count as changed.
    dialogue.expect(&["WATCH k", "MULTI", "PING"], "+OK\r\n+OK\r\n+QUEUED\r\n").await;
    kv.pass(100);
    dialogue.expect(&["EXEC"], "*1\r\n+PONG\r\n").await;
}

/// A node that learns of a new leader only at EXEC redirects that, which ends the transaction.
#[tokio::test]
async fn transaction_is_redirected_as_soon_as_the_leader_is_known() {
    let kv = Memory::new();
    kv.fail([Error::NotLeader { leader: id("B") }]);
    let moved = "-MOVED 11361 127.0.0.1:7002\r\n";
    let queued = "+OK\r\n+QUEUED\r\n+QUEUED\r\n";
    assert_eq!(
        say(&kv, &["MULTI", "PING", "SET other 1", "DISCARD"]).await,
        format!("{queued}+OK\r\n")
    );
    let commands = ["MULTI", "PING", "SET other 1", "EXEC", "EXEC", "DISCARD"];
    let ends = "-ERR EXEC without MULTI\r\n-ERR DISCARD without MULTI\r\n";
    assert_eq!(say(&kv, &commands).await, format!("{queued}{moved}{ends}"));
    kv.fail([Error::Unknown]);
    let unknown = "-TIMEOUT The outcome is unknown: the command may have run, or may still run\r\n";
    assert_eq!(say(&kv, &commands[..4]).await, format!("{queued}{unknown}"));
    kv.follow(Some("B"));
    let aborted = "-EXECABORT Transaction discarded because of previous errors.\r\n";
    assert_eq!(say(&kv, &commands[..4]).await, format!("+OK\r\n+QUEUED\r\n{moved}{aborted}"));
    kv.fail([Error::NoLeader]);
    // A leader is elected by the time of the reply.
    assert_eq!(say(&kv, &["WATCH other"]).await, moved);
    // A transaction without data commands needs no leader.
    assert_eq!(say(&kv, &["MULTI", "EXEC"]).await, "+OK\r\n*0\r\n");
}

/// Waiting would block other clients.
#[tokio::test(start_paused = true)]
async fn wait_does_not_wait_in_a_transaction() {
    let start = tokio::time::Instant::now();
    let answers = say(&Memory::new(), &["MULTI", "WAIT 2 0", "EXEC"]).await;
    assert_eq!((&answers[..], start.elapsed().as_secs()), ("+OK\r\n+QUEUED\r\n*1\r\n:1\r\n", 0));
}

/// A transaction over the size limit is refused as a whole.
#[tokio::test]
async fn transaction_size_is_limited() {
    let kv = Memory::new();
    let options = Options { max_request_bytes: 10_000, ..Options::default() };
    let server = Server::new(kv.clone(), options, 7001);
    let large = format!("SET k {}", "x".repeat(4_000));
    let commands = lines(&["MULTI", &large, &large, &large, "EXEC", "GET k"]);
    let answers = String::from_utf8(talk_to(&server, &[&commands]).await).unwrap();
    let expected = "+OK\r\n+QUEUED\r\n+QUEUED\r\n-ERR the transaction has more than 10000 bytes \
                    (grows with --max-value-bytes)\r\n\
                    -EXECABORT Transaction discarded because of previous errors.\r\n$-1\r\n";
    assert_eq!(answers, expected);
    // Commands without arguments count too.
    let commands = lines(&[&["MULTI"][..], &["PING"; 1_000], &["EXEC"]].concat());
    let answers = String::from_utf8(talk_to(&server, &[&commands]).await).unwrap();
    assert!(answers.contains("-ERR the transaction has more than 10000 bytes"), "{answers}");
}

#[tokio::test]
async fn watched_keys_are_limited_by_bytes() {
    let keys: String = (0..20_000).map(|key| format!(" {key}")).collect();
    let watch = crate::support::words(&format!("WATCH{keys}"));
    let input = [watch.clone(), lines(&["SET 19999 v", "MULTI", "EXEC"])].concat();
    let server = Server::new(Memory::new(), Options::default(), 7001);
    assert_eq!(talk_to(&server, &[&input]).await, b"+OK\r\n+OK\r\n+OK\r\n*-1\r\n");
    let options = Options { max_request_bytes: 1_000_000, ..Options::default() };
    let reply = talk_to(&Server::new(Memory::new(), options, 7001), &[&watch]).await;
    assert!(reply.ends_with(b"the limit is 1000000 bytes (grows with --max-value-bytes)\r\n"));
}

#[tokio::test]
async fn exec_fails_after_a_watch_that_a_limit_has_refused() {
    let (kv, watch) = (Memory::new(), format!("WATCH a {}", "k".repeat(70_000)));
    let answers = say(&kv, &[&watch, "MULTI", "INCR n", "EXEC"]).await;
    assert!(answers.contains("-EXECABORT"), "{answers}");
    let answers = say(&kv, &[&watch, "UNWATCH", "MULTI", "INCR n", "EXEC"]).await;
    assert!(answers.ends_with("*1\r\n:1\r\n"), "{answers}");
}
