//! Entries that are slow to apply: the cluster keeps running, and requests that depend on them wait
//! in order.

use raftkv_raft::{Envelope, Message, Options, Role};
use raftkv_replica::Replica;
use raftkv_replica::limits::Limits;
use raftkv_storage::keyspace::changes::Change;
use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::keyspace::{Keyspace, Reply, View};
use raftkv_storage::outcome::Error;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, alone, batch, bulk, node, pair};

/// An entry with so many arguments is a long one here.
const LONG: &str = "SADD s a b c d e f g h i";

/// A cluster whose long entries take until they are told to end.
fn cluster(options: &Options) -> Cluster {
    let mut cluster = Cluster::with(&["A", "B", "C"], options);
    let limits = Limits::default().with_entries_on_loop(8);
    for id in cluster.ids() {
        cluster.configure(id, |replica| replica.with_limits(limits));
    }
    cluster.holds_work = true;
    cluster
}

fn finish_all(cluster: &mut Cluster) {
    // One long entry may stand behind another.
    while cluster.work.values().any(|work| !work.is_empty()) {
        for id in ["A", "B", "C"] {
            cluster.finish(node(id));
        }
        cluster.settle();
    }
}

fn read(view: &View, command: &str) -> Reply {
    let (reads, _) = batch(command).into_parts(EntryHeader::new(0, 0));
    view.read(&reads, 0).remove(0)
}

fn status(cluster: &Cluster, id: NodeId) -> (u64, u64, u64) {
    let status = cluster.replicas[&id].status();
    (status.term, status.applied, status.commit)
}

#[test]
fn the_cluster_goes_on_and_what_is_asked_meanwhile_waits_its_turn() {
    for lease_reads in [false, true] {
        let (mut cluster, leader) =
            cluster(&Options { lease_reads, ..Options::default() }).elected();
        cluster.tick(50);
        cluster.run(leader, "SET n 1").unwrap();
        let (term, applied, _) = status(&cluster, leader);
        let before = cluster.submit(leader, "GET n");
        let long = cluster.submit(leader, &format!("SCARD s; {LONG}; SCARD s"));
        cluster.settle();
        // On a lease it was answered before the entry was committed, else confirmed with it.
        assert_eq!(cluster.outcome(before).is_some(), lease_reads);
        let read = cluster.submit(leader, "SCARD s; GET n");
        let write = cluster.submit(leader, "INCR n; SREM s a; SCARD s");
        let second = cluster.submit(leader, &format!("{LONG}; GET n"));
        cluster.tick(300);
        assert_eq!(status(&cluster, leader), (term, applied, applied + 3), "all are committed");
        assert_eq!(cluster.replicas[&leader].raft().role(), Role::Leader);
        for request in [long, read, write, second] {
            assert_eq!(cluster.outcome(request), None, "{request:?} needs what is not there yet");
        }
        let wake_at = cluster.replicas[&leader].wake_at_ms();
        assert_eq!(wake_at, None, "there is nothing to be done before it is");

        finish_all(&mut cluster);
        let numbers = |numbers: &[i64]| Some(numbers.iter().map(|n| Reply::Integer(*n)).collect());
        let replies = |request| cluster.outcome(request).cloned().and_then(Result::ok);
        assert_eq!(replies(before), Some(vec![bulk(if lease_reads { "1" } else { "2" })]));
        assert_eq!(replies(long), numbers(&[0, 9, 9]));
        assert_eq!(replies(write), numbers(&[2, 1, 8]));
        assert_eq!(replies(second), Some(vec![Reply::Integer(1), bulk("2")]));
        // Asked for before the writes, and answered behind them: that is allowed. On a lease it had
        // only to wait for the first.
        let members = if lease_reads { 8 } else { 9 };
        assert_eq!(replies(read), Some(vec![Reply::Integer(members), bulk("2")]));
        assert_eq!(status(&cluster, leader), (term, applied + 3, applied + 3));
        cluster.holds_work = false;
        cluster.assert_converges();
    }
}

/// Long entries may follow each other for ever.
#[test]
fn a_read_waits_for_what_was_committed_before_it_and_no_longer() {
    for lease_reads in [false, true] {
        let (mut cluster, leader) =
            cluster(&Options { lease_reads, ..Options::default() }).elected();
        cluster.tick(50);
        cluster.submit(leader, LONG);
        cluster.settle();
        let read = cluster.submit(leader, "SCARD s");
        let idle = cluster.submit(leader, "SADD s a");
        cluster.settle();
        cluster.submit(leader, LONG);
        cluster.settle();
        assert_eq!(cluster.outcome(read), None);
        cluster.finish(leader);
        cluster.settle();
        assert_eq!(cluster.work[&leader].len(), 1, "the next one is being applied");
        assert_eq!(cluster.outcome(read), Some(&Ok(vec![Reply::Integer(9)])));
        finish_all(&mut cluster);
        assert_eq!(cluster.outcome(idle), Some(&Ok(vec![Reply::Integer(0)])));
    }
}

#[test]
fn a_snapshot_taken_meanwhile_holds_what_was_before() {
    let (mut cluster, leader) = cluster(&Options::default()).elected();
    cluster.run(leader, "SET k v PX 100000").unwrap();
    let before = cluster.replicas[&leader].view();
    let long = cluster.submit(leader, LONG);
    cluster.submit(leader, "SET k w");
    cluster.settle();
    let replica = cluster.replicas.get_mut(&leader).unwrap();
    let (earlier, view) = replica.snapshot();
    assert_eq!((earlier.last.index, view.digest()), (before.applied(), before.digest()));
    assert_eq!((view.expiring(), view.changed()), (1, before.changed()));
    // Between the end of the work and the next turn, what was committed behind it is not there yet.
    for work in cluster.work.remove(&leader).unwrap() {
        replica.finish(work.run());
    }
    let (meta, view) = replica.snapshot();
    assert_eq!(meta.last.index, before.applied() + 1);
    assert_eq!((read(&view, "SCARD s"), read(&view, "GET k")), (Reply::Integer(9), bulk("v")));
    replica.compact(earlier.last);
    assert_eq!(replica.raft().snapshot().index, before.applied());
    cluster.settle();
    assert_eq!(cluster.outcome(long), Some(&Ok(vec![Reply::Integer(9)])));
    let (meta, view) = cluster.replicas[&leader].snapshot();
    assert_eq!(meta.last.index, before.applied() + 2);
    assert_eq!((read(&view, "SCARD s"), read(&view, "GET k")), (Reply::Integer(9), bulk("w")));
}

#[test]
fn a_snapshot_installed_meanwhile_takes_the_place_of_what_comes_back() {
    let (mut cluster, leader) = cluster(&Options::default()).elected();
    let follower = cluster.others(leader)[0];
    cluster.run(leader, "SET k v").unwrap();
    cluster.submit(leader, LONG);
    cluster.tick(10);
    cluster.finish(leader);
    cluster.tick(10);
    let old = cluster.work.remove(&follower).unwrap();
    assert_eq!(old.len(), 1);
    cluster.cut_off.insert(follower);
    cluster.submit(leader, "SREM s a b c; SET k w");
    finish_all(&mut cluster);
    let (meta, view) = cluster.replicas[&leader].snapshot();
    let mut bytes = Vec::new();
    view.clone().write_to(&mut bytes).unwrap();
    let keyspace = Keyspace::read_from(&mut &bytes[..]).unwrap();
    let term = cluster.replicas[&leader].status().term;
    let message = Message::InstallSnapshot { meta: meta.clone() };
    let envelope = Envelope { from: leader, to: follower, term, message };
    cluster.replica(follower).install(envelope, keyspace);
    cluster.turn(follower);
    for work in old {
        cluster.replica(follower).finish(work.run());
    }
    cluster.cut_off.clear();
    assert_eq!(cluster.replicas[&follower].view().digest(), view.digest());
    cluster.submit(leader, LONG);
    cluster.tick(10);
    cluster.holds_work = false;
    cluster.tick(10);
    let [ours, theirs] = [follower, leader].map(|id| cluster.replicas[&id].view().digest());
    assert_eq!(ours, theirs);
}

#[test]
fn who_leads_no_longer_says_of_each_request_what_is_known() {
    let (mut cluster, old) = cluster(&Options::default()).elected();
    let long = cluster.submit(old, LONG);
    cluster.settle();
    let behind = cluster.submit(old, "SET k v");
    let read = cluster.submit(old, "GET k");
    cluster.settle();
    cluster.cut_off.insert(old);
    let late = cluster.submit(old, "SET j v");
    cluster.tick(200);
    assert_eq!(cluster.outcome(read), Some(&Err(Error::NoLeader)));
    assert_eq!(cluster.outcome(long), None, "it is committed, and will be done");
    assert_eq!(cluster.outcome(behind), None, "so is this");
    assert_eq!(cluster.outcome(late), Some(&Err(Error::Unknown)), "nobody knows of it");
    finish_all(&mut cluster);
    assert_eq!(cluster.outcome(long), Some(&Ok(vec![Reply::Integer(9)])));
    assert!(matches!(cluster.outcome(behind), Some(Ok(_))));
    let new = cluster.elect();
    assert_eq!(cluster.run(new, "SCARD s; GET k"), Ok(vec![Reply::Integer(9), bulk("v")]));
}

/// Those who wait are served by a long entry as by any other, and those who keep copies hear of
/// what it changes.
#[test]
fn who_waits_for_what_a_long_entry_brings_gets_it() {
    let (mut cluster, leader) = cluster(&Options::default()).elected();
    let first = cluster.wait(leader, "BLPOP l 0");
    cluster.run(leader, "SET k v").unwrap();
    cluster.replica(leader).want_changes(true);
    cluster.submit(leader, "RPUSH l a b c d e f g h");
    let second = cluster.wait(leader, "BLPOP l 0");
    assert_eq!((cluster.outcome(first), cluster.outcome(second)), (None, None));
    let key = |change: &Change| change.key.as_deref() == Some(b"l");
    cluster.changes.clear();
    finish_all(&mut cluster);
    assert!(cluster.changes[&leader].iter().any(key), "{:?}", cluster.changes);
    for (request, element) in [(first, "a"), (second, "b")] {
        assert_eq!(cluster.outcome(request), Some(&pair("l", element)));
    }
    assert!(!cluster.replicas.values().any(Replica::has_blocked_clients));
}

/// Together they take as long as one that is applied elsewhere.
#[test]
fn many_entries_that_are_not_long_each_take_several_turns() {
    let (mut cluster, leader) = alone();
    let limits = Limits::default().with_entries_on_loop(8);
    cluster.configure(leader, |replica| replica.with_limits(limits));
    let asked: Vec<_> = (0..9).map(|_| cluster.submit(leader, "SADD s a b c d e")).collect();
    let mut applied = Vec::new();
    while asked.iter().any(|request| cluster.outcome(*request).is_none()) {
        cluster.turn(leader);
        applied.push(asked.iter().filter(|request| cluster.outcome(**request).is_some()).count());
    }
    assert!(applied.windows(2).all(|turns| turns[1] - turns[0] <= 2), "{applied:?}");
}

/// What an entry costs is told from its arguments and from what there is at its keys.
#[test]
fn only_what_goes_over_much_is_applied_elsewhere() {
    let (mut cluster, leader) = alone();
    let all: Vec<String> = (0..20_000).map(|at| at.to_string()).collect();
    for some in all.chunks(5_000) {
        let fields: String = some.iter().map(|at| format!(" {at} {at}")).collect();
        let names = some.join(" ");
        let fill = format!("RPUSH list {names}; SADD set {names}; ZADD zset{fields}");
        cluster.run(leader, &fill).unwrap();
    }
    cluster.run(leader, "XGROUP CREATE x g 0 MKSTREAM; XADD x * f v").unwrap();
    cluster.holds_work = true;
    let mut is_long = |commands: &str| {
        let request = cluster.submit(leader, commands);
        cluster.settle();
        let is_long = cluster.work.get(&leader).is_some_and(|work| !work.is_empty());
        cluster.finish(leader);
        cluster.settle();
        let replies = cluster.outcome(request).unwrap().as_ref().unwrap();
        assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))), "{replies:?}");
        is_long
    };
    for commands in [
        "RPUSH list x; LTRIM list 0 19999; LPOP list; LPOP list 10; LMPOP 1 list LEFT COUNT 9",
        "SPOP set; SPOP set 9; SREM set 1; SADD set 1; SET k v; GET k",
        "ZPOPMIN zset; ZPOPMAX zset 9; ZREMRANGEBYRANK zset 0 9; ZINCRBY zset 1 17",
        "ZREMRANGEBYSCORE zset 0 99",
        "XADD x MAXLEN 100 * f v; XREADGROUP GROUP g me COUNT 9 STREAMS x >; DEL none",
    ] {
        assert!(!is_long(commands), "{commands}");
    }
    for commands in [
        "SUNIONSTORE other set",
        "ZUNIONSTORE other 1 zset",
        "ZRANGESTORE other zset 0 -1",
        "SORT list STORE other",
        "LREM list 1 none",
        "LINSERT list BEFORE none x",
        "SPOP set 17000",
        "LTRIM list 0 9",
        "ZREMRANGEBYSCORE zset 0 19000",
        "SET k v; KEYS none*",
        "XGROUP DELCONSUMER x g me",
        &format!("DEL {}", all.join(" ")),
    ] {
        assert!(is_long(commands), "{commands}");
    }
}
