//! A client ID names one connection in the whole deployment, also after a restart.

use std::collections::BTreeSet;

use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Cluster, assert_says, wait_for};

/// Opens several connections, and returns them with their IDs.
fn connect(port: u16) -> (Vec<Resp>, Vec<u64>) {
    let open = |_| {
        wait_for("a connection", || {
            let mut client = Resp::connect(port).ok()?;
            let id: u64 = client.call(&["CLIENT", "ID"]).ok()?.to_string().parse().ok()?;
            Some((client, id))
        })
    };
    (0..20).map(open).unzip()
}

#[test]
fn id_of_another_node_names_no_client() {
    let sharded = Sharded::ready(2, 1, &[]);
    let [node, other] = &sharded.all.nodes[..] else { unreachable!() };
    let ((mut workers, own_ids), (_clients, foreign_ids)) =
        (connect(node.resp), connect(other.resp));
    workers.iter_mut().for_each(|it| it.send_line(&format!("BLPOP {} 0", sharded.key(0))));
    node.wait_for_blocked_clients(20);
    for id in foreign_ids {
        assert_eq!(node.say(&format!("CLIENT LIST ID {id}")), "");
        assert_says(&node.say(&format!("CLIENT TRACKING ON REDIRECT {id}")), "does not exist");
        assert_eq!(node.say(&format!("CLIENT UNBLOCK {id}")), "0");
        assert_eq!(node.say(&format!("CLIENT KILL ID {id}")), "0");
    }
    assert_eq!(node.say(&format!("CLIENT UNBLOCK {}", own_ids[0])), "1");
    assert_eq!(node.say(&format!("CLIENT KILL ID {}", own_ids[1])), "1");
}

#[test]
fn ids_rise_and_repeat_neither_on_the_sentinel_port_nor_after_a_restart() {
    let mut cluster = Cluster::stopped(1, &[]);
    let ports = [cluster.nodes[0].add_sentinel(), cluster.nodes[0].resp];
    let mut seen = BTreeSet::new();
    for _ in 0..2 {
        cluster.start_all();
        for (_clients, ids) in ports.map(connect) {
            assert!(ids.is_sorted() && ids.iter().all(|id| seen.insert(*id)), "{ids:?}");
            let printed_by_lua = cluster.run(&format!("EVAL return(tostring({})) 0", ids[0]));
            assert_eq!(printed_by_lua.to_string(), ids[0].to_string());
        }
        cluster.kill_all();
    }
}
