//! Request outcomes: every request resolves exactly once, as done, not done or unknown.

use std::collections::BTreeSet;

use raftkv_raft::{Envelope, Message, Options, Recovered, Role};
use raftkv_replica::limits::Limits;
use raftkv_replica::{LeaseReads, Replica, RequestId};
use raftkv_storage::keyspace::changes::{Change, NOBODY};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{Configuration, Entry, EntryId, Payload, SnapshotMeta};
use raftkv_test_replicas::{Cluster, Shorthands, alone, batch, bulk, led, node};

#[test]
fn a_batch_is_answered_in_order_whatever_is_in_it() {
    let (mut cluster, leader) = led();
    assert_eq!(cluster.run(leader, "SET k 1"), Ok(vec![Reply::Ok]));
    // Reads before the first write, the write, and a read behind it.
    let replies = cluster.run(leader, "GET k; STRLEN k; INCR k; GET k");
    let expected = vec![bulk("1"), Reply::Integer(1), Reply::Integer(2), bulk("2")];
    assert_eq!(replies, Ok(expected));
    assert_eq!(cluster.run(leader, "GET k; GET none"), Ok(vec![bulk("2"), Reply::Null]));
    assert_eq!(cluster.run(leader, "KEYS *"), Ok(vec![Reply::Array(vec![bulk("k")])]));
}

#[test]
fn chance_is_drawn_anew_for_each_command() {
    let (mut cluster, leader) = alone();
    for at in 0..100 {
        cluster.run(leader, &format!("SET k{at} v")).unwrap();
    }
    for one in ["RANDOMKEY; RANDOMKEY; RANDOMKEY; RANDOMKEY", "INCR n; RANDOMKEY; RANDOMKEY"] {
        let mut drawn = Vec::new();
        for _ in 0..10 {
            drawn.extend(cluster.run(leader, one).unwrap());
        }
        drawn.retain(|reply| matches!(reply, Reply::Bulk(_)));
        let distinct: BTreeSet<String> = drawn.iter().map(|reply| format!("{reply:?}")).collect();
        assert!(distinct.len() > drawn.len() / 2, "{one}: {distinct:?}");
    }
}

#[test]
fn all_replicas_hold_the_same() {
    let (mut cluster, leader) = led();
    for at in 0..20 {
        cluster.run(leader, &format!("SET k{at} {at}; INCR n; RANDOMKEY")).unwrap();
    }
    cluster.assert_converges();
}

#[test]
fn a_follower_does_nothing_and_names_the_leader() {
    let (mut cluster, leader) = led();
    let follower = cluster.others(leader)[0];
    let refusal = Err(Error::NotLeader { leader });
    assert_eq!(cluster.run(follower, "SET k v"), refusal);
    assert_eq!(cluster.run(follower, "GET k"), refusal);
    assert_eq!(cluster.run(leader, "GET k"), Ok(vec![Reply::Null]), "nothing was done");
}

#[test]
fn without_a_leader_nothing_is_done() {
    let mut cluster = Cluster::new(&["A", "B", "C"]);
    assert_eq!(cluster.run(node("A"), "SET k v"), Err(Error::NoLeader));
    assert_eq!(cluster.run(node("A"), "GET k"), Err(Error::NoLeader));
}

#[test]
fn a_write_under_way_when_leadership_is_lost_is_unknown() {
    let (mut cluster, leader) = led();
    cluster.cut_off.insert(leader);
    let write = cluster.submit(leader, "SET k v");
    let read = cluster.submit(leader, "GET k");
    cluster.settle();
    assert_eq!(cluster.outcome(write), None, "no majority has it");
    assert_eq!(cluster.outcome(read), None, "no majority has confirmed the leader");
    // The leader hears no majority and steps down.
    cluster.tick(200);
    assert_eq!(cluster.outcome(write), Some(&Err(Error::Unknown)));
    assert_eq!(cluster.outcome(read), Some(&Err(Error::NoLeader)), "a read is not done, ever");
    // It was not committed by anybody, and is gone when the others have gone on.
    let next = cluster.elect();
    assert_ne!(next, leader);
    assert_eq!(cluster.run(next, "GET k"), Ok(vec![Reply::Null]));
    cluster.cut_off.clear();
    cluster.tick(200);
    let leader = cluster.elect();
    assert_eq!(cluster.run(leader, "GET k"), Ok(vec![Reply::Null]));
}

#[test]
fn a_deposed_leader_answers_no_read_from_what_it_has() {
    let (mut cluster, old) = led();
    cluster.run(old, "SET k old").unwrap();
    cluster.cut_off.insert(old);
    let read = cluster.submit(old, "GET k");
    let new = cluster.elect();
    cluster.run(new, "SET k new").unwrap();
    cluster.tick(200);
    assert!(cluster.outcome(read).is_some_and(Result::is_err), "{:?}", cluster.outcome(read));
}

#[test]
fn a_request_too_large_for_the_log_is_refused_before_it_is_in_it() {
    let (mut cluster, leader) = alone();
    let value = "x".repeat(Limits::default().entry_bytes());
    let refusal = Err(Error::Unavailable(Unavailable::TooLarge));
    assert_eq!(cluster.run(leader, &format!("SET k {value}")), refusal);
    assert_eq!(cluster.run(leader, "GET k"), Ok(vec![Reply::Null]));
}

#[test]
fn an_entry_that_cannot_be_applied_is_not_taken() {
    let (mut cluster, leader) = led();
    let prev = cluster.replicas[&leader].status().last;
    let id = EntryId { index: prev.index + 1, ..prev };
    let entries = vec![Entry { id, payload: Payload::Command(b"of tomorrow"[..].into()) }];
    let message = Message::AppendEntries { prev, entries, commit: prev.index };
    let to = cluster.others(leader)[0];
    let follower = cluster.replicas.get_mut(&to).unwrap();
    follower.step(Envelope { from: leader, to, term: prev.term, message });
    assert_eq!(follower.iterate(|| 0).rejected_entry, Some(id));
    assert_eq!(follower.status().last, prev);
}

/// A leader whose message takes long to arrive is not replaced meanwhile; one whose message does
/// not go on is.
#[test]
fn parts_of_a_message_say_that_the_leader_lives() {
    let (mut cluster, leader) = led();
    let term = cluster.replicas[&leader].status().term;
    cluster.cut_off.insert(leader);
    let followers = cluster.others(leader);
    for _ in 0..20 {
        cluster.tick(30);
        for follower in &followers {
            cluster.replicas.get_mut(follower).unwrap().report_receiving(leader, term);
            // What is left of an older leader's says nothing.
            cluster.replicas.get_mut(follower).unwrap().report_receiving(leader, term - 1);
        }
    }
    for follower in &followers {
        let status = cluster.replicas[follower].status();
        assert_eq!((status.term, status.leader), (term, Some(leader)));
    }
    cluster.elect();
    assert!(cluster.replicas[&followers[0]].status().term > term);
}

/// A new leader, which knows of no entry that a follower has, does not take the sign of life for an
/// acknowledgement: it would send the log from its beginning, or a snapshot.
#[test]
fn who_receives_acknowledges_nothing() {
    let (mut cluster, leader) = led();
    for at in 0..5 {
        cluster.run(leader, &format!("SET k {at}")).unwrap();
    }
    cluster.cut_off.insert(leader);
    let new = cluster.elect();
    let term = cluster.replicas[&new].status().term;
    let other = *cluster.replicas.keys().find(|id| **id != leader && **id != new).unwrap();
    // The old leader has not been heard from: whatever it holds is unknown.
    let matched = |cluster: &Cluster| cluster.replicas[&new].raft().peer(leader).unwrap();
    let (index, state) = (matched(&cluster).match_index, matched(&cluster).state);
    let answer = Message::AppendEntriesResponse { matched: 0 };
    let envelope = Envelope { from: leader, to: new, term, message: answer };
    cluster.replica(new).step(envelope);
    assert_eq!((matched(&cluster).match_index, matched(&cluster).state), (index, state));
    assert!(matched(&cluster).active, "it was heard from");
    assert!(cluster.replicas[&new].raft().peer(other).unwrap().match_index > 5);
}

/// A leader hears from followers that take their time to receive.
#[test]
fn who_receives_is_not_silent() {
    let (mut cluster, leader) = led();
    let term = cluster.replicas[&leader].status().term;
    let followers = cluster.others(leader);
    for _ in 0..20 {
        // Nothing else arrives anywhere.
        for _ in 0..30 {
            cluster.replicas.values_mut().for_each(|replica| replica.tick(false));
            cluster.turn(leader);
            cluster.network.clear();
        }
        for follower in &followers {
            cluster.replicas.get_mut(follower).unwrap().report_receiving(leader, term);
        }
        cluster.settle();
    }
    assert_eq!(cluster.replicas[&leader].raft().role(), Role::Leader);
    assert_eq!(cluster.replicas[&leader].status().term, term);
}

/// A leader whose own disk hangs could go on as long as both followers are well, and its campaigns
/// would keep the others from being elected: it could not vote for itself.
#[test]
fn who_has_a_disk_that_hangs_leaves_it_to_the_others() {
    let (mut cluster, hung) = led();
    cluster.replica(hung).tick(true);
    assert_eq!(cluster.replicas[&hung].raft().role(), Role::Follower);
    cluster.cut_off.extend(cluster.replicas.keys().copied().filter(|id| *id != hung));
    for _ in 0..1_000 {
        let replica = cluster.replicas.get_mut(&hung).unwrap();
        replica.tick(true);
        assert_eq!(replica.iterate(|| 0).messages, []);
    }
    // Where there is nobody else, nothing is gained by it.
    let (mut alone, leader) = alone();
    alone.replica(leader).tick(true);
    assert_eq!(alone.replicas[&leader].raft().role(), Role::Leader);
}

#[test]
fn an_installed_snapshot_replaces_the_keyspace_and_an_unwanted_one_does_not() {
    let (mut cluster, leader) = led();
    let away = cluster.others(leader)[0];
    cluster.cut_off.insert(away);
    for at in 0..10 {
        cluster.run(leader, &format!("SET k{at} v")).unwrap();
    }
    let (meta, view) = cluster.replicas[&leader].snapshot();
    let mut bytes = Vec::new();
    view.clone().write_to(&mut bytes).unwrap();
    let term = cluster.replicas[&leader].raft().term();
    let install = |cluster: &mut Cluster, meta: SnapshotMeta| {
        let keyspace = Keyspace::read_from(&mut &bytes[..]).unwrap();
        let message = Message::InstallSnapshot { meta };
        let replica = cluster.replicas.get_mut(&away).unwrap();
        replica.want_changes(true);
        replica.install(Envelope { from: leader, to: away, term, message }, keyspace);
        replica.iterate(|| 0)
    };
    let effects = install(&mut cluster, meta.clone());
    assert_eq!(effects.write.snapshot.as_ref(), Some(&meta));
    assert_eq!(cluster.replicas[&away].view().digest(), view.digest());
    let all = Change { key: None, origin: NOBODY };
    assert_eq!(effects.changes, [all], "any key may have changed");
    assert!(
        matches!(effects.spans[..], [span] if !span.has_flush && span.index == meta.last.index)
    );
    // A second time it contains nothing new: the core only answers.
    let effects = install(&mut cluster, meta);
    assert_eq!((effects.write.snapshot, effects.changes), (None, Vec::new()));
    assert_eq!(cluster.replicas[&away].view().digest(), view.digest());
    cluster.cut_off.clear();
    cluster.tick(200);
    let leader = cluster.elect();
    cluster.run(leader, "SET more v").unwrap();
    cluster.assert_converges();
}

/// A deposed leader learns the later changes from its log, like any follower.
#[test]
fn changes_are_reported_by_key_through_a_loss_of_leadership() {
    let (mut cluster, leader) = led();
    let follower = cluster.others(leader)[0];
    cluster.run(leader, "SET unwanted v").unwrap();
    // Until the followers have heard that it is committed.
    cluster.tick(20);
    cluster.replicas.values_mut().for_each(|replica| replica.want_changes(true));
    let mut own = batch("SET k 1");
    own.set_origin(7);
    cluster.replica(leader).submit(RequestId(1_000), own);
    cluster.run(leader, "GET k; SET l 1 PX 500; GET l").unwrap();
    cluster.set_wall(leader, 1_000_500);
    cluster.tick(20);
    let change = |key: &'static str, origin: u64| Change { key: Some(key.into()), origin };
    let expected = [change("k", 7), change("l", NOBODY), change("l", NOBODY)];
    assert_eq!(cluster.changes[&leader], expected);
    let told = cluster.changes[&follower].iter().map(|change| change.key.clone());
    assert!(told.eq(expected.iter().map(|change| change.key.clone())), "a follower applies them");
    cluster.changes.clear();
    cluster.cut_off.insert(leader);
    cluster.tick(200);
    let next = cluster.elect();
    cluster.run(next, "SET k 2").unwrap();
    cluster.cut_off.clear();
    cluster.tick(200);
    assert_eq!(cluster.changes[&leader], [change("k", NOBODY)]);
}

/// The process is paused before a read's lease check, and another node may lead by then.
#[test]
fn a_read_that_outlasts_its_lease_takes_a_round() {
    let options = Options { lease_reads: true, ..Options::default() };
    let (mut cluster, leader) = Cluster::with(&["A", "B", "C"], &options).elected();
    cluster.run(leader, "SET k v").unwrap();
    cluster.tick(5);
    let lease_reads = |cluster: &Cluster| {
        let LeaseReads { answered, too_late } = cluster.replicas[&leader].lease_reads();
        (answered, too_late)
    };
    // Light and heavy.
    for (at, command) in (1..).zip(["GET k", "KEYS *"]) {
        cluster.tick(5);
        cluster.run(leader, command).unwrap();
        assert_eq!(lease_reads(&cluster), (at, at - 1), "{command} takes no round");
        let request = cluster.submit(leader, command);
        let after = cluster.now_us + 400_000;
        let replica = cluster.replicas.get_mut(&leader).unwrap();
        let effects = replica.iterate(|| after);
        assert!(
            effects.outcomes.is_empty() && effects.offloaded_reads.is_empty(),
            "{command} is not told"
        );
        assert_eq!(lease_reads(&cluster), (at, at));
        cluster.now_us = after;
        cluster.settle();
        assert!(cluster.outcome(request).unwrap().is_ok(), "{command} took a round");
        assert_eq!(lease_reads(&cluster), (at, at));
    }
}

/// What is asked between the two must not wait for a leadership that nobody has seen.
#[test]
fn leadership_that_is_won_and_lost_in_one_turn_ends_what_was_asked() {
    let [a, b, c] = ["A", "B", "C"].map(node);
    let bootstrap = Configuration::bootstrap([a, b, c]);
    let (options, recovered) = (Options::default(), Recovered::default());
    // At an old feature level, the leader would hold the requests instead of starting them.
    let keyspace = super::old_levels::keyspace_at(FeatureLevel::LATEST);
    let mut replica = Replica::new(a, options, bootstrap, recovered, keyspace, 1);
    let term = loop {
        replica.tick(false);
        if let Some(vote) = replica.iterate(|| 0).messages.first() {
            break vote.term;
        }
    };
    let granted = |pre| {
        let message = Message::RequestVoteResponse { pre, granted: true };
        Envelope { from: b, to: a, term, message }
    };
    replica.step(granted(true));
    for promise in replica.iterate(|| 0).messages_after_sync {
        if promise.to == a {
            replica.step(promise);
        }
    }
    replica.step(granted(false));
    assert_eq!(replica.raft().role(), Role::Leader);
    replica.submit(RequestId(1), batch("GET k"));
    replica.submit(RequestId(2), batch("SET k v"));
    let message = Message::Heartbeat { commit: EntryId::default(), round: 0 };
    replica.step(Envelope { from: c, to: a, term: term + 1, message });
    let mut outcomes = replica.iterate(|| 0).outcomes;
    outcomes.sort_by_key(|(request, _)| *request);
    let expected =
        [(RequestId(1), Err(Error::NotLeader { leader: c })), (RequestId(2), Err(Error::Unknown))];
    assert_eq!(outcomes, expected);
}

/// Applying takes time, which the disk and the others need not wait for.
#[test]
fn what_is_written_and_sent_leaves_before_anything_is_applied() {
    let (mut cluster, leader) = alone();
    cluster.run(leader, "SET k old").unwrap();
    let replica = cluster.replicas.get_mut(&leader).unwrap();
    replica.submit(RequestId(101), batch("SET k new"));
    let ready = replica.begin_iteration();
    let written = ready.write.entries.last().unwrap().id;
    replica.finish_iteration(ready, || 0);
    replica.persisted(written);
    // Now it is committed, and there is another one to be written.
    replica.submit(RequestId(102), batch("SET k newest"));
    let digest = replica.view().digest();
    let ready = replica.begin_iteration();
    assert_eq!(ready.committed.len(), 1);
    assert_eq!(ready.write.entries.len(), 1);
    assert_eq!(replica.view().digest(), digest, "nothing is applied yet");
    let effects = replica.finish_iteration(ready, || 0);
    assert_eq!(effects.outcomes, [(RequestId(101), Ok(vec![Reply::Ok]))]);
    assert_ne!(replica.view().digest(), digest);
}

/// What walks over much leaves the loop; what walks over little, or over a part, stays.
#[test]
fn reads_over_much_are_done_on_a_view() {
    let (mut cluster, leader) = alone();
    for _ in 0..20 {
        cluster.run(leader, &format!("RPUSH long{}", " x".repeat(1_000))).unwrap();
    }
    cluster.run(leader, "RPUSH short a b").unwrap();
    let mut is_long = |commands: &str| {
        let request = cluster.submit(leader, commands);
        let replica = cluster.replicas.get_mut(&leader).unwrap();
        let effects = replica.iterate(|| 0);
        assert_eq!(effects.outcomes.len() + effects.offloaded_reads.len(), 1);
        effects.offloaded_reads.iter().any(|reads| reads.request == request)
    };
    assert!(is_long("LRANGE long 0 -1"));
    assert!(is_long("GET k; LRANGE long 0 -1"));
    assert!(is_long("LPOS long y"));
    assert!(is_long(&format!("PFCOUNT{}", " none".repeat(20_000))));
    for commands in ["LRANGE long 0 99", "LRANGE long -10 -1", "LRANGE short 0 -1", "LLEN long"] {
        assert!(!is_long(commands), "{commands}");
    }
}

/// Many reads that are not long each would hold up the loop together: they take several turns, on a
/// lease as well.
#[test]
fn many_reads_take_several_turns() {
    for lease_reads in [false, true] {
        let (mut cluster, leader) =
            Cluster::with(&["A"], &Options { lease_reads, ..Options::default() }).elected();
        for _ in 0..10 {
            cluster.run(leader, &format!("RPUSH k{}", " x".repeat(1_000))).unwrap();
        }
        let asked: Vec<_> = (0..9).map(|_| cluster.submit(leader, "LRANGE k 0 -1")).collect();
        let replica = cluster.replicas.get_mut(&leader).unwrap();
        let mut answered = Vec::new();
        while answered.len() < asked.len() {
            let effects = replica.iterate(|| 0);
            assert_eq!(effects.offloaded_reads.len(), 0);
            assert!((1..=2).contains(&effects.outcomes.len()), "{}", effects.outcomes.len());
            answered.extend(effects.outcomes.into_iter().map(|(request, _)| request));
            let is_done = answered.len() == asked.len();
            assert_eq!(replica.wake_at_ms(), (!is_done).then_some(0));
        }
        assert_eq!(answered, asked);
    }
}
