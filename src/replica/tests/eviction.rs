//! Eviction of log entries from memory, once every member has them on disk.

use raftkv_raft::{Options, Raft, Recovered};
use raftkv_replica::persist::recover;
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::types::Configuration;
use raftkv_storage::wal::{SEGMENT_BYTES_MIN, WalOptions};
use raftkv_test_raft::{Cluster, id};
use raftkv_test_support::disk::SimDisk;

const ENTRIES: usize = 50;
const COMMAND_BYTES: usize = 100;

/// Commits entries that fill a quarter of the memory limit, and returns n1's log size in memory.
fn write(cluster: &mut Cluster) -> usize {
    for _ in 0..ENTRIES {
        cluster.propose(id("n1"), &"x".repeat(COMMAND_BYTES)).unwrap();
    }
    cluster.run(100);
    cluster.raft(id("n1")).status().log_bytes
}

#[test]
fn leader_keeps_only_the_entries_that_a_member_lacks() {
    for absent in ["n3", "learner"] {
        let mut configuration = Configuration::bootstrap(["n1", "n2", "n3"].map(id));
        configuration.learners.insert(id("learner"));
        let options = Options { memory_bytes: 4 * ENTRIES * COMMAND_BYTES, ..Options::default() };
        let mut cluster = Cluster::new(configuration, options, 1);
        cluster.elect(id("n1"));
        assert!(write(&mut cluster) < 10 * COMMAND_BYTES);

        cluster.crash(id(absent));
        assert!(write(&mut cluster) > ENTRIES * COMMAND_BYTES, "{absent}");

        cluster.restart(id(absent));
        cluster.run(100);
        assert_eq!(cluster.states[&id(absent)].len(), 2 * ENTRIES);
        let leader = cluster.raft(id("n1")).status();
        assert_eq!(leader.snapshot.index, 0, "{absent} caught up from the log");
        assert!(leader.log_bytes < 10 * COMMAND_BYTES);
    }
}

#[test]
fn leader_keeps_no_entries_for_a_learner_that_stays_down() {
    let mut configuration = Configuration::bootstrap(["n1", "n2", "n3"].map(id));
    configuration.learners.insert(id("learner"));
    let options = Options { memory_bytes: 4 * ENTRIES * COMMAND_BYTES, ..Options::default() };
    let absent_ticks = 64 * options.election_ticks.start;
    let mut cluster = Cluster::new(configuration, options, 1);
    cluster.elect(id("n1"));
    cluster.crash(id("learner"));
    cluster.run(absent_ticks as _);
    assert!(write(&mut cluster) < 10 * COMMAND_BYTES);
}

#[test]
fn new_leader_retains_its_stored_log_for_the_old_leader_up_to_the_limit() {
    let (old, new) = (id("n1"), id("n2"));
    let members = Configuration::bootstrap([old, new, id("n3")]);
    let options = Options { trailing_bytes: 0, catch_up_bytes: 0, ..Options::default() };
    let mut cluster = Cluster::new(members.clone(), options.clone(), 1);
    let data_dir = DataDir::open(SimDisk::new(0).place("/data"), new).unwrap();
    let wal = WalOptions { segment_bytes: SEGMENT_BYTES_MIN, uses_threads: false, node: new };
    let (_, replayed) = recover(data_dir, wal, 0).unwrap();
    cluster.with(new, |raft| {
        *raft = Raft::new(new, options, members, Recovered::default(), 2).with_stored_log(replayed);
        raft.set_log_retention(1 << 20, ENTRIES * COMMAND_BYTES / 2);
    });
    cluster.elect(old);
    write(&mut cluster);
    cluster.snapshot(new);
    let floor = cluster.raft(new).log_floor();
    assert!(floor > 0);
    // The old leader has these entries, so they do not count against its limit.
    write(&mut cluster);
    cluster.crash(old);
    cluster.elect(new);

    for (missed, is_retained) in [(1, true), (ENTRIES, false)] {
        for _ in 0..missed {
            cluster.propose(new, &"x".repeat(COMMAND_BYTES)).unwrap();
        }
        cluster.run(100);
        cluster.snapshot(new);
        let expected = if is_retained { floor } else { cluster.node(new).applied };
        assert_eq!(cluster.raft(new).log_floor(), expected, "after {missed} entries");
    }
}
