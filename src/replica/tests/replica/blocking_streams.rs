//! Blocking XREAD and XREADGROUP: a new entry goes to every plain reader, and to one consumer per
//! group.

use raftkv_replica::Outcome;
use raftkv_storage::keyspace::Reply;
use raftkv_test_replicas::{bulk, led, pair, upgraded};

fn entry(stream: &str, id: &str, value: &str) -> Outcome {
    let fields = Reply::Array(vec![bulk("f"), bulk(value)]);
    let entries = Reply::Array(vec![Reply::Array(vec![bulk(id), fields])]);
    Ok(vec![Reply::ByKey(vec![(bulk(stream), entries)])])
}

/// Who reads a stream takes nothing from others: all get what comes after they asked.
#[test]
fn all_who_read_a_stream_get_what_comes() {
    let (mut cluster, leader) = led();
    cluster.run(leader, "XADD s 1-1 f old").unwrap();
    let waiting = ["XREAD BLOCK 0 STREAMS s $", "XREAD BLOCK 0 STREAMS none s $ 1-1"]
        .map(|command| cluster.wait(leader, command));
    let later = cluster.wait(leader, "XREAD BLOCK 0 STREAMS s 1-2");
    cluster.run(leader, "XADD s 1-2 f new").unwrap();
    for request in waiting {
        assert_eq!(cluster.outcome(request), Some(&entry("s", "1-2", "new")));
    }
    assert_eq!(cluster.outcome(later), None);
}

/// Who asks for much that is there does not wait, and is answered away from the loop; who asks for
/// what comes waits all the same.
#[test]
fn what_is_long_to_read_is_not_read_on_the_loop() {
    let (mut cluster, leader) = led();
    let add = vec!["XADD s * f v"; 1000].join(";");
    for _ in 0..17 {
        cluster.run(leader, &add).unwrap();
    }
    let waiting = cluster.wait(leader, "XREAD BLOCK 0 STREAMS s $");
    assert_eq!((cluster.outcome(waiting), cluster.away), (None, 0));
    let reading = cluster.wait(leader, "XREAD COUNT 20000 BLOCK 0 STREAMS s 0");
    let Some(Ok(replies)) = cluster.outcome(reading) else { panic!("an answer") };
    let [Reply::ByKey(found)] = &replies[..] else { panic!("of one stream: {replies:?}") };
    assert!(matches!(&found[..], [(_, Reply::Array(entries))] if entries.len() == 17_000));
    assert_eq!(cluster.away, 1);
    cluster.run(leader, "XADD s 99999999999999-1 f new").unwrap();
    assert_eq!(cluster.outcome(waiting), Some(&entry("s", "99999999999999-1", "new")));
    assert_eq!(cluster.away, 1);
}

/// In a group each entry goes to one, whoever asked first; another group has its own.
#[test]
fn a_group_shares_what_comes() {
    let (mut cluster, leader) = led();
    cluster.run(leader, "XGROUP CREATE s g $ MKSTREAM; XGROUP CREATE s h $").unwrap();
    let waiting = [
        "XREADGROUP GROUP g one BLOCK 0 STREAMS s >",
        "XREADGROUP COUNT 1 GROUP g two BLOCK 0 STREAMS s >",
        "XREADGROUP GROUP h one BLOCK 0 STREAMS s >",
    ]
    .map(|command| cluster.wait(leader, command));
    cluster.run(leader, "XADD s 1-1 f a").unwrap();
    assert_eq!(cluster.outcome(waiting[0]), Some(&entry("s", "1-1", "a")));
    assert_eq!(cluster.outcome(waiting[1]), None);
    assert_eq!(cluster.outcome(waiting[2]), Some(&entry("s", "1-1", "a")));
    cluster.run(leader, "XADD s 1-2 f b").unwrap();
    assert_eq!(cluster.outcome(waiting[1]), Some(&entry("s", "1-2", "b")));
    // Without the group there is nothing to wait for.
    let request = cluster.wait(leader, "XREADGROUP GROUP g one BLOCK 0 STREAMS s >");
    cluster.run(leader, "XGROUP DESTROY s g; XADD s 1-3 f c").unwrap();
    let outcome = cluster.outcome(request).unwrap().as_deref();
    assert!(matches!(outcome, Ok([Reply::Error(_)])), "{outcome:?}");
}

/// A stream that is gone, or something else, takes its groups with it; who only reads waits on.
#[test]
fn a_stream_that_is_gone_ends_what_waits_for_its_groups() {
    for end in ["DEL s", "SET s v", "FLUSHALL", "RENAME s other"] {
        let (mut cluster, leader) = led();
        cluster.run(leader, "XGROUP CREATE s g $ MKSTREAM").unwrap();
        let in_group = cluster.wait(leader, "XREADGROUP GROUP g one BLOCK 0 STREAMS s >");
        let reading = cluster.wait(leader, "XREAD BLOCK 0 STREAMS s $");
        cluster.run(leader, end).unwrap();
        let error = Reply::error(match end {
            "SET s v" => "WRONGTYPE Operation against a key holding the wrong kind of value",
            _ => "NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option",
        });
        assert_eq!(cluster.outcome(in_group), Some(&Ok(vec![error])), "{end}");
        assert_eq!(cluster.outcome(reading), None, "{end}");
        cluster.run(leader, "DEL s").unwrap();
        cluster.run(leader, "XADD s 7-7 f new").unwrap();
        assert_eq!(cluster.outcome(reading), Some(&entry("s", "7-7", "new")), "{end}");
    }
}

/// Of two streams one may be something else by now: what comes to the other one is read.
#[test]
fn a_stream_that_is_none_is_no_hindrance_to_reading_another() {
    let (mut cluster, leader) = led();
    let reading = cluster.wait(leader, "XREAD BLOCK 0 STREAMS k s $ $");
    cluster.run(leader, "SET k v").unwrap();
    cluster.run(leader, "XADD s 1-1 f v").unwrap();
    assert_eq!(cluster.outcome(reading), Some(&entry("s", "1-1", "v")));
}

/// One whose group is gone on one stream is not given what comes on another: nobody would hear it.
#[test]
fn who_is_told_that_the_group_is_gone_takes_nothing() {
    let (mut cluster, leader) = led();
    for stream in ["a", "b"] {
        cluster.run(leader, &format!("XGROUP CREATE {stream} g $ MKSTREAM")).unwrap();
    }
    let request = cluster.begin_wait(leader, "XREADGROUP GROUP g c NOACK BLOCK 0 STREAMS a b > >");
    cluster.submit(leader, "XADD a 1-1 f v");
    cluster.submit(leader, "XGROUP DESTROY b g");
    cluster.settle();
    assert!(matches!(cluster.outcome(request), Some(Ok(replies)) if matches!(&replies[..],
        [Reply::Error(error)] if error.starts_with(b"NOGROUP"))));
    let left = cluster.run(leader, "XREADGROUP GROUP g c NOACK STREAMS a >").unwrap();
    assert!(!matches!(left[0], Reply::Null | Reply::NullArray), "{left:?}");
}

/// Who waits for a list is not in the way of who waits for a sorted set, whoever came first.
#[test]
fn who_waits_for_another_type_is_in_nobodys_way() {
    let (mut cluster, leader) = led();
    let list = cluster.wait(leader, "BLPOP k 0");
    let zset = cluster.wait(leader, "BZPOPMIN k 0");
    let reading = cluster.wait(leader, "XREAD BLOCK 0 STREAMS k $");
    cluster.run(leader, "GEOADD k 1 1 a").unwrap();
    let outcome = cluster.outcome(zset).unwrap().as_deref();
    assert!(matches!(outcome, Ok([Reply::Array(_)])), "{outcome:?}");
    let zset = cluster.wait(leader, "BZPOPMIN k 0");
    cluster.run(leader, "SORT none STORE k; RPUSH k a").unwrap();
    assert_eq!(cluster.outcome(list), Some(&pair("k", "a")));
    let list = cluster.wait(leader, "BLPOP k 0");
    cluster.run(leader, "RPUSH k b").unwrap();
    assert_eq!(cluster.outcome(list), Some(&pair("k", "b")));
    cluster.run(leader, "XADD k 1-1 f v").unwrap();
    assert_eq!(cluster.outcome(reading), Some(&entry("k", "1-1", "v")));
    assert_eq!(cluster.outcome(zset), None);
}

/// The word behind which the keys stand may be the name of a group.
#[test]
fn a_group_may_be_called_like_the_word_before_the_keys() {
    let (mut cluster, leader) = led();
    cluster.run(leader, "XGROUP CREATE s streams $ MKSTREAM").unwrap();
    let reading = cluster.wait(leader, "XREADGROUP COUNT 1 GROUP streams c BLOCK 0 STREAMS s >");
    assert_eq!(cluster.outcome(reading), None);
    cluster.run(leader, "XADD s 1-1 f v").unwrap();
    assert_eq!(cluster.outcome(reading), Some(&entry("s", "1-1", "v")));
}

#[test]
fn a_blocked_claim_wakes_when_a_pending_entry_becomes_idle() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "XGROUP CREATE s g $ MKSTREAM").unwrap();
    let [patient, first, second] = [("a", 900_000), ("b", 500), ("c", 500)].map(|(name, idle)| {
        cluster.wait(leader, &format!("XREADGROUP GROUP g {name} BLOCK 0 CLAIM {idle} STREAMS s >"))
    });
    cluster.run(leader, "XADD s 1-1 f v").unwrap();
    assert!(cluster.outcome(patient).is_some());
    let deliveries = |outcome: Option<&Outcome>| {
        let [Reply::ByKey(found)] = &outcome?.as_ref().unwrap()[..] else { panic!("{outcome:?}") };
        let Reply::Array(entries) = &found[0].1 else { panic!("{found:?}") };
        let [Reply::Array(entry)] = &entries[..] else { panic!("{entries:?}") };
        assert!(matches!(entry[2], Reply::Integer(500..600)), "{entry:?}");
        Some(entry[3].clone())
    };
    let applied = cluster.replica(leader).applied();
    cluster.tick(45);
    assert_eq!(cluster.replica(leader).applied(), applied);
    cluster.tick(10);
    assert_eq!(deliveries(cluster.outcome(first)), Some(Reply::Integer(1)));
    assert_eq!(cluster.outcome(second), None);
    cluster.tick(55);
    assert_eq!(deliveries(cluster.outcome(second)), Some(Reply::Integer(2)));
    assert!(!cluster.replica(leader).has_blocked_clients());
    cluster.assert_converges();
}

#[test]
fn a_blocked_claim_does_not_spin_on_a_deleted_entry() {
    let (mut cluster, leader) = upgraded();
    let setup = "XADD s 1-1 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g a STREAMS s >";
    cluster.run(leader, setup).unwrap();
    let request = cluster.wait(leader, "XREADGROUP GROUP g b BLOCK 0 CLAIM 100 STREAMS s >");
    cluster.run(leader, "XDEL s 1-1").unwrap();
    cluster.tick(20);
    let applied = cluster.replica(leader).applied();
    cluster.tick(20);
    assert_eq!(cluster.replica(leader).applied(), applied);
    assert_eq!(cluster.outcome(request), None);
    cluster.run(leader, "DEL s").unwrap();
    let error = "NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
    assert_eq!(cluster.outcome(request), Some(&Ok(vec![Reply::error(error)])));
    assert!(!cluster.replica(leader).has_blocked_clients());
}

#[test]
fn a_blocked_read_creates_its_consumer_and_plus_waits_for_an_entry() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "XGROUP CREATE s g $ MKSTREAM").unwrap();
    cluster.wait(leader, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >");
    assert_eq!(cluster.run(leader, "XGROUP CREATECONSUMER s g c"), Ok(vec![Reply::Integer(0)]));
    let last = cluster.wait(leader, "XREAD BLOCK 0 STREAMS s +");
    assert_eq!(cluster.outcome(last), None);
    cluster.run(leader, "XADD s 1-1 f v").unwrap();
    assert_eq!(cluster.outcome(last), Some(&entry("s", "1-1", "v")));
}
