//! Request deduplication: retries, fencing of delayed attempts, and the table's bounds.

use raftkv_storage::keyspace::Reply::{self, Integer, Null};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, Merger};
use raftkv_storage::keyspace::dedup::{DedupId, NOT_RUN, REPLIES_UNAVAILABLE};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace};
use raftkv_storage::outcome::Error;
use raftkv_test_replicas::{batch, bulk, pair, upgraded};

use super::old_levels::keyspace_at;

pub(super) fn id(sequence: u64, attempt: u32) -> DedupId {
    DedupId { session: 7, slot: 40, sequence, attempt }
}

pub(super) fn tagged(commands: &str, id: DedupId) -> Batch {
    let mut batch = batch(commands);
    batch.set_dedup_id(id);
    batch
}

#[test]
fn retry_on_a_new_leader_gets_the_first_replies() {
    let (mut cluster, old) = upgraded();
    let commands = "SELECT 1; GET k; SET k 1 NX; INCR k; GET k";
    let replies = Ok(vec![Null, Reply::Ok, Integer(2), bulk("2")]);
    assert_eq!(cluster.run_batch(old, tagged(commands, id(1, 0))), replies);
    cluster.cut_off.insert(old);
    let new = cluster.elect();
    assert_eq!(cluster.run_batch(new, tagged(commands, id(1, 1))), replies);
    assert_eq!(cluster.run(new, "SELECT 1; GET k"), Ok(vec![bulk("2")]));
    cluster.assert_converges();
}

#[test]
fn retry_that_changes_nothing_fences_a_delayed_first_attempt() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "SET lock other").unwrap();
    assert_eq!(cluster.run_batch(leader, tagged("SET lock me NX", id(1, 1))), Ok(vec![Null]));
    cluster.run(leader, "DEL lock").unwrap();
    assert_eq!(cluster.run_batch(leader, tagged("SET lock me NX", id(1, 0))), Ok(vec![Null]));
    cluster.run_batch(leader, tagged("INCR n", id(2, 0))).unwrap();
    assert_eq!(cluster.run_batch(leader, tagged("SET lock me NX", id(1, 0))), Err(Error::Unknown));
    assert_eq!(cluster.run(leader, "GET lock"), Ok(vec![Null]));
}

#[test]
fn blocking_pop_takes_one_element_over_all_attempts() {
    let (mut cluster, leader) = upgraded();
    let first = cluster.block(leader, "BLPOP q 0", 0, Some(id(1, 0)));
    cluster.settle();
    let second = cluster.block(leader, "BLPOP q 0", 0, Some(id(1, 1)));
    cluster.settle();
    cluster.run(leader, "RPUSH q a b c").unwrap();
    let third = cluster.block(leader, "BLPOP q 0", 0, Some(id(1, 2)));
    cluster.settle();
    assert_eq!(cluster.outcome(first), Some(&Err(Error::Unknown)));
    assert_eq!([second, third].map(|request| cluster.outcome(request)), [Some(&pair("q", "a")); 2]);
    assert_eq!(cluster.run(leader, "LLEN q"), Ok(vec![Integer(2)]));
    cluster.assert_converges();
}

#[test]
fn large_replies_are_evicted_first_and_their_requests_do_not_run_again() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "SETRANGE large 7000000 x").unwrap();
    cluster.run_batch(leader, tagged("INCR small", id(1, 0))).unwrap();
    let large = |slot, attempt| tagged("INCR n; GET large", DedupId { slot, ..id(1, attempt) });
    for slot in 0..5 {
        cluster.run_batch(leader, large(slot, 0)).unwrap();
    }
    assert_eq!(cluster.run_batch(leader, large(0, 1)).err(), Some(Error::Unknown));
    assert_eq!(cluster.run_batch(leader, large(4, 1)).unwrap()[0], Integer(5));
    assert_eq!(cluster.run_batch(leader, tagged("INCR small", id(1, 1))), Ok(vec![Integer(1)]));
    assert_eq!(cluster.run(leader, "GET n"), Ok(vec![bulk("5")]));
}

#[test]
fn retry_whose_record_may_have_been_dropped_is_not_executed_at_apply() {
    let (mut cluster, leader) = upgraded();
    cluster.run_batch(leader, tagged("INCR n", id(1, 0))).unwrap();
    for session in 100..228 {
        cluster.run_batch(leader, tagged("INCR other", DedupId { session, ..id(1, 0) })).unwrap();
    }
    assert_eq!(cluster.run_batch(leader, tagged("INCR n", id(1, 1))), Err(Error::Unknown));
    // No session was dropped since this request began, so its first attempt has not run.
    let sequence = DedupId::sequences_at(cluster.replica(leader).applied()).start;
    let recent = DedupId { slot: 0, ..id(sequence, 1) };
    assert_eq!(cluster.run_batch(leader, tagged("INCR n", recent)), Ok(vec![Integer(2)]));
    // That write has recreated the session, but not the session's older records.
    assert_eq!(cluster.run_batch(leader, tagged("INCR n", id(1, 2))), Err(Error::Unknown));
    cluster.assert_converges();
}

#[test]
fn table_does_not_grow_with_requests_or_restarts() {
    let (mut cluster, leader) = upgraded();
    let sizes = [0..150, 150..300].map(|numbers| {
        for number in numbers {
            for id in [id(number, 0), DedupId { session: 100 + number, ..id(1, 0) }] {
                cluster.run_batch(leader, tagged("SET k v", id)).unwrap();
            }
        }
        let mut snapshot = Vec::new();
        cluster.replica(leader).view().write_to(&mut snapshot).unwrap();
        snapshot.len()
    });
    assert_eq!(sizes[0], sizes[1]);
}

/// Returns the ID of a request that a proxy begins at this index.
fn of_proxy(proxy: u64, slot: u16, index: u64) -> DedupId {
    DedupId { slot, ..id(DedupId::sequences_at(index).start, 0) }.for_proxy(proxy << 9)
}

#[test]
fn fence_returns_the_replies_of_a_proxys_request_or_keeps_it_from_running() {
    let (mut cluster, leader) = upgraded();
    let [done, late] = [0, 1].map(|slot| of_proxy(1, slot, 0));
    cluster.run_batch(leader, tagged("GET n; INCR n", done)).unwrap();
    for _ in 0..2 {
        assert_eq!(cluster.run_batch(leader, Batch::fence(done)), Ok(vec![Null, Integer(1)]));
        assert_eq!(cluster.run_batch(leader, Batch::fence(late)), Ok(vec![NOT_RUN]));
    }
    for attempt in [0, 9] {
        let delayed = tagged("INCR n", DedupId { attempt, ..late });
        assert_eq!(cluster.run_batch(leader, delayed), Err(Error::Unknown));
    }
    assert_eq!(cluster.run(leader, "GET n"), Ok(vec![bulk("1")]));
    cluster.assert_converges();
}

/// Returns the merged batch of an `INCR` for each of these slots, each on a key of its own.
fn merged_increments(slots: [u16; 4]) -> Batch {
    let increment = |slot| tagged(&format!("SELECT 3; INCR n{slot}"), of_proxy(1, slot, 0));
    let (mut merger, mut group) = (Merger::default(), increment(slots[0]));
    assert!(slots[1..].iter().all(|slot| merger.merge(&mut group, &mut increment(*slot))));
    group
}

#[test]
fn merged_writes_of_proxies_are_recorded_and_fenced_one_by_one() {
    let (mut cluster, leader) = upgraded();
    let fence = |slot| Batch::fence(of_proxy(1, slot, 0));
    cluster.run(leader, "SELECT 3; SET n3 6").unwrap();
    assert_eq!(cluster.run_batch(leader, fence(0)), Ok(vec![NOT_RUN]));
    // The client of slot 2 leaves, and a follower forwards the rest under its own ID.
    let mut merged = merged_increments([0, 1, 2, 3]);
    merged.remove_merged(&[2]);
    let mut forwarded = Batch::from_wire(&merged.to_wire()).unwrap();
    forwarded.set_dedup_id(id(1, 0));
    let replies = vec![REPLIES_UNAVAILABLE, Integer(1), Integer(7)];
    assert_eq!(cluster.run_batch(leader, forwarded), Ok(replies));
    cluster.cut_off.insert(leader);
    let leader = cluster.elect();
    let settled = [0, 1, 2, 3].map(|slot| cluster.run_batch(leader, fence(slot)).unwrap());
    assert_eq!(settled.concat(), [NOT_RUN, Integer(1), NOT_RUN, Integer(7)]);
    let values = cluster.run(leader, "SELECT 3; GET n0; GET n1; GET n2; GET n3");
    assert_eq!(values, Ok(vec![Null, bulk("1"), Null, bulk("7")]));
}

#[test]
fn fence_runs_when_memory_is_full() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "SETRANGE large 1000000 x").unwrap();
    cluster.run_batch(leader, AdminEntry::SetMaxmemory(Some(1)).batch()).unwrap();
    assert_eq!(cluster.run_batch(leader, Batch::fence(of_proxy(1, 0, 0))), Ok(vec![NOT_RUN]));
}

fn reloaded(keyspace: &Keyspace) -> Keyspace {
    let mut snapshot = Vec::new();
    keyspace.view().write_to(&mut snapshot).unwrap();
    Keyspace::read_from(&mut &snapshot[..]).unwrap()
}

#[test]
fn interleaved_connections_of_many_users_keep_their_records() {
    let mut keyspace = keyspace_at(FeatureLevel::LATEST);
    for slot in 0..9_000 {
        let write = tagged("INCR n", of_proxy(u64::from(slot % 300), slot, 0));
        let payload = write.into_parts(EntryHeader::new(0, 0)).1.unwrap();
        assert_eq!(keyspace.apply(100 + u64::from(slot), &payload), [Integer(i64::from(slot) + 1)]);
    }
}

#[test]
fn flood_of_proxies_drops_only_the_records_of_proxies() {
    // Many sessions, many records in a few sessions, and below level 11 many pages.
    let (old, new) = (FeatureLevel::V10, FeatureLevel::LATEST);
    for (level, proxies, slots, spacing) in
        [(new, 2048, 1, 1), (new, 8, 32768, 1), (old, 8, 1024, 32)]
    {
        let mut keyspace = keyspace_at(level);
        let mut index = 100;
        let mut run = |keyspace: &mut Keyspace, batch: Batch| {
            index += 1;
            let payload = batch.into_parts(EntryHeader::new(0, 0)).1.unwrap();
            keyspace.apply(index, &payload)
        };
        let (first, late) = (of_proxy(0, 0, 100), of_proxy(0, 1, 100));
        run(&mut keyspace, tagged("INCR n", id(1, 0)));
        run(&mut keyspace, tagged("INCR n", first));
        run(&mut keyspace, Batch::fence(late));
        for (proxy, slot) in (1..=proxies).flat_map(|it| (0..slots).map(move |slot| (it, slot))) {
            run(&mut keyspace, tagged("INCR other", of_proxy(proxy, spacing * slot, 103)));
        }
        let keyspace = &mut reloaded(&keyspace);
        assert_eq!(run(keyspace, tagged("INCR n", id(1, 1))), [Integer(1)]);
        assert_eq!(run(keyspace, Batch::fence(first)), [REPLIES_UNAVAILABLE]);
        assert_eq!(run(keyspace, tagged("INCR n", late)), [REPLIES_UNAVAILABLE]);
        assert_eq!(run(keyspace, tagged("INCR n", of_proxy(0, 0, 200))), [Integer(3)]);
    }
}
