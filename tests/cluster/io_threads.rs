//! Stress tests for `--io-threads`: connections run in parallel with each other and with the event
//! loop. Every assertion holds under any interleaving.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::thread;

use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, Node, Permit, wait_for};

type Task<'a> = &'a (dyn Fn() + Sync);

fn start() -> (Permit, Cluster) {
    (Permit::exclusive(), Cluster::start(1, &["--io-threads=4"]))
}

/// Sends a command, and returns its reply. Pushes before it are skipped and counted.
fn call_counting(client: &mut Resp, command: &str) -> (Value, usize) {
    client.send_raw(format!("{command}\r\n").as_bytes()).unwrap();
    let mut pushes = 0;
    loop {
        match client.receive().unwrap() {
            Value::Push(_) => pushes += 1,
            Value::Error(error) => panic!("{command}: {error}"),
            reply => return (reply, pushes),
        }
    }
}

fn call(client: &mut Resp, command: &str) -> Value {
    call_counting(client, command).0
}

fn connect(node: &Node, command: &str) -> Resp {
    let mut client = node.resp();
    call(&mut client, command);
    client
}

fn number(value: &Value) -> i64 {
    match value {
        Value::Integer(number) => *number,
        text => text.text().unwrap().parse().unwrap(),
    }
}

/// Runs the `checks` in parallel. Each step of the `load` repeats, on its own connection, until
/// they have ended.
fn under_load(node: &Node, load: &[&(dyn Fn(&mut Resp) + Sync)], checks: &[Task<'_>]) {
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        for step in load {
            let mut client = node.resp();
            scope.spawn(move || {
                while !is_done.load(SeqCst) {
                    step(&mut client);
                }
            });
        }
        let running: Vec<_> = checks.iter().map(|check| scope.spawn(check)).collect();
        let failures = running.into_iter().filter_map(|check| check.join().err()).count();
        is_done.store(true, SeqCst);
        assert_eq!(failures, 0);
    });
}

#[test]
#[ignore = "heavy"]
fn caches_never_keep_a_stale_value() {
    let (_alone, cluster) = start();
    let node = &cluster.nodes[cluster.leader()];
    call(&mut node.resp(), "SET counter 0");
    let acknowledged = AtomicI64::new(0);
    let write = |client: &mut Resp| {
        acknowledged.fetch_max(number(&call(client, "INCR counter")), SeqCst);
    };
    let cache = |options: &str, redirects: bool| {
        let (mut reader, mut target) = (connect(node, "HELLO 3"), connect(node, "HELLO 3"));
        let redirect = if redirects { number(&call(&mut target, "CLIENT ID")) } else { 0 };
        let redirect = if redirects { format!("REDIRECT {redirect}") } else { String::new() };
        for round in 0..60 {
            if round % 3 == 0 {
                call(&mut reader, "CLIENT TRACKING OFF");
                call(&mut reader, &format!("CLIENT TRACKING ON {options} {redirect}"));
            }
            let cached = number(&call(&mut reader, "GET counter"));
            let inbox = if redirects { &mut target } else { &mut reader };
            loop {
                let newest = acknowledged.load(SeqCst);
                if call_counting(inbox, "PING").1 > 0 {
                    break;
                }
                assert!(cached >= newest, "{cached} is still cached after {newest} was written");
            }
        }
    };
    let checks: [Task<'_>; 3] =
        [&|| cache("", false), &|| cache("", true), &|| cache("BCAST", false)];
    under_load(node, &[&write, &write], &checks);
}

/// Returns the kind and the last element of a subscriber's next frame.
fn next_frame(subscriber: &mut Resp) -> (String, i64) {
    let Value::Array(parts) = subscriber.receive().unwrap() else { panic!("not a pub/sub frame") };
    (parts[0].text().unwrap().to_owned(), number(parts.last().unwrap()))
}

#[test]
#[ignore = "heavy"]
fn messages_stay_between_their_confirmations() {
    let (_alone, cluster) = start();
    let node = &cluster.nodes[cluster.leader()];
    let sent = [AtomicI64::new(0), AtomicI64::new(0)];
    let publish = |client: &mut Resp, channel: usize| {
        let sequence = sent[channel].fetch_add(1, SeqCst) + 1;
        call(client, &format!("PUBLISH {channel} {sequence}"));
    };
    let subscribe = |channel: usize| {
        let mut client = node.resp();
        for _ in 0..30 {
            client.send(&["SUBSCRIBE", &channel.to_string()]).unwrap();
            assert_eq!(next_frame(&mut client), ("subscribe".into(), 1));
            let first_unsent = sent[channel].load(SeqCst) + 1;
            let (_, mut last) = next_frame(&mut client);
            assert!(last <= first_unsent, "message {first_unsent} was lost");
            client.send(&["UNSUBSCRIBE"]).unwrap();
            while let (kind, sequence) = next_frame(&mut client)
                && kind != "unsubscribe"
            {
                assert_eq!(sequence, std::mem::replace(&mut last, sequence) + 1);
            }
            assert_eq!(call(&mut client, "PING").text(), Some("PONG"));
        }
    };
    let checks: [Task<'_>; 3] = [&|| subscribe(0), &|| subscribe(0), &|| subscribe(1)];
    under_load(node, &[&|client| publish(client, 0), &|client| publish(client, 1)], &checks);
}

#[test]
#[ignore = "heavy"]
fn publish_waits_for_an_unconfirmed_subscription() {
    let (_alone, cluster) = start();
    let node = &cluster.nodes[cluster.leader()];
    let check = || {
        let (mut subscriber, mut publisher) = (connect(node, "PING"), connect(node, "PING"));
        for channel in 1..=50 {
            subscriber.send(&["SUBSCRIBE", &format!("early{channel}")]).unwrap();
            let receivers = call(&mut publisher, &format!("PUBLISH early{channel} 7"));
            assert_eq!(receivers, Value::Integer(1));
            assert_eq!(next_frame(&mut subscriber), ("subscribe".into(), channel));
            assert_eq!(next_frame(&mut subscriber), ("message".into(), 7));
        }
    };
    let busy = |client: &mut Resp| _ = call(client, "COMMAND LIST");
    under_load(node, &[&busy, &busy, &busy], &[&check]);
}

#[test]
#[ignore = "heavy"]
fn busy_subscribers_get_nothing_after_a_revocation() {
    let (_alone, cluster) = start();
    let node = &cluster.nodes[cluster.leader()];
    let mut admin = node.resp();
    for _ in 0..10 {
        call(&mut admin, "ACL SETUSER reader on nopass +@all &secret");
        // The event loop checks these older clients first.
        let _idle: Vec<_> = (0..20).map(|_| connect(node, "AUTH reader any")).collect();
        let is_published = &AtomicBool::new(false);
        thread::scope(|scope| {
            for _ in 0..4 {
                let mut subscriber = connect(node, "AUTH reader any");
                call(&mut subscriber, "SUBSCRIBE secret");
                scope.spawn(move || ping_until_closed(&mut subscriber, is_published));
            }
            call(&mut admin, "ACL SETUSER reader resetchannels");
            call(&mut admin, "PUBLISH secret leaked");
            is_published.store(true, SeqCst);
        });
    }
}

fn ping_until_closed(subscriber: &mut Resp, must_be_closed: &AtomicBool) {
    const PIPELINE: usize = 200;
    loop {
        let must_be_closed = must_be_closed.load(SeqCst);
        let _ = subscriber.send_raw(&b"PING\r\n".repeat(PIPELINE));
        for _ in 0..PIPELINE {
            let Ok(frame) = subscriber.receive() else { return };
            assert!(frame.says("pong") && !must_be_closed, "{frame:?} after the revocation");
        }
    }
}

#[test]
#[ignore = "heavy"]
fn killed_clients_are_gone_at_once() {
    let (_alone, cluster) = start();
    let node = &cluster.nodes[cluster.leader()];
    let mut admin = node.resp();
    for _ in 0..20 {
        let mut victim = node.resp();
        let id = number(&call(&mut victim, "CLIENT ID"));
        call(&mut victim, "SUBSCRIBE doomed");
        let commands = format!("CLIENT KILL ID {id}\r\nCLIENT LIST ID {id}\r\n");
        admin.send_raw(commands.as_bytes()).unwrap();
        assert_eq!(admin.receive().unwrap(), Value::Integer(1));
        assert_eq!(admin.receive().unwrap().text(), Some(""));
        assert_eq!(call(&mut admin, "PUBSUB CHANNELS doomed"), Value::Array(Vec::new()));
    }
}

#[test]
#[ignore = "heavy"]
fn killed_or_closed_blocked_clients_take_no_element() {
    let (_alone, cluster) = start();
    let node = &cluster.nodes[cluster.leader()];
    let check = || {
        let mut producer = node.resp();
        for round in 0..200 {
            let mut worker = node.resp();
            let id = number(&call(&mut worker, "CLIENT ID"));
            worker.send(&["BLPOP", "jobs", "0"]).unwrap();
            wait_for("the worker to block", || {
                let line = call(&mut producer, &format!("CLIENT LIST ID {id}"));
                line.text()?.contains(" flags=b ").then_some(())
            });
            if round % 2 == 0 {
                call(&mut producer, &format!("CLIENT KILL ID {id}"));
            } else {
                worker.close();
            }
            call(&mut producer, "LPUSH jobs job");
            assert_eq!(call(&mut producer, "LPOP jobs").text(), Some("job"), "round {round}");
        }
    };
    let busy = |client: &mut Resp| _ = call(client, "COMMAND LIST");
    under_load(node, &[&busy, &busy, &busy], &[&check]);
}

/// A deadlock fails this with a read timeout.
#[test]
#[ignore = "heavy"]
fn administration_does_not_deadlock() {
    let (_alone, cluster) = start();
    let node = &cluster.nodes[cluster.leader()];
    let blocked = AtomicI64::new(0);
    let inspect = |client: &mut Resp| {
        for command in ["CLIENT LIST", "INFO", "PUBSUB CHANNELS", "CONFIG GET maxmemory"] {
            call(client, command);
        }
    };
    let change = |client: &mut Resp| {
        call(client, "ACL SETUSER default &* +@all");
        call(client, "CONFIG SET tracking-table-max-keys 1");
        call(client, "MSET a 1 b 2");
        call(client, "PUBLISH mixed 1");
    };
    let unblock = |client: &mut Resp| {
        call(client, &format!("CLIENT UNBLOCK {}", blocked.load(SeqCst)));
    };
    let block = || {
        let mut client = node.resp();
        blocked.store(number(&call(&mut client, "CLIENT ID")), SeqCst);
        for _ in 0..30 {
            assert_eq!(call(&mut client, "BLPOP empty 0"), Value::Null);
        }
    };
    let churn = |mode: &str| {
        let mut admin = node.resp();
        for _ in 0..30 {
            let mut client = connect(node, "HELLO 3");
            let id = number(&call(&mut client, "CLIENT ID"));
            call(&mut client, "CLIENT TRACKING ON");
            call(&mut client, "MGET a b");
            client.send_raw(mode.as_bytes()).unwrap();
            client.receive().unwrap();
            assert_eq!(call(&mut admin, &format!("CLIENT KILL ID {id}")), Value::Integer(1));
        }
    };
    let checks: [Task<'_>; 3] =
        [&block, &|| churn("PSUBSCRIBE mix* other\r\n"), &|| churn("MONITOR\r\n")];
    under_load(node, &[&inspect, &change, &unblock], &checks);
}
