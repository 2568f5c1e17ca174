//! Removed ids that join again, beside the processes and directories that had them.

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Host, Node};

use super::{assert_members, remove, start_and_exit};

/// Starts an empty node with another one's id, at new addresses, and waits until it votes.
fn join_as(cluster: &mut Cluster, id: &str) -> usize {
    let (endpoint, at) = (cluster.nodes[0].endpoint(), cluster.add_node(Host::default(), &[]));
    let node = &mut cluster.nodes[at];
    node.id = id.to_owned();
    node.set_flags(&["--join", &endpoint]);
    node.start();
    node.wait_until_joined();
    at
}

#[needs("slow-tests")]
#[test]
fn removed_id_joins_again_and_leads_and_survives_restart_and_disk_loss() {
    let mut cluster = Cluster::ready(2, &[DEFAULT_TIMEOUT]);
    let c = cluster.join(0, &[]);
    for round in 0..2 {
        remove(&mut cluster, 0, c);
        cluster.put("key", &round.to_string());
        cluster.nodes[c].wipe();
        cluster.nodes[c].start();
        assert_members(&cluster, "ABC", "");
    }
    assert_eq!(cluster.nodes[0].cluster_status().unwrap().removals["C"], 2);
    cluster.nodes[c].wipe();
    cluster.nodes[c].start();
    cluster.settle();
    cluster.nodes[c].restart();
    cluster.nodes[0].admin("transfer-leader", "C");
    cluster.nodes[1].kill();
    assert_eq!(cluster.nodes[c].read("key"), "1");
    cluster.put("key", "written by A and C");
}

#[needs("slow-tests")]
#[test]
fn old_directory_at_the_new_members_address_gives_no_quorum() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let (dir, old) = (cluster.nodes[2].data_dir.clone(), cluster.dir().join("old"));
    let new = cluster.dir().join("new");
    // C never learns of its removal, and returns with its founder's flags.
    cluster.nodes[2].kill();
    cluster.nodes[0].admin("remove", "C");
    std::fs::rename(&dir, &old).unwrap();
    cluster.nodes[2].start();
    assert_members(&cluster, "ABC", "");
    cluster.settle();

    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    std::fs::rename(&dir, &new).unwrap();
    std::fs::rename(&old, &dir).unwrap();
    assert_eq!(start_and_exit(&mut cluster.nodes[2], "removed"), Some(0));
    assert_ne!(cluster.nodes[0].say("SET key value"), "OK");

    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(&new, &dir).unwrap();
    cluster.nodes[2].start();
    cluster.put("key", "written by A and C");
}

#[needs("slow-tests")]
#[test]
fn old_process_with_join_exits_beside_its_successor() {
    let mut cluster = Cluster::ready(1, &[]);
    let old = cluster.join(0, &["--learner"]);
    cluster.nodes[old].kill();
    cluster.nodes[0].admin("remove", "B");
    let new = join_as(&mut cluster, "B");
    assert_eq!(start_and_exit(&mut cluster.nodes[old], "removed"), Some(1));
    let row = cluster.nodes[new].wait_until_joined();
    assert!(row.voter && row.addresses.http == cluster.nodes[new].endpoint(), "{row:?}");
}

#[needs("slow-tests")]
#[test]
fn member_that_missed_the_return_elects_the_new_node() {
    let mut cluster = Cluster::ready(4, &[DEFAULT_TIMEOUT]);
    cluster.nodes[3].kill();
    cluster.nodes[0].admin("remove", "D");
    // C has D's tombstone, but not its return.
    cluster.settle();
    cluster.nodes[2].kill();
    let new = join_as(&mut cluster, "D");
    remove(&mut cluster, new, 1);
    cluster.put("key", "value");
    assert_eq!(cluster.nodes[new].read("key"), "value");
    cluster.nodes[0].kill();
    cluster.nodes[2].start();
    assert_eq!(cluster.nodes[2].read("key"), "value");
}
