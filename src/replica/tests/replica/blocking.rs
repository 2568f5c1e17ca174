//! Blocking commands: which blocked client is served, in which order, and the replies to clients
//! that are not served.

use raftkv_replica::{Outcome, RequestId};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::outcome::Error;
use raftkv_test_replicas::{Shorthands, alone, batch, bulk, led, pair};

fn integers(numbers: &[i64]) -> Outcome {
    Ok(numbers.iter().map(|number| Reply::Integer(*number)).collect())
}

#[test]
fn what_is_there_is_taken_at_once() {
    let (mut cluster, leader) = led();
    cluster.run(leader, "RPUSH k a b").unwrap();
    let request = cluster.wait(leader, "BLPOP none k 0");
    assert_eq!(cluster.outcome(request), Some(&pair("k", "a")));
}

/// Whoever waits gets what is pushed before anybody else sees it: a command in the same pipeline
/// finds it gone.
#[test]
fn what_is_pushed_is_taken_in_the_same_entry() {
    let (mut cluster, leader) = led();
    let request = cluster.wait(leader, "BLPOP k 0");
    assert_eq!(cluster.outcome(request), None);
    assert_eq!(
        cluster.run(leader, "LLEN k; RPUSH k a; LLEN k; LPOP k"),
        Ok(vec![Reply::Integer(0), Reply::Integer(1), Reply::Integer(0), Reply::Null,])
    );
    assert_eq!(cluster.outcome(request), Some(&pair("k", "a")));
}

#[test]
fn who_came_first_is_served_first_and_nobody_twice() {
    let (mut cluster, leader) = led();
    let waiting = ["BLPOP k 0", "BRPOP other k 0", "BLMPOP 0 2 other k LEFT COUNT 2", "BLPOP k 0"]
        .map(|command| cluster.wait(leader, command));
    assert_eq!(cluster.run(leader, "RPUSH k a b; LLEN k"), integers(&[2, 0]));
    assert_eq!(cluster.outcome(waiting[0]), Some(&pair("k", "a")));
    assert_eq!(cluster.outcome(waiting[1]), Some(&pair("k", "b")));
    assert_eq!(cluster.outcome(waiting[2]), None);
    assert_eq!(cluster.run(leader, "RPUSH k c d e; LLEN k"), integers(&[3, 0]));
    let two = Reply::Array(vec![bulk("k"), Reply::Array(vec![bulk("c"), bulk("d")])]);
    assert_eq!(cluster.outcome(waiting[2]), Some(&Ok(vec![two])));
    assert_eq!(cluster.outcome(waiting[3]), Some(&pair("k", "e")));
    assert_eq!(cluster.run(leader, "RPUSH k f; LLEN k; LLEN other"), integers(&[1, 1, 0]));
}

/// A command that brings nothing is nobody's turn: who came first is still first behind the next,
/// in the same entry, and in another one that is under way at the same time.
#[test]
fn what_brings_nothing_costs_nobody_his_turn() {
    for commands in [
        "SET other 1; DEL k; RPUSH k x",
        "RPUSHX k y; RPUSH k x",
        "ZADD k 1 a; DEL k; RPUSH k x",
        "RPUSH k x; DEL k",
        "SET k v; EXPIRE k 9; DEL k; LREM k 0 x | RPUSH k x",
        "SET other 1; RPUSHX k y | RPUSH k x",
        "SET other 1; LMOVE none k LEFT LEFT | SET other 2; ZADD k XX 1 a | RPUSH k x | DEL none",
    ] {
        let (mut cluster, leader) = led();
        let first = cluster.wait(leader, "BLPOP k 0");
        let second = cluster.wait(leader, "BLPOP k 0");
        for entry in commands.split(" | ") {
            cluster.submit(leader, entry);
        }
        cluster.settle();
        assert_eq!(cluster.outcome(first), Some(&pair("k", "x")), "{commands}");
        assert_eq!(cluster.outcome(second), None, "{commands}");
    }
}

/// Who waits behind one who may yet get nothing is served as soon as that is known.
#[test]
fn a_doubt_holds_up_nobody_for_long() {
    let (mut cluster, leader) = led();
    let waiting = ["a", "b", "c"].map(|_| cluster.wait(leader, "BLPOP k 0"));
    let mut transaction = batch("RPUSH k x; DEL k");
    transaction.set_atomic();
    cluster.replica(leader).submit(RequestId(1000), transaction);
    for push in ["RPUSH k a", "RPUSH k b", "RPUSH k c"] {
        cluster.submit(leader, push);
    }
    cluster.settle();
    for (request, value) in waiting.iter().zip(["a", "b", "c"]) {
        assert_eq!(cluster.outcome(*request), Some(&pair("k", value)));
    }
    assert!(!cluster.replicas[&leader].has_blocked_clients());
}

/// In a transaction nobody comes between, and then who came first is served first.
#[test]
fn a_transaction_serves_who_waits_when_it_ends() {
    let (mut cluster, leader) = led();
    let waiting = ["a", "b"].map(|_| cluster.wait(leader, "BLPOP k 0"));
    let mut transaction = batch("RPUSH k x; DEL k; RPUSH k y; LLEN k");
    transaction.set_atomic();
    assert_eq!(cluster.run_batch(leader, transaction), integers(&[1, 1, 1, 1]));
    assert_eq!(cluster.outcome(waiting[0]), Some(&pair("k", "y")));
    assert_eq!(cluster.outcome(waiting[1]), None);
}

/// Who waits on two keys and is served by one leaves the other to the next.
#[test]
fn who_waits_on_two_keys_takes_from_one() {
    let (mut cluster, leader) = led();
    let waiting = ["BLPOP a b 0", "BLPOP b 0", "BLPOP a 0"];
    let waiting = waiting.map(|command| cluster.wait(leader, command));
    let replies = cluster.run(leader, "RPUSH a x; RPUSH b y; RPUSH a z; LLEN a; LLEN b");
    assert_eq!(replies, integers(&[1, 1, 1, 0, 0]));
    for (request, (key, value)) in waiting.iter().zip([("a", "x"), ("b", "y"), ("a", "z")]) {
        assert_eq!(cluster.outcome(*request), Some(&pair(key, value)));
    }
}

/// What one takes and puts elsewhere is taken there by the next, all in one entry.
#[test]
fn moves_are_linked() {
    let (mut cluster, leader) = led();
    let first = cluster.wait(leader, "BLMOVE a b LEFT RIGHT 0");
    let second = cluster.wait(leader, "BLMOVE b c LEFT RIGHT 0");
    let replies = cluster.run(leader, "RPUSH a x; LLEN a; LLEN b; LLEN c");
    assert_eq!(replies, integers(&[1, 0, 0, 1]));
    for request in [first, second] {
        assert_eq!(cluster.outcome(request), Some(&Ok(vec![bulk("x")])));
    }
    // In a circle everyone moves it once.
    let first = cluster.wait(leader, "BLMOVE p q LEFT RIGHT 0");
    let second = cluster.wait(leader, "BLMOVE q p LEFT RIGHT 0");
    assert_eq!(cluster.run(leader, "RPUSH p y; LLEN p; LLEN q"), integers(&[1, 1, 0]));
    assert!(cluster.outcome(first).is_some() && cluster.outcome(second).is_some());
}

/// What does not name the key it fills, or did so while the first attempt was under way, is noticed
/// when it is applied.
#[test]
fn whatever_fills_a_key_serves_who_waits() {
    let (mut cluster, leader) = led();
    cluster.run(leader, "RPUSH full a b c").unwrap();
    let waiting: Vec<RequestId> = (0..4).map(|_| cluster.wait(leader, "BLPOP k 0")).collect();
    let before = cluster.replicas[&leader].applied();
    cluster.run(leader, "RENAME full k").unwrap();
    assert_eq!(cluster.replicas[&leader].applied(), before + 1);
    for (request, value) in waiting.iter().zip(["a", "b", "c"]) {
        assert_eq!(cluster.outcome(*request), Some(&pair("k", value)));
    }
    assert_eq!(cluster.outcome(waiting[3]), None);
    assert_eq!(cluster.run(leader, "EXISTS k full"), integers(&[0]));
}

/// Attempt and push are both in the log before either is applied: the push does not know who waits,
/// and the attempt is before it.
#[test]
fn a_push_behind_the_first_attempt_is_not_missed() {
    let (mut cluster, leader) = led();
    let request = cluster.begin_wait(leader, "BLPOP k 0");
    let pushed = cluster.submit(leader, "RPUSH k a");
    cluster.settle();
    assert_eq!(cluster.outcome(pushed), Some(&integers(&[1])));
    assert_eq!(cluster.outcome(request), Some(&pair("k", "a")));
    assert_eq!(cluster.run(leader, "EXISTS k"), integers(&[0]));
}

/// A key that is filled and emptied within a pipeline, or is of another type, wakes nobody.
#[test]
fn another_type_is_no_reason_to_stop_waiting() {
    let (mut cluster, leader) = led();
    let request = cluster.wait(leader, "BLPOP k other 0");
    cluster.run(leader, "SET k v").unwrap();
    cluster.run(leader, "SET k w").unwrap();
    assert_eq!(cluster.outcome(request), None);
    // Nor is it one that another key has something.
    cluster.run(leader, "RPUSH other a").unwrap();
    assert_eq!(cluster.outcome(request), Some(&pair("other", "a")));
    // Only a destination of another type is an error, and only when there is something to move.
    let request = cluster.wait(leader, "BLMOVE from k LEFT LEFT 0");
    cluster.run(leader, "SET k x").unwrap();
    assert_eq!(cluster.outcome(request), None);
    cluster.run(leader, "RPUSH from a").unwrap();
    let error = "WRONGTYPE Operation against a key holding the wrong kind of value";
    assert_eq!(cluster.outcome(request), Some(&Ok(vec![Reply::error(error)])));
    assert_eq!(cluster.run(leader, "LLEN from"), integers(&[1]));
    // Also when somebody behind it takes what it could not.
    let request = cluster.wait(leader, "BLMOVE away k LEFT LEFT 0");
    let behind = cluster.wait(leader, "BLMPOP 0 1 away LEFT COUNT 2");
    cluster.run(leader, "RPUSH away a b").unwrap();
    assert!(cluster.outcome(behind).is_some());
    assert_eq!(cluster.run(leader, "EXISTS away"), integers(&[0]));
    assert_eq!(cluster.outcome(request), Some(&Ok(vec![Reply::error(error)])));
}

#[test]
fn who_leaves_gets_nothing_and_takes_nothing() {
    let (mut cluster, leader) = led();
    let leaving = cluster.wait(leader, "BLPOP k 0");
    let staying = cluster.wait(leader, "BLPOP k 0");
    cluster.replica(leader).stop_waiting(leaving);
    cluster.settle();
    assert_eq!(cluster.outcome(leaving), Some(&Ok(vec![Reply::NullArray])));
    cluster.run(leader, "RPUSH k a").unwrap();
    assert_eq!(cluster.outcome(staying), Some(&pair("k", "a")));
    assert_eq!(cluster.run(leader, "RPUSH k b; LLEN k"), integers(&[1, 1]));
}

/// An attempt that is under way when the client leaves is waited for: what it took is not lost.
#[test]
fn who_leaves_during_an_attempt_hears_what_it_took() {
    let (mut cluster, leader) = led();
    let leaving = cluster.wait(leader, "BLPOP k 0");
    cluster.submit(leader, "RPUSH k a");
    cluster.replica(leader).stop_waiting(leaving);
    cluster.settle();
    assert_eq!(cluster.outcome(leaving), Some(&pair("k", "a")));
}

#[test]
fn who_leaves_during_an_attempt_in_vain_waits_for_nothing_more() {
    let (mut cluster, leader) = led();
    let leaving = cluster.begin_wait(leader, "BLPOP k 0");
    cluster.replica(leader).stop_waiting(leaving);
    cluster.settle();
    assert_eq!(cluster.outcome(leaving), Some(&Ok(vec![Reply::NullArray])));
    assert_eq!(cluster.run(leader, "RPUSH k a; LLEN k"), integers(&[1, 1]));
}

/// When leadership is lost, who has no attempt under way hears that nothing was taken, who has one
/// that nobody knows.
#[test]
fn a_leader_that_is_no_more_ends_all_waiting() {
    let (mut cluster, leader) = led();
    let idle = cluster.wait(leader, "BLPOP idle 0");
    let trying = cluster.wait(leader, "BLPOP k 0");
    cluster.cut_off.insert(leader);
    let pushed = cluster.submit(leader, "RPUSH k a");
    cluster.settle();
    let next = cluster.elect();
    assert!(next != leader);
    assert_eq!(cluster.outcome(idle), Some(&Err(Error::NoLeader)));
    assert_eq!(cluster.outcome(trying), Some(&Err(Error::Unknown)));
    assert_eq!(cluster.outcome(pushed), Some(&Err(Error::Unknown)));
    // There nobody waits; what is pushed stays.
    assert_eq!(cluster.run(next, "RPUSH k b; LLEN k"), integers(&[1, 1]));
    let elsewhere = cluster.wait(leader, "BLPOP k 0");
    assert!(matches!(cluster.outcome(elsewhere), Some(Err(_))));
}

/// Replicas that never heard who waits come to the same keyspace.
#[test]
fn all_replicas_hold_the_same() {
    let (mut cluster, leader) = led();
    for at in 0..20 {
        cluster.wait(leader, &format!("BLMOVE a{at} a{} LEFT LEFT 0", at + 1));
    }
    cluster.run(leader, "RPUSH a0 x y z; RPUSH a10 w").unwrap();
    cluster.assert_converges();
    assert_eq!(cluster.run(leader, "LLEN a0; LLEN a10; LLEN a20"), integers(&[2, 1, 1]));
}

/// A destination of another type is one client's error; what was pushed is then the next one's.
#[test]
fn what_one_cannot_take_is_for_the_next() {
    for is_settled in [true, false] {
        let (mut cluster, leader) = led();
        cluster.run(leader, "SET target1 nolist").unwrap();
        let first = cluster.begin_wait(leader, "BRPOPLPUSH k target1 0");
        let second = cluster.begin_wait(leader, "BRPOPLPUSH k target2 0");
        if is_settled {
            cluster.settle();
        }
        cluster.submit(leader, "LPUSH k foo");
        cluster.settle();
        let error = "WRONGTYPE Operation against a key holding the wrong kind of value";
        assert_eq!(cluster.outcome(first), Some(&Ok(vec![Reply::error(error)])), "{is_settled}");
        assert_eq!(cluster.outcome(second), Some(&Ok(vec![bulk("foo")])), "{is_settled}");
    }
}

/// Nor does it go to one who is served by the same entry at another key, and came later.
#[test]
fn nobody_overtakes_by_way_of_another_key() {
    let (mut cluster, leader) = led();
    cluster.run(leader, "SET nolist x").unwrap();
    let [_, second, third] = ["BLMOVE k nolist LEFT LEFT 0", "BLPOP k 0", "BLPOP k other 0"]
        .map(|command| cluster.wait(leader, command));
    cluster.run(leader, "LPUSH k a; LPUSHX other b").unwrap();
    assert_eq!(cluster.outcome(second), Some(&pair("k", "a")));
    assert_eq!(cluster.outcome(third), None);
}

/// A key that changes while the attempt that is under way looks at another one is not missed.
#[test]
fn a_change_during_an_attempt_at_another_key_is_not_missed() {
    let (mut cluster, leader) = led();
    let request = cluster.wait(leader, "BLPOP a b 0");
    cluster.submit(leader, "SET c v; RPUSHX a x");
    cluster.submit(leader, "RPUSH b y");
    cluster.settle();
    assert_eq!(cluster.outcome(request), Some(&pair("b", "y")));
}

/// What was pushed while the first attempt was under way is not for those who come when it is seen.
#[test]
fn who_waits_comes_before_who_comes_now() {
    let (mut cluster, leader) = led();
    let request = cluster.begin_wait(leader, "BLPOP a b 0");
    cluster.submit(leader, "RPUSH a x");
    cluster.submit(leader, "RPUSH b y");
    while cluster.turn(leader) || !cluster.network.is_empty() {
        let pops = cluster.replicas[&leader].view().len() == 2;
        if pops {
            cluster.submit(leader, "LPOP a");
            break;
        }
        while let Some(envelope) = cluster.network.pop_front() {
            cluster.replica(envelope.to).step(envelope);
        }
        for id in cluster.others(leader) {
            cluster.turn(id);
        }
    }
    cluster.settle();
    assert_eq!(cluster.outcome(request), Some(&pair("a", "x")));
}

/// Attempts that have no room in the entry that serves them get one of their own.
#[test]
fn attempts_make_no_entry_too_large() {
    let (mut cluster, leader) = led();
    cluster.run(leader, "XGROUP CREATE s g $ MKSTREAM").unwrap();
    let waiting = ["a", "b", "c", "d"].map(|letter| {
        let consumer = letter.repeat(7 << 20);
        let command = format!("XREADGROUP GROUP g {consumer} COUNT 1 BLOCK 0 STREAMS s >");
        cluster.wait(leader, &command)
    });
    for id in 1..=4 {
        cluster.run(leader, &format!("XADD s {id}-1 f v")).unwrap();
    }
    for request in waiting {
        assert!(matches!(cluster.outcome(request), Some(Ok(_))), "served");
    }
}

/// One who leaves during an attempt at what he cannot take leaves it to the next.
#[test]
fn what_one_who_leaves_cannot_take_is_for_the_next() {
    let (mut cluster, leader) = alone();
    cluster.run(leader, "SET target nolist; RPUSH full a").unwrap();
    let first = cluster.wait(leader, "BLMOVE k target LEFT LEFT 0");
    let leaving = cluster.wait(leader, "BLMOVE k target LEFT LEFT 0");
    let staying = cluster.wait(leader, "BLPOP k 0");
    cluster.submit(leader, "RENAME full k");
    while cluster.outcome(first).is_none() {
        cluster.turn(leader);
    }
    // The next attempt has an entry of its own.
    cluster.turn(leader);
    cluster.replica(leader).stop_waiting(leaving);
    cluster.settle();
    let outcome = cluster.outcome(leaving).unwrap().as_deref();
    assert!(matches!(outcome, Ok([Reply::Error(_)])), "{outcome:?}");
    assert_eq!(cluster.outcome(staying), Some(&pair("k", "a")));
}

/// What takes the place of a key may bring any number of elements: nobody comes before those who
/// wait for them.
#[test]
fn all_who_wait_are_served_by_what_replaces_a_key() {
    let (mut cluster, leader) = led();
    cluster.run(leader, "RPUSH full a b c").unwrap();
    let waiting: Vec<RequestId> = (0..3).map(|_| cluster.wait(leader, "BLPOP k 0")).collect();
    let replies = cluster.run(leader, "RENAME full k; LPOP k").unwrap();
    assert_eq!(replies[1], Reply::Null);
    for (request, value) in waiting.iter().zip(["a", "b", "c"]) {
        assert_eq!(cluster.outcome(*request), Some(&pair("k", value)));
    }
}

/// Whoever takes all that an entry brings leaves the next one free for the next entry.
#[test]
fn who_would_get_nothing_is_free_for_the_next_entry() {
    let (mut cluster, leader) = led();
    let commands = ["BLMPOP 0 1 k LEFT COUNT 9", "BLPOP k 0", "BLPOP k 0"];
    let waiting = commands.map(|command| cluster.wait(leader, command));
    cluster.submit(leader, "RPUSH k a b");
    cluster.submit(leader, "RPUSH k c");
    cluster.settle();
    assert_eq!(cluster.outcome(waiting[1]), Some(&pair("k", "c")));
    assert_eq!(cluster.outcome(waiting[2]), None);
}
