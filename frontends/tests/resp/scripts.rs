//! Lock script tests: the release and extend scripts as client libraries send them.

use raftkv_storage::keyspace::Reply;

use crate::differential::Both;
use crate::support::{Memory, ask, request, talk};

/// As redis-py has it.
const REDIS_PY: &str = "
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
        redis.call('del', KEYS[1])
        return 1
    ";
/// As the page on locks in Redis' documentation has it, and with it most other clients.
const DOCUMENTED: &str = r#"if redis.call("GET", KEYS[1]) == ARGV[1] then
    return redis.call("DEL",KEYS[1])
else
    return 0
end"#;
/// As the locks of rueidis have it.
const SHORT: &str =
    r#"if redis.call("GET",KEYS[1]) == ARGV[1] then return redis.call("DEL",KEYS[1]) end;return 0"#;
const DIGEST: &str = "c3f8721cbb97f72bc19e972846bd7aaf91901658";
const NOSCRIPT: &str = "-NOSCRIPT No matching script. Please use EVAL.\r\n";

/// As Redis' documentation, and most other clients, have it to keep a lock for longer.
const KEEP: &str = r#"if redis.call("GET", KEYS[1]) == ARGV[1] then
    return redis.call("PEXPIRE", KEYS[1], ARGV[2])
else
    return 0
end"#;
/// The scripts by which redis-py keeps a lock: `reacquire` and `extend`, until 8.1 and from 8.2 on.
/// With what they do: whether the time may be added to what is left, and whether one that is over
/// leaves the lock as it is.
const KEEP_REDIS_PY: [(&str, bool, bool); 4] = [
    ("1cac51482acf5858da00f6d685d68f886cd6b6b2", false, false),
    ("a4e8783852e6b949f9ef3a97212805108459a890", true, false),
    ("86adac77e1e4eac7090cbbe12386ad98a2b4124c", false, true),
    ("f335028e570b0f7f958d558097d9857b8dd9b09b", true, true),
];

async fn call(kv: &Memory, args: &[&str]) -> String {
    let args: Vec<_> = args.iter().map(|arg| arg.as_bytes()).collect();
    String::from_utf8(talk(kv, &request(&args)).await).expect("replies are text")
}

#[tokio::test]
async fn only_the_owner_releases_a_lock() {
    let calls = [
        ["EVALSHA", DIGEST, "1", "lock"],
        ["eval", REDIS_PY, "1", "lock"],
        ["EVAL", DOCUMENTED, "1", "lock"],
        ["EVAL", SHORT, "1", "lock"],
    ];
    for release in calls {
        let kv = Memory::new();
        assert_eq!(ask(&kv, "SET lock mine NX").await, "+OK\r\n");
        assert_eq!(call(&kv, &[&release[..], &["theirs"]].concat()).await, ":0\r\n");
        assert_eq!(ask(&kv, "EXISTS lock").await, ":1\r\n");
        assert_eq!(call(&kv, &[&release[..], &["mine"]].concat()).await, ":1\r\n");
        assert_eq!(ask(&kv, "EXISTS lock").await, ":0\r\n");
    }
}

/// In a transaction it is queued as any command; what comes behind it is not mistaken for it.
#[tokio::test]
async fn lock_is_released_in_a_transaction() {
    let kv = Memory::new();
    let requests: Vec<_> = [
        &["SET", "lock", "mine"][..],
        &["MULTI"],
        &["EVALSHA", DIGEST, "1", "lock", "mine"],
        &["EXISTS", "lock"],
        &["EXEC"],
    ]
    .iter()
    .flat_map(|words| request(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()))
    .collect();
    let replies = String::from_utf8(talk(&kv, &requests).await).unwrap();
    assert_eq!(replies, "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:0\r\n");
}

#[tokio::test]
async fn other_scripts_are_refused_so_that_clients_know_why() {
    let kv = Memory::new();
    let other = DIGEST.replace('c', "d");
    // Its text comes next, which may be known.
    assert_eq!(call(&kv, &["EVALSHA", &other, "1", "lock", "mine"]).await, NOSCRIPT);
    assert_eq!(call(&kv, &["EVALSHA", DIGEST, "2", "lock", "mine"]).await, NOSCRIPT);
    let unknown = "-ERR unknown command 'EVAL', with args beginning with: ";
    let longer = format!("{DOCUMENTED}{}", " ".repeat(600));
    for text in ["return 1", &longer, &DOCUMENTED.replace("KEYS[1]", "KEYS[2]")] {
        let reply = call(&kv, &["EVAL", text, "1", "lock", "mine"]).await;
        assert!(reply.starts_with(unknown), "{reply}");
    }
}

/// Returns a script for a Redis that has never heard of redis-py's.
fn in_lua(may_add: bool, is_spared: bool) -> String {
    let mut text = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end \
                    local ms = tonumber(ARGV[2]) "
        .to_owned();
    if may_add {
        text += "local left = redis.call('pttl', KEYS[1]) if left < 0 then return 0 end \
                 if ARGV[3] == '0' then ms = ms + left end ";
    }
    if is_spared {
        text += "if ms <= 0 then return 1 end ";
    }
    text + "redis.call('pexpire', KEYS[1], ms) return 1"
}

#[test]
fn lock_is_extended_as_in_redis() {
    let Some(mut both) = Both::start() else { return };
    let of_redis_py = KEEP_REDIS_PY.map(|(digest, may_add, is_spared)| {
        (["EVAL".to_owned(), in_lua(may_add, is_spared)], ["EVALSHA", digest], may_add)
    });
    let documented = (["EVAL".to_owned(), KEEP.to_owned()], ["EVAL", KEEP], false);
    let locks = [
        "PING",
        "SET lock mine",
        "SET lock mine PX 1000000",
        "SET lock theirs PX 1000000",
        "RPUSH lock mine",
    ];
    for (theirs, ours, may_add) in of_redis_py.into_iter().chain([documented]) {
        for lock in locks {
            for ms in ["2000000", "-400000", "-3000000", "0", "x", "9223372036854775807"] {
                for replaces in if may_add { &["0", "1"][..] } else { &[""] } {
                    both.check_line("DEL lock");
                    both.check_line(lock);
                    let args = ["1", "lock", "mine", ms, replaces];
                    let args = &args[..if may_add { 5 } else { 4 }];
                    let call = |head: [&str; 2]| -> Vec<Vec<u8>> {
                        head.iter().chain(args).map(|word| word.as_bytes().to_vec()).collect()
                    };
                    let theirs = both.pair.theirs.call(&call([&theirs[0], &theirs[1]]));
                    let reply = both.pair.ours.call(&call(ours));
                    let are_errors =
                        matches!((&reply, &theirs), (Reply::Error(_), Reply::Error(_)));
                    assert!(are_errors || reply == theirs, "{lock}: {ours:?} {args:?}: {reply:?}");
                    both.check_line("PTTL lock");
                }
            }
        }
    }
}
