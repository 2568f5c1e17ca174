//! After the cluster has refused a command, nothing later in its pipeline runs.

use std::time::Duration;

use raftkv_frontends::Routing;
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::time::sleep;

use crate::conversation::{Client, server};
use crate::support::{Memory, id};

const OVERLOADED: Error = Error::Unavailable(Unavailable::Overloaded);
const KEYLESS_READS: [&str; 5] =
    ["DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY", "CLUSTER COUNTKEYSINSLOT 7629"];
const LATER: [&str; 13] = [
    "GET k",
    "PUBLISH c m",
    "EVAL_RO s 0",
    "SCRIPT FLUSH",
    "WATCH k",
    "XREAD BLOCK 1 STREAMS k 0",
    "MULTI|PUBLISH c m|EXEC",
    "CONFIG SET maxmemory 1gb",
    "MULTI|CONFIG SET maxmemory 1gb|EXEC",
    "ACL SETUSER app on",
    "WAIT 1 0",
    "WAITAOF 0 1 0",
    "MULTI|WAIT 1 0|EXEC",
];

fn start() -> (Memory, Client) {
    let kv = Memory::upgraded(Routing::Redirect);
    let client = Client::connect(&server(&kv));
    (kv, client)
}

#[tokio::test(start_paused = true)]
async fn nothing_overtakes_a_redirected_command() {
    for later in LATER {
        let (kv, mut client) = start();
        kv.follow(Some("B"));
        let replies = client.ask(&format!("READONLY|GET k|SET k v|{later}|PING")).await;
        assert!(replies.starts_with("+OK $-1 -MOVED") && replies.ends_with("+PONG"), "{replies}");
        assert_eq!(replies.matches("-MOVED").count(), 2, "{later}: {replies}");
        assert_eq!(kv.batches(), [1], "{later}");
        assert_eq!(client.ask("GET k").await, "$-1");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_overtakes_a_command_that_the_store_refuses() {
    for first in ["SET k v", "BLPOP q 0", "MULTI|INCR n|EXEC", "CLUSTER GETKEYSINSLOT 1 1"] {
        for later in LATER.iter().chain(&KEYLESS_READS) {
            let (kv, mut client) = start();
            kv.fail([OVERLOADED]);
            let replies = client.ask(&format!("{first}|{later}")).await;
            assert_eq!(replies.matches("-TRYAGAIN").count(), 2, "{first}|{later}: {replies}");
            assert_eq!(kv.batches().len(), 1, "{first}|{later}");
            assert_eq!(client.ask("SET k v").await, "+OK");
        }
    }
}

/// Clients do not follow a redirect of a command that they have sent to one particular node.
#[tokio::test(start_paused = true)]
async fn keyless_read_is_answered_behind_a_redirected_command() {
    const MOVED: &str = "-MOVED 7629 127.0.0.1:7002";
    for (read, knows_leader) in KEYLESS_READS.iter().flat_map(|it| [(it, true), (it, false)]) {
        let (kv, mut client) = start();
        let answer = client.ask(&format!("SET k v|{read}")).await.replace("+OK ", "");
        if knows_leader {
            kv.follow(Some("B"));
        } else {
            kv.fail([Error::NotLeader { leader: id("B") }]);
        }
        let replies = client.ask_arrays(&format!("DEL k|{read}|DEL k|{read}")).await;
        assert_eq!(replies, format!("{MOVED} {answer} {MOVED} {answer}"));
    }
}

#[tokio::test(start_paused = true)]
async fn keyless_read_behind_a_redirect_uses_the_database_of_its_place_in_the_pipeline() {
    let (kv, mut client) = start();
    client.ask("SET k v").await;
    kv.follow(Some("B"));
    let replies = client.ask("GET k|DBSIZE|SELECT 1|DBSIZE|SELECT 0").await;
    assert_eq!(replies, "-MOVED 7629 127.0.0.1:7002 :1 +OK :0 +OK");
}

#[tokio::test(start_paused = true)]
async fn wait_gives_no_count_for_a_write_whose_outcome_is_unknown() {
    let (kv, mut client) = start();
    kv.fail([Error::Unknown]);
    assert_eq!(client.ask("SET k v|WAIT 1 0").await.matches("-TIMEOUT").count(), 2);
    assert_eq!(client.ask("SET k v|WAIT 1 0").await, "+OK :1");
}

#[tokio::test(start_paused = true)]
async fn commands_for_this_node_are_not_redirected_with_their_pipeline() {
    let (kv, mut client) = start();
    kv.follow(Some("B"));
    let replies = client.ask("SET k v|CONFIG SET slowlog-max-len 9|CLIENT KILL ID 9").await;
    assert_eq!(replies, "-MOVED 7629 127.0.0.1:7002 +OK :0");
}

#[tokio::test(start_paused = true)]
async fn refusal_covers_a_pipeline_of_many_reads_and_ends_with_it() {
    let (kv, mut client) = start();
    kv.fail([OVERLOADED]);
    let mut replies = String::new();
    for count in [1000, 40_000, 1000] {
        replies += &client.ask(&vec!["INCR n"; count].join("|")).await;
    }
    sleep(Duration::from_millis(100)).await;
    replies += &client.read().await;
    assert_eq!(replies.matches("-TRYAGAIN").count(), 42_000);
    assert_eq!(client.ask("INCR n").await, ":1");
}

#[tokio::test(start_paused = true)]
async fn client_that_never_pauses_is_served_again() {
    let (kv, mut client) = start();
    kv.fail([OVERLOADED]);
    for _ in 0..300 {
        client.ask(&format!("SET k {}", "v".repeat(5000))).await;
        sleep(Duration::from_millis(10)).await;
    }
    assert!(kv.batches().len() > 1);
}
