//! Exact replies of CLUSTER, ROLE, WAIT, CONFIG and INFO; waiting for a leader; follower reads.

use std::time::Duration;

use raftkv_frontends::Role;
use raftkv_frontends::resp::{Options, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::Instant;

use crate::conversation::text;
use crate::support::{Memory, ask, id, talk, words};

const A: &str = "NODE_A";
const B: &str = "NODE_B";
const C: &str = "NODE_C";

/// As [`ask`], with readable names in place of the 40 digits.
async fn asked(kv: &Memory, command: &str) -> String {
    named(ask(kv, command).await)
}

fn named(text: String) -> String {
    text.replace(ID_A, A).replace(ID_B, B).replace(ID_C, C)
}

// Clients store these IDs, so they must never change.
const ID_A: &str = "bfc1718c8cb505bf6e1854307f6c075bc5f68a6a";
const ID_B: &str = "9a2517ac349f730660e45d67edc83b3d5380595f";
const ID_C: &str = "1b438a3e2a3c6f9873a4265fd650929fb23413a7";

async fn resp3(kv: &Memory, command: &str) -> String {
    named(crate::conversation::resp3(kv, command).await)
}

/// This node follows C.
fn follower() -> Memory {
    let kv = Memory::new();
    kv.change(|cluster| {
        (cluster.role, cluster.leader) = (Role::Follower, Some(id("C")));
        cluster.last_leader = Some(id("C"));
        cluster.members[1].live = false;
    });
    kv
}

/// This node has lost the leader C.
fn orphan() -> Memory {
    let kv = follower();
    kv.change(|cluster| (cluster.role, cluster.leader) = (Role::PreCandidate, None));
    kv
}

#[tokio::test]
async fn slots_lists_the_leader_and_then_live_followers() {
    let node = |port: u16, name: &str, meta: &str| {
        format!("*4\r\n$9\r\n127.0.0.1\r\n:{port}\r\n$40\r\n{name}\r\n{meta}\r\n")
    };
    let range = "\r\n:0\r\n:16383\r\n";
    let expected = format!(
        "*1\r\n*5{range}{}{}{}",
        node(7001, A, "*0"),
        node(7002, B, "*0"),
        node(7003, C, "*0")
    );
    assert_eq!(asked(&Memory::new(), "CLUSTER SLOTS").await, expected);
    let expected = format!("*1\r\n*4{range}{}{}", node(7003, C, "%0"), node(7001, A, "%0"));
    assert_eq!(resp3(&follower(), "CLUSTER SLOTS").await, expected);
    // During an election the last leader is still shown.
    assert_eq!(resp3(&orphan(), "CLUSTER SLOTS").await, expected);
}

#[tokio::test]
async fn nodes_has_one_myself_and_slots_on_the_master_alone() {
    let text = "NODE_A 127.0.0.1:7001@17001 myself,master - 0 0 3 connected 0-16383\n\
        NODE_B 127.0.0.1:7002@17002 slave NODE_A 0 0 3 connected\n\
        NODE_C 127.0.0.1:7003@17003 slave NODE_A 0 0 3 connected\n";
    let length = text.len() + 5 * (40 - A.len());
    assert_eq!(asked(&Memory::new(), "CLUSTER NODES").await, format!("${length}\r\n{text}\r\n"));
    let text = "NODE_C 127.0.0.1:7003@17003 master - 0 0 3 connected 0-16383\n\
        NODE_A 127.0.0.1:7001@17001 myself,slave NODE_C 0 0 3 connected\n\
        NODE_B 127.0.0.1:7002@17002 slave,fail NODE_C 0 0 3 disconnected\n";
    let length = text.len() + 5 * (40 - A.len());
    for kv in [follower(), orphan()] {
        assert_eq!(asked(&kv, "CLUSTER NODES").await, format!("${length}\r\n{text}\r\n"));
        let expected = format!("={}\r\ntxt:{text}\r\n", length + 4);
        assert_eq!(resp3(&kv, "CLUSTER NODES").await, expected);
    }
}

#[tokio::test]
async fn shards_reports_offsets_and_health() {
    let node = |port: u16, name: &str, role: &str, offset: u64, health: &str| {
        format!(
            "$2\r\nid\r\n$40\r\n{name}\r\n$4\r\nport\r\n:{port}\r\n$2\r\nip\r\n$9\r\n127.0.0.1\r\n\
             $8\r\nendpoint\r\n$9\r\n127.0.0.1\r\n$4\r\nrole\r\n${}\r\n{role}\r\n\
             $18\r\nreplication-offset\r\n:{offset}\r\n$6\r\nhealth\r\n${}\r\n{health}\r\n",
            role.len(),
            health.len()
        )
    };
    let slots = "$5\r\nslots\r\n*2\r\n:0\r\n:16383\r\n$5\r\nnodes\r\n*3\r\n";
    let expected = format!(
        "*1\r\n*4\r\n{slots}*14\r\n{}*14\r\n{}*14\r\n{}",
        node(7001, A, "master", 10, "online"),
        node(7002, B, "replica", 10, "online"),
        node(7003, C, "replica", 9, "online")
    );
    assert_eq!(asked(&Memory::new(), "CLUSTER SHARDS").await, expected);
    let kv = follower();
    kv.change_status(|status| status.peers.iter_mut().for_each(|peer| peer.match_index = None));
    let expected = format!(
        "*1\r\n%2\r\n{slots}%7\r\n{}%7\r\n{}%7\r\n{}",
        node(7003, C, "master", 10, "online"),
        node(7001, A, "replica", 10, "online"),
        node(7002, B, "replica", 10, "fail")
    );
    assert_eq!(resp3(&kv, "CLUSTER SHARDS").await, expected);
}

/// Some clients poll the master's health instead of reacting to an error.
#[tokio::test]
async fn lost_leader_is_reported_as_failed() {
    let healths = |text: String| -> Vec<String> {
        let health = text.lines().zip(text.lines().skip(2)).filter(|(name, _)| *name == "health");
        health.map(|(_, health)| health.to_owned()).collect()
    };
    assert_eq!(healths(ask(&follower(), "CLUSTER SHARDS").await), ["online", "online", "fail"]);
    assert_eq!(healths(ask(&orphan(), "CLUSTER SHARDS").await), ["fail", "online", "fail"]);
}

#[tokio::test]
async fn role_reports_replicas_or_master() {
    let replica = |port: u16, index: u8| {
        let digits = index.to_string();
        format!("*3\r\n$9\r\n127.0.0.1\r\n$4\r\n{port}\r\n${}\r\n{digits}\r\n", digits.len())
    };
    let replicas = replica(7002, 10) + &replica(7003, 9);
    let expected = format!("*3\r\n$6\r\nmaster\r\n:10\r\n*2\r\n{replicas}");
    assert_eq!(ask(&Memory::new(), "ROLE").await, expected);
    let expected = "*5\r\n$5\r\nslave\r\n$9\r\n127.0.0.1\r\n:7003\r\n$9\r\nconnected\r\n:10\r\n";
    assert_eq!(ask(&follower(), "ROLE").await, expected);
    assert_eq!(ask(&orphan(), "ROLE").await, expected.replace("$9\r\nconnected", "$7\r\nconnect"));
    // The last leader has no master yet.
    let deposed = orphan();
    deposed.change(|cluster| cluster.last_leader = Some(cluster.node));
    let expected = "*5\r\n$5\r\nslave\r\n$0\r\n\r\n:0\r\n$7\r\nconnect\r\n:10\r\n";
    assert_eq!(ask(&deposed, "ROLE").await, expected);
}

/// A connection to a node that waits for a leader for a second.
fn connect(kv: &Memory) -> DuplexStream {
    let options = Options { leader_patience: LEADER_TIMEOUT, ..Options::default() };
    crate::conversation::connect(&Server::new(kv.clone(), options, 7001), 1 << 10).0
}

const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
const DOWN: &str = "-CLUSTERDOWN The cluster is down\r\n";

/// Sends a request, checks its reply, and returns the elapsed time.
async fn exchange(client: &mut DuplexStream, asked: &str, expected: &str) -> Duration {
    let start = Instant::now();
    client.write_all(asked.as_bytes()).await.unwrap();
    let mut answer = vec![0; expected.len()];
    client.read_exact(&mut answer).await.unwrap();
    assert_eq!(String::from_utf8(answer).unwrap(), expected);
    start.elapsed()
}

/// A command that arrives during an election gets the reply for the election's result.
#[tokio::test(start_paused = true)]
async fn a_command_waits_for_a_leader() {
    let elect = |kv: &Memory, role, leader| {
        let kv = kv.clone();
        tokio::spawn(async move {
            tokio::time::sleep(LEADER_TIMEOUT / 2).await;
            kv.change(|cluster| {
                (cluster.role, cluster.leader) = (role, Some(id(leader)));
                (cluster.term, cluster.loading) = (cluster.term + 1, false);
            });
        });
    };
    let moved = "-MOVED 15495 127.0.0.1:7002\r\n";
    let kv = orphan();
    let mut client = connect(&kv);
    elect(&kv, Role::Follower, "B");
    let asked = "PING\r\nGET a\r\nSET a 1\r\n";
    let time = exchange(&mut client, asked, &format!("+PONG\r\n{moved}{moved}")).await;
    assert_eq!(time, LEADER_TIMEOUT / 2);
    // The next election is awaited even if no command arrived in between. This node wins it and
    // replies.
    kv.change(|cluster| (cluster.role, cluster.leader) = (Role::PreCandidate, None));
    elect(&kv, Role::Leader, "A");
    let asked = "MULTI\r\nSET a 1\r\nEXEC\r\nGET a\r\n";
    let time = exchange(&mut client, asked, "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n$1\r\n1\r\n").await;
    assert_eq!(time, LEADER_TIMEOUT / 2);
    // Commands also wait for a node that has just started.
    let kv = orphan();
    kv.change(|cluster| cluster.loading = true);
    let mut client = connect(&kv);
    elect(&kv, Role::Follower, "B");
    assert_eq!(exchange(&mut client, "GET a\r\n", moved).await, LEADER_TIMEOUT / 2);
}

/// Earlier replies are not delayed, a timed-out wait is not repeated, and a disconnected client's
/// commands do not run.
#[tokio::test(start_paused = true)]
async fn waiting_for_a_leader_times_out() {
    let kv = orphan();
    let mut client = connect(&kv);
    let asked = "PING\r\nGET a\r\nSET a 1\r\n";
    assert_eq!(exchange(&mut client, asked, "+PONG\r\n").await, Duration::ZERO);
    assert_eq!(exchange(&mut client, "", &DOWN.repeat(2)).await, LEADER_TIMEOUT);
    assert_eq!(
        exchange(&mut client, asked, &format!("+PONG\r\n{DOWN}{DOWN}")).await,
        Duration::ZERO
    );
    let mut client = connect(&kv);
    let start = Instant::now();
    client.write_all(b"SET a 1\r\n").await.unwrap();
    client.shutdown().await.unwrap();
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    assert_eq!((answer.as_str(), start.elapsed()), (DOWN, Duration::ZERO));
}

/// A client that stalls for longer than the leader timeout still gets complete replies.
#[tokio::test(start_paused = true)]
async fn replies_are_complete_after_a_wait_for_a_leader() {
    let mut client = connect(&orphan());
    // More than the stream's buffer holds.
    let asked = "CLUSTER MYID\r\n".repeat(40) + "GET a\r\n";
    client.write_all(asked.as_bytes()).await.unwrap();
    tokio::time::sleep(Options::default().write_timeout * 3 / 2).await;
    exchange(&mut client, "", &(format!("$40\r\n{ID_A}\r\n").repeat(40) + DOWN)).await;
}

#[tokio::test]
async fn node_ids_are_stable_and_distinct() {
    let kv = Memory::new();
    assert_eq!(ask(&kv, "CLUSTER MYID").await, format!("$40\r\n{ID_A}\r\n"));
    let shard = ask(&kv, "CLUSTER MYSHARDID").await;
    assert_eq!(ask(&follower(), "CLUSTER MYSHARDID").await, shard);
    let mut ids = std::collections::BTreeSet::new();
    for number in 0..1000 {
        let name = format!("node-{number}");
        kv.change(|cluster| cluster.node = id(&name));
        let text = ask(&kv, "CLUSTER MYID").await;
        assert!(text[5..45].bytes().all(|digit| digit.is_ascii_hexdigit()) && text.len() == 47);
        ids.insert(text);
    }
    assert_eq!(ids.len(), 1000);
}

#[tokio::test]
async fn other_cluster_subcommands_reply_exactly() {
    let kv = Memory::new();
    for (command, expected) in [
        ("CLUSTER KEYSLOT k", ":7629"),
        ("CLUSTER KEYSLOT a{foo}b", ":12182"),
        ("CLUSTER COUNTKEYSINSLOT 1", ":0"),
        ("CLUSTER COUNTKEYSINSLOT 99999", "-ERR Invalid slot"),
        ("CLUSTER COUNTKEYSINSLOT x", "-ERR value is not an integer or out of range"),
        ("CLUSTER GETKEYSINSLOT 1 10", "*0"),
        ("CLUSTER GETKEYSINSLOT 1 -1", "-ERR Invalid slot or number of keys"),
        ("CLUSTER GETKEYSINSLOT 1 x", "-ERR value is not an integer or out of range"),
        ("CLUSTER REPLICAS foo", "-ERR Unknown node foo"),
        ("CLUSTER LINKS", "*0"),
        ("CLUSTER RESET", "-ERR unknown subcommand 'RESET'. Try CLUSTER HELP."),
        ("CLUSTER", "-ERR wrong number of arguments for 'cluster' command"),
    ] {
        assert_eq!(ask(&kv, command).await, format!("{expected}\r\n"), "{command}");
    }
    let replicas = asked(&kv, &format!("CLUSTER SLAVES {ID_A}")).await;
    assert!(replicas.starts_with("*2\r\n$"), "{replicas}");
    assert!(replicas.contains("NODE_B 127.0.0.1:7002@17002 slave NODE_A 0 0 3 connected\r\n"));
    let error = "-ERR The specified node is not a master\r\n";
    assert_eq!(ask(&kv, &format!("CLUSTER REPLICAS {ID_B}")).await, error);
    let info = "cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:16384\r\n\
        cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\n\
        cluster_known_nodes:3\r\ncluster_size:1\r\n\
        cluster_current_epoch:3\r\ncluster_my_epoch:3\r\ncluster_stats_messages_sent:0\r\n\
        cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n";
    let expected = format!("${}\r\n{info}\r\n", info.len());
    assert_eq!(ask(&kv, "CLUSTER INFO").await, expected);
    assert_eq!(ask(&follower(), "CLUSTER INFO").await, expected);
    assert!(ask(&orphan(), "CLUSTER INFO").await.contains("cluster_state:fail\r\n"));
}

/// A cluster that never had a leader still has a topology, and the same on every node.
#[tokio::test]
async fn first_member_is_shown_as_master_before_any_election() {
    let kv = orphan();
    kv.change(|cluster| (cluster.last_leader, cluster.cluster) = (None, None));
    let nodes = asked(&kv, "CLUSTER NODES").await;
    assert!(nodes.contains("NODE_A 127.0.0.1:7001@17001 myself,master -"), "{nodes}");
    assert!(asked(&kv, "CLUSTER SLOTS").await.starts_with("*1\r\n*4\r\n:0\r\n:16383\r\n"));
}

#[tokio::test(start_paused = true)]
async fn wait_counts_caught_up_followers() {
    let kv = Memory::new();
    assert_eq!(ask(&kv, "WAIT 1 0").await, ":1\r\n");
    assert_eq!(ask(&kv, "WAIT 0 0").await, ":1\r\n");
    // C is one entry behind, and stays there.
    assert_eq!(ask(&kv, "WAIT 2 20").await, ":1\r\n");
    assert_eq!(ask(&kv, "WAITAOF 1 2 20").await, "*2\r\n:1\r\n:1\r\n");
    let in_multi = [words("MULTI"), words("WAITAOF 0 2 0"), words("EXEC")].concat();
    assert!(talk(&kv, &in_multi).await.ends_with(b"*1\r\n*2\r\n:1\r\n:1\r\n"));
    assert!(ask(&kv, "WAITAOF 2 0 0").await.starts_with("-ERR value is out of range"));
}

#[tokio::test(start_paused = true)]
async fn wait_ends_when_a_follower_catches_up_or_on_timeout() {
    let kv = Memory::new();
    let start = tokio::time::Instant::now();
    let late = kv.clone();
    let arrival = async move {
        tokio::time::sleep(Duration::from_secs(5)).await;
        late.change_status(|status| {
            status.peers[1].match_index = Some(10);
            // Entries that came later do not matter.
            status.commit_index = 12;
        });
    };
    let (answer, ()) = tokio::join!(ask(&kv, "WAIT 2 0"), arrival);
    assert_eq!(answer, ":2\r\n");
    assert_eq!(start.elapsed().as_secs(), 5);
    // The count is capped at the number of followers, and timeout 0 at one minute.
    kv.change_status(|status| status.commit_index = 9);
    assert_eq!(ask(&kv, "WAIT 100 0").await, ":2\r\n");
    kv.change_status(|status| status.peers[0].live = false);
    let start = tokio::time::Instant::now();
    assert_eq!(ask(&kv, "WAIT 2 0").await, ":1\r\n");
    assert_eq!(start.elapsed().as_secs(), 60);
    // A deposed leader has no followers to wait for.
    let start = tokio::time::Instant::now();
    let deposed = kv.clone();
    let fall = async move {
        tokio::time::sleep(Duration::from_secs(7)).await;
        deposed.change(|cluster| cluster.role = Role::Follower);
    };
    let (answer, ()) = tokio::join!(ask(&kv, "WAIT 2 0"), fall);
    assert_eq!(answer, ":1\r\n");
    assert_eq!(start.elapsed().as_secs(), 7);
}

/// After a count of 0, Redisson releases a permit that it may not have acquired.
#[tokio::test(start_paused = true)]
async fn wait_counts_the_follower_that_every_commit_needs() {
    let new_leader = Memory::new();
    new_leader.change_status(|it| it.peers.iter_mut().for_each(|it| it.match_index = Some(0)));
    for kv in [follower(), orphan(), new_leader] {
        let input = "WAIT 2 10\r\nWAITAOF 0 2 10\r\nMULTI\r\nWAIT 2 0\r\nEXEC\r\n";
        let expected = ":1\r\n*2\r\n:1\r\n:1\r\n+OK\r\n+QUEUED\r\n*1\r\n:1\r\n";
        assert_eq!(text(&kv, input).await, expected);
        // A single voter commits without any follower.
        kv.subscriptions().set_learners([id("B"), id("C")].into());
        assert_eq!(ask(&kv, "WAIT 2 10").await, ":0\r\n");
    }
}

#[tokio::test]
async fn config_set_records_common_parameters() {
    let kv = Memory::new();
    let patterns = format!("CONFIG GET{}", " *a*a*a*b".repeat(1_000));
    for (command, expected) in [
        ("CONFIG GET save", "*2\r\n$4\r\nsave\r\n$0\r\n"),
        (
            "CONFIG GET SAV? appendonl[xyz]",
            "*4\r\n$10\r\nappendonly\r\n$3\r\nyes\r\n$4\r\nsave\r\n$0\r\n",
        ),
        ("CONFIG GET port", "*2\r\n$4\r\nport\r\n$4\r\n7001"),
        ("CONFIG GET nosuch", "*0"),
        (&patterns, "-ERR the pattern takes too many steps to match"),
        ("CONFIG SET foo bar", "-ERR Unknown option or number of arguments for CONFIG SET - 'foo'"),
        (
            "CONFIG SET maxmemory 1",
            "-ERR CONFIG SET failed (possibly related to argument 'maxmemory') - \
             can't set immutable config",
        ),
        ("CONFIG SET maxmemory 0", "+OK"),
        ("CONFIG SET a b c", "-ERR syntax error"),
        ("CONFIG RESETSTAT", "+OK"),
        ("CONFIG REWRITE", "-ERR The server is running without a config file"),
        ("CONFIG foo", "-ERR unknown subcommand 'foo'. Try CONFIG HELP."),
    ] {
        assert_eq!(ask(&kv, command).await, format!("{expected}\r\n"), "{command}");
    }
    let input = [
        words("CONFIG SET hash-max-listpack-entries 3 slowlog-max-len 9"),
        words("CONFIG SET slowlog-max-len 1 nosuch 2"),
        words("CONFIG SET slowlog-max-len 1 slowlog-max-len 2"),
        words("CONFIG GET slowlog-max-len hash-max-listpack-entries"),
    ]
    .concat();
    let expected = "+OK\r\n-ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'\r\n\
        -ERR CONFIG SET failed (possibly related to argument 'slowlog-max-len') - \
        duplicate parameter\r\n\
        *4\r\n$25\r\nhash-max-listpack-entries\r\n$1\r\n3\r\n$15\r\nslowlog-max-len\r\n$1\r\n9\r\n";
    assert_eq!(text(&kv, &input).await, expected);
}

#[tokio::test]
async fn info_has_the_fields_that_tools_read() {
    let kv = Memory::new();
    let info = ask(&kv, "INFO").await;
    for line in [
        "# Server",
        "redis_version:7.0.15",
        "redis_mode:cluster",
        "tcp_port:7001",
        "connected_clients:1",
        "blocked_clients:0",
        "watching_clients:0",
        "loading:0",
        "total_connections_received:1",
        "role:master",
        "connected_slaves:2",
        "slave0:ip=127.0.0.1,port=7002,state=online,offset=10,lag=0",
        "master_repl_offset:10",
        "cluster_enabled:1",
        "db0:keys=2,expires=1,avg_ttl=0,subexpiry=0",
        "# Raftkv",
        "node:A",
        "raft_role:leader",
        "term:3",
        "leader:A",
        "commit_index:10",
        "snapshot_index:4",
    ] {
        assert!(info.contains(&format!("\r\n{line}\r\n")), "{line} in {info}");
    }
    let expected = "# Cluster\r\ncluster_enabled:1\r\n";
    assert_eq!(ask(&kv, "INFO cluster").await, format!("${}\r\n{expected}\r\n", expected.len()));
    assert_eq!(ask(&kv, "INFO nosuch").await, "$0\r\n\r\n");
    assert_eq!(resp3(&kv, "INFO nosuch").await, "=4\r\ntxt:\r\n");
    let two = ask(&kv, "INFO Keyspace CLUSTER").await;
    assert!(two.contains("cluster_enabled:1\r\n\r\n# Keyspace\r\n"), "{two}");
    let replication = ask(&follower(), "INFO replication").await;
    for line in ["role:slave", "master_host:127.0.0.1", "master_port:7003", "master_link_status:up"]
    {
        assert!(replication.contains(&format!("\r\n{line}\r\n")), "{line} in {replication}");
    }
    assert!(ask(&orphan(), "INFO replication").await.contains("master_link_status:down\r\n"));
}

/// These have no slot to redirect to, and `redis-cli --scan` would stop at the error.
#[tokio::test]
async fn a_follower_answers_reads_that_name_no_key() {
    let kv = follower();
    let input = "SCAN 0\r\nDBSIZE\r\nKEYS *\r\nRANDOMKEY\r\nCLUSTER COUNTKEYSINSLOT 1\r\n\
                 FLUSHALL\r\nGET k\r\n";
    let moved = |slot: u16| format!("-MOVED {slot} 127.0.0.1:7003\r\n");
    let expected = "*2\r\n$1\r\n0\r\n*0\r\n:0\r\n*0\r\n$-1\r\n:0\r\n".to_owned();
    let answers = text(&kv, input).await;
    assert_eq!(answers, expected + &moved(0) + &moved(7629));
}

#[tokio::test]
async fn after_readonly_a_follower_answers_reads() {
    let kv = Memory::new();
    kv.change(|cluster| {
        (cluster.node, cluster.role, cluster.leader) = (id("B"), Role::Follower, Some(id("A")));
    });
    let moved = "-MOVED 7629 127.0.0.1:7001\r\n";
    let input = "READONLY\r\nGET k\r\nXREAD COUNT 1 STREAMS k 0\r\n\
                 BITFIELD k GET u8 0\r\nSET k v\r\n";
    assert_eq!(text(&kv, input).await, format!("+OK\r\n$-1\r\n*-1\r\n*1\r\n:0\r\n{moved}"));
    for before in ["READWRITE", "RESET"] {
        let answer = text(&kv, format!("READONLY\r\n{before}\r\nGET k\r\n")).await;
        assert!(answer.ends_with(moved), "{answer}");
    }
}
