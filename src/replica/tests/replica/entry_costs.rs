//! Entries are offloaded also if their work is not apparent from the keys that they name.

use raftkv_replica::limits::Limits;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, upgraded};

/// Returns a cluster whose leader visits at most 2,000 elements on its event loop.
fn after(setup: &str) -> (Cluster, NodeId) {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, setup).unwrap();
    cluster.tick(10);
    cluster.configure(leader, |it| it.with_limits(Limits::default().with_entries_on_loop(2_000)));
    cluster.holds_work = true;
    (cluster, leader)
}

fn has_work(cluster: &Cluster, leader: NodeId) -> bool {
    cluster.work.get(&leader).is_some_and(|work| !work.is_empty())
}

/// Also checks that an offloaded entry is invisible until it ends, and that the replicas agree.
fn is_offloaded(setup: &str, commands: &str) -> bool {
    let (mut cluster, leader) = after(setup);
    let digest = cluster.replica(leader).view().digest();
    let request = cluster.submit(leader, commands);
    cluster.settle();
    let is_offloaded = has_work(&cluster, leader);
    assert!(!is_offloaded || cluster.replica(leader).view().digest() == digest);
    cluster.holds_work = false;
    cluster.ids().into_iter().for_each(|id| cluster.finish(id));
    cluster.assert_converges();
    let replies = cluster.outcome(request).unwrap().as_ref().unwrap();
    assert_eq!(replies.len(), commands.split(';').filter(|it| !it.contains("SELECT")).count());
    is_offloaded
}

fn words(count: usize) -> String {
    (0..count).map(|number| format!(" w{number}")).collect()
}

#[test]
fn work_on_a_moved_value_is_offloaded() {
    for commands in [
        "INCR n; RENAME big new; SUNIONSTORE out new",
        "RENAMENX big a; RENAMENX a new; SMEMBERS new",
        "COPY big new; SPOP new 5000",
        "MOVE big 1; SELECT 1; SUNIONSTORE out big",
        "SWAPDB 0 1; SELECT 1; SUNIONSTORE out big",
    ] {
        assert!(is_offloaded(&format!("SADD big{}", words(3_000)), commands), "{commands}");
        assert!(!is_offloaded("SADD big a b", commands), "{commands}");
    }
}

#[test]
fn move_of_another_key_leaves_an_edit_in_place() {
    let setup = "SET a v; SETRANGE long 3000000 x; APPEND long x";
    assert!(!is_offloaded(setup, "RENAME a b; SETBIT long 0 1"));
}

#[test]
fn work_on_a_new_value_is_offloaded() {
    let text = words(100).replace(' ', ",");
    for (first, repeated) in [
        (format!("SADD new{}", words(300)), "; SUNIONSTORE out new"),
        ("SETRANGE new 500000 x".to_owned(), "; BITCOUNT new"),
        (format!("HSET doc:a t {text}"), "; RENAME doc:a doc:b; RENAME doc:b doc:a"),
    ] {
        let setup = "FT.CREATE index PREFIX 1 doc: SCHEMA t TEXT";
        assert!(is_offloaded(setup, &(first.clone() + &repeated.repeat(20))), "{repeated}");
        assert!(!is_offloaded(setup, &(first + repeated)), "{repeated}");
    }
}

#[test]
fn expiry_of_a_long_indexed_text_is_offloaded() {
    for expire in ["PEXPIRE doc 500", "HPEXPIRE doc 500 FIELDS 1 t"] {
        for (count, is_long) in [(1_000, true), (10, false)] {
            let text = words(count).replace(' ', ",");
            let setup = format!("FT.CREATE index SCHEMA t TEXT; HSET doc t {text}; {expire}");
            let (mut cluster, leader) = after(&setup);
            cluster.tick(100);
            assert_eq!(has_work(&cluster, leader), is_long, "{expire}");
        }
    }
}

#[test]
fn building_or_pruning_the_index_of_idle_entries_is_offloaded() {
    const CLAIM: &str = "XREADGROUP GROUP g c COUNT 1 CLAIM 0 STREAMS s >";
    let entries = "XADD s * f v; ".repeat(3_000);
    let pending = format!("{entries}XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >");
    assert!(is_offloaded(&pending, CLAIM));
    assert!(!is_offloaded(&format!("{pending}; {CLAIM}"), CLAIM));
    assert!(is_offloaded(&format!("{pending}; {CLAIM}; XTRIM s MAXLEN 1"), CLAIM));
}
