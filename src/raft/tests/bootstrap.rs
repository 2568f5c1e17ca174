//! Cluster bootstrap: a crash or restart at any step of the first election must not block it.

use raftkv_test_raft::{Cluster, id};

/// Plays the first election of the first `running` of `size` servers, one sync, message or tick at
/// a time, for `steps` steps from the first candidacy. `None` if all have applied entries by then.
fn first_election(size: usize, running: usize, steps: usize) -> Option<Cluster> {
    let mut cluster = Cluster::voters(size);
    (cluster.sync_at_once, cluster.traced) = (false, false);
    let ids: Vec<_> = cluster.nodes.keys().copied().collect();
    let (ids, absent) = ids.split_at(running);
    ids.iter().for_each(|id| cluster.detect_disk_loss(*id));
    absent.iter().for_each(|id| cluster.crash(*id));
    let mut taken = 0;
    while taken <= steps {
        let writing = ids.iter().find(|id| !cluster.node(**id).disk.pending.is_empty());
        match writing {
            Some(id) => cluster.sync(*id),
            None if !cluster.network.is_empty() => cluster.deliver(0),
            None => ids.iter().for_each(|id| cluster.tick(*id)),
        }
        taken += usize::from(ids.iter().any(|id| cluster.term(*id) > 0));
    }
    cluster.sync_at_once = true;
    ids.iter().any(|id| cluster.node(*id).applied == 0).then_some(cluster)
}

fn assert_forms(mut cluster: Cluster, case: &str) {
    cluster.network.clear();
    cluster.run(500);
    assert_eq!(cluster.leaders().len(), 1, "{case}");
    for raft in cluster.nodes.values().filter_map(|node| node.raft.as_ref()) {
        assert!(raft.applied() > 0 && !raft.is_recovering(), "{case}: {:?}", raft.status());
    }
}

#[test]
fn restarts_at_any_step_of_the_first_election_do_not_block_it() {
    for (size, running) in [(2, 2), (3, 2), (3, 3), (5, 3)] {
        for victims in 1..1_u32 << running {
            let cases = (0..).map_while(|steps| first_election(size, running, steps));
            for (steps, mut cluster) in cases.enumerate() {
                for at in (0..running).filter(|at| victims >> at & 1 == 1) {
                    cluster.restart(id(&format!("n{}", at + 1)));
                }
                assert_forms(cluster, &format!("{running} of {size}, {victims:b}, step {steps}"));
            }
        }
    }
}

#[test]
fn loss_of_one_founder_at_any_step_of_the_first_election_does_not_block_it() {
    for victim in ["n1", "n2", "n3"] {
        for (steps, mut cluster) in (0..).map_while(|steps| first_election(3, 3, steps)).enumerate()
        {
            cluster.crash(id(victim));
            assert_forms(cluster, &format!("{victim}, step {steps}"));
        }
    }
}
