//! Shards: one set of users, and PUBLISH across shards.

use std::ops::Range;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, http};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{
    DEFAULT_TIMEOUT, Node, Port, assert_says, cli, wait_for, wait_until,
};

use crate::tls::pki::Pki;

const PASSWORD: &str = "--requirepass=secret";
const ADD_APP: &str = "ACL SETUSER app on >pw ~* &* +@all";

/// Waits until a node accepts these credentials.
fn log_in(node: &Node, credentials: &str) -> Resp {
    wait_for(&format!("{} to accept {credentials}", node.id), || {
        let mut client = node.try_resp()?;
        (client.say(&format!("AUTH {credentials}")) == "OK").then_some(client)
    })
}

fn subscribe(node: &Node, command: &str) -> Resp {
    let mut client = node.resp();
    assert_says(&client.say(command), "subscribe");
    client
}

#[track_caller]
fn assert_receives(client: &mut Resp, payload: impl std::fmt::Display) {
    let message = client.receive().unwrap().to_string();
    assert!(message.ends_with(&format!(" news {payload}]")), "{message} instead of {payload}");
}

fn publish(node: &Node, numbers: Range<u32>) {
    let mut client = node.resp();
    numbers.clone().for_each(|number| client.send_line(&format!("PUBLISH news {number}")));
    numbers.for_each(|_| assert!(!client.receive().unwrap().is_error()));
}

#[test]
fn acknowledged_change_of_users_holds_on_every_shard() {
    let mut sharded = Sharded::stopped(3, 1, &[PASSWORD]);
    let file = sharded.all.dir().join("users.acl");
    std::fs::write(&file, "user filed on >pw +config|set\n").unwrap();
    sharded.all.nodes[2].add_flag(&format!("--aclfile={}", file.display()));
    sharded.start_all();
    let nodes = &sharded.all.nodes;
    let all_say = |line, reply| nodes.iter().for_each(|node| assert_says(&node.say(line), reply));
    for node in nodes {
        let mut admin = log_in(node, "secret");
        assert_eq!(admin.say(ADD_APP), "OK");
        all_say("AUTH app pw", "OK");
        let mut sessions = Vec::from_iter(nodes.iter().map(|node| log_in(node, "app pw")));
        assert_eq!(admin.say("ACL DELUSER app"), "1");
        sessions.iter_mut().for_each(|session| assert_eq!(session.say("PING"), "closed"));
        assert_says(&admin.say("ACL DELUSER default"), "cannot be removed");
    }
    std::thread::scope(|scope| {
        for node in nodes {
            scope.spawn(move || assert_eq!(log_in(node, "secret").say(ADD_APP), "OK"));
        }
    });
    all_say("AUTH filed pw", "WRONGPASS");
    assert_eq!(log_in(&nodes[2], "secret").say("ACL LOAD"), "OK");
    assert_eq!(log_in(&nodes[1], "filed pw").say("CONFIG SET requirepass new"), "OK");
    all_say("AUTH secret", "WRONGPASS");
    all_say("AUTH new", "OK");
}

#[needs("slow-tests")]
#[test]
fn shard_catches_up_with_users_and_then_works_without_shard_0() {
    let mut sharded = Sharded::ready(2, 1, &[PASSWORD, DEFAULT_TIMEOUT]);
    let peers = sharded.peers_flag();
    let [a, b] = &mut sharded.all.nodes[..] else { unreachable!() };
    b.kill();
    let reply = log_in(a, "secret").say(ADD_APP);
    assert!(reply.starts_with("TIMEOUT") && reply.ends_with(": 1"), "{reply}");
    b.start();
    assert_eq!(log_in(b, "app pw").say("SAVE"), "OK");
    a.kill();
    b.restart();
    assert_says(&log_in(b, "app pw").say("ACL DELUSER app"), "CLUSTERDOWN");

    let joined = sharded.all.add_joiner(1, &["--shards=2", "--shard=1", &peers, PASSWORD]);
    sharded.all.nodes[joined].start();
    let mut follower = log_in(&sharded.all.nodes[joined], "app pw");
    sharded.start_all();
    assert_eq!(follower.say("ACL SETUSER app >other"), "OK");
    sharded.all.nodes.iter().for_each(|node| assert_eq!(node.say("AUTH app other"), "OK"));
}

#[needs("slow-tests")]
#[test]
fn node_with_a_password_flag_is_not_opened_by_shard_0() {
    let mut sharded = Sharded::stopped(2, 1, &[]);
    sharded.all.nodes[1].add_flag(PASSWORD);
    sharded.all.nodes[1].start();
    assert_says(&sharded.all.nodes[1].say("AUTH secret"), "LOADING");
    sharded.start_all();
    let [a, b] = &sharded.all.nodes[..] else { unreachable!() };
    b.wait_for_log("shard 0 requires no password");
    assert_eq!(a.say(ADD_APP), "OK");
    assert_says(&b.say("DBSIZE"), "NOAUTH");
    assert_eq!(log_in(b, "secret").say("CONFIG SET requirepass new"), "OK");
    assert_says(&b.say("AUTH secret"), "WRONGPASS");
}

#[needs("slow-tests")]
#[test]
fn empty_replacement_of_shard_0_inherits_the_users() {
    for (flags, is_named) in [(&[][..], false), (&[], true), (&["--requirepass=first"], false)] {
        let mut sharded = Sharded::ready(2, 1, flags);
        let [a, b] = &mut sharded.all.nodes[..] else { unreachable!() };
        let lost = is_named.then(|| a.cluster_status().unwrap().cluster.unwrap());
        let mut admin = log_in(b, "default first");
        assert_eq!([admin.say(ADD_APP), admin.say("CONFIG SET requirepass new")], ["OK"; 2]);
        a.wipe();
        // An empty node needs a password that the other shard knows, from its users or its flags.
        if flags.is_empty() {
            a.add_flag("--requirepass=new");
        }
        a.start();
        wait_until("a conflict", || a.readiness().is_some_and(|code| code == "shard_conflict"));
        a.add_flag(
            &lost.map_or("--replace-shard".into(), |id| format!("--replace-shard-group={id}")),
        );
        a.restart();
        assert_eq!(log_in(a, "app pw").say("ACL SETUSER app >other"), "OK");
        for node in [a, b] {
            assert_says(&node.say("AUTH default first"), "WRONGPASS");
            assert_eq!([node.say("AUTH new"), node.say("AUTH app other")], ["OK"; 2]);
        }
    }
}

#[needs("slow-tests")]
#[test]
fn empty_replacement_gets_the_users_while_shard_0_is_down() {
    let mut sharded = Sharded::ready(3, 1, &[PASSWORD]);
    let key = sharded.key(1);
    let [a, b, _] = &mut sharded.all.nodes[..] else { unreachable!() };
    assert_eq!(log_in(a, "secret").say(ADD_APP), "OK");
    a.kill();
    b.wipe();
    b.add_flag("--replace-shard");
    b.start();
    assert_eq!(log_in(b, "app pw").say(&format!("SET {key} 1")), "OK");
    assert_says(&b.say("DBSIZE"), "NOAUTH");
    a.start();
    wait_until("a change", || log_in(a, "secret").say("ACL SETUSER app off") == "OK");
    assert_says(&b.say("AUTH app pw"), "WRONGPASS");
}

#[needs("slow-tests")]
#[test]
fn restoring_shard_0_restores_the_users_of_open_sessions() {
    let mut sharded = Sharded::ready(2, 1, &[]);
    let backup = sharded.all.dir().join("backup");
    let [a, b] = &mut sharded.all.nodes[..] else { unreachable!() };
    assert_eq!(a.say("ACL SETUSER app on >pw +ping"), "OK");
    a.cli(&["backup", backup.to_str().unwrap(), "--shard=0"]).unwrap();
    assert_eq!([a.say(ADD_APP), a.say("ACL SETUSER late on >pw +@all")], ["OK"; 2]);
    let (mut app, mut late) = (log_in(b, "app pw"), log_in(b, "late pw"));
    assert_eq!(app.say("DBSIZE"), "0");
    a.wipe();
    let [backup, dir] = [&backup, &a.data_dir].map(|path| path.to_str().unwrap());
    cli(&["restore", backup, "--node-id=A", "--data-dir", dir, "--shards=2", "--shard=0"]).unwrap();
    a.add_flag("--replace-shard");
    a.start();
    wait_until("the deleted user's connection to close", || late.say("PING") == "closed");
    assert_says(&app.say("DBSIZE"), "NOPERM");
}

#[test]
fn only_publish_reaches_other_shards_and_a_stalled_one_delays_nothing() {
    let sharded = Sharded::ready(3, 1, &[DEFAULT_TIMEOUT]);
    let [a, b, c] = &sharded.all.nodes[..] else { unreachable!() };
    let (mut remote, mut client) = (subscribe(b, "PSUBSCRIBE *"), a.resp());
    c.pause();
    for line in [
        "PUBLISH news 0",
        "CONFIG SET notify-keyspace-events KEA",
        &format!("SET {} 1", sharded.key(0)),
        &format!("SPUBLISH {} local", sharded.key(0)),
        "MULTI",
        "PUBLISH news 1",
        "EXEC",
        "EVAL redis.call('publish','news',2) 0",
    ] {
        assert!(!client.run(line).is_error(), "{line}");
    }
    let posted = http(a.address(Port::Http), "POST", "/command", br#"["PUBLISH","news","3"]"#);
    assert_eq!(posted.unwrap().0, 200);
    publish(a, 4..2_000);
    (0..2_000).for_each(|number| assert_receives(&mut remote, number));
    // Larger than a batch, and than gRPC's default limit.
    let large = "x".repeat(5 << 20);
    assert!(!client.run(&format!("PUBLISH news {large}")).is_error());
    assert_receives(&mut remote, large);
}

#[needs("slow-tests")]
#[test]
fn failover_and_log_replay_repeat_no_message() {
    let mut sharded = Sharded::ready(2, 3, &[DEFAULT_TIMEOUT]);
    let remote = sharded.members(1).map(|at| subscribe(&sharded.all.nodes[at], "SUBSCRIBE news"));
    let mut subscribers = Vec::from_iter(remote.map(|client| (client, 0)));
    let mut sent = 0;
    let mut check = |sharded: &Sharded| {
        // An unplanned election may lose messages, so the last one must be sent within one term.
        wait_until("messages within one term", || {
            let leader = &sharded.all.nodes[sharded.leader(0)];
            let term = leader.number("term");
            let running = sharded.all.nodes[..3].iter().filter(|node| node.is_running());
            let failures = running.filter(|node| {
                sent += 1;
                node.run(&format!("PUBLISH news {sent}")).is_error()
            });
            failures.count() == 0 && leader.leads() && leader.number("term") == term
        });
        for (client, last) in &mut subscribers {
            while *last < sent {
                let message = client.receive().unwrap().to_string();
                let number = message.trim_matches(|it: char| !it.is_numeric()).parse().unwrap();
                assert!(std::mem::replace::<u32>(last, number) < number, "{message} again");
            }
        }
    };
    check(&sharded);
    let leader = sharded.leader(0);
    sharded.all.nodes[leader].kill();
    check(&sharded);
    sharded.kill(0);
    sharded.start_all();
    check(&sharded);
}

#[test]
fn users_and_messages_cross_shards_over_tls() {
    let (pki, mut sharded) = (Pki::new("A B"), Sharded::stopped(2, 1, &[PASSWORD]));
    sharded.all.nodes.iter_mut().for_each(|node| pki.configure(node));
    sharded.all.start_all();
    let connect = |at: usize, login: &str| {
        wait_for("a login over TLS", || {
            let mut client = pki.resp(sharded.all.nodes[at].resp, None).ok()?;
            (client.say(login) == "OK").then_some(client)
        })
    };
    let mut admin = connect(1, "AUTH secret");
    assert_eq!(admin.say(ADD_APP), "OK");
    let mut subscriber = connect(0, "AUTH app pw");
    assert_says(&subscriber.say("SUBSCRIBE news"), "subscribe");
    assert_eq!(admin.say("PUBLISH news 1"), "0");
    assert_eq!(subscriber.receive().unwrap().to_string(), "[message news 1]");
    assert_eq!(admin.say("ACL SETUSER app resetchannels"), "OK");
    admin.run("PUBLISH news 2");
    assert!(subscriber.receive().is_err());
}
