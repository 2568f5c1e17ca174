//! No node's map offers a read replica that still answers `LOADING`.

use raftkv_storage::members::{ClusterStatus, MemberStatus};
use raftkv_storage::reshard::Group;
use raftkv_test_support::needs;
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{DEFAULT_TIMEOUT, Node, wait_until};

/// Returns whether `node` offers `replica` in CLUSTER SLOTS, in SHARDS and in NODES.
fn offers(node: &Node, replica: &Node) -> [bool; 3] {
    let (port, address) = (replica.resp, format!(":{}@", replica.resp));
    [
        node.run("CLUSTER SLOTS").mentions(port),
        node.run("CLUSTER SHARDS").holder_of(port).is_some_and(|it| it.says("online")),
        node.say("CLUSTER NODES").lines().any(|it| it.contains(&address) && !it.contains("fail")),
    ]
}

#[needs("slow-tests")]
#[test]
fn new_restarted_or_wiped_replica_is_not_offered_while_it_is_loading() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let (key, peers) = (sharded.key(0), sharded.peers_flag());
    sharded.resp(0).run(&format!("SET {key} value"));
    sharded.all.add_joiner(0, &["--learner", "--shards=2", "--shard=0", &peers, DEFAULT_TIMEOUT]);
    let [others @ .., replica] = &mut sharded.all.nodes[..] else { unreachable!() };
    for stop in [Node::kill, Node::wipe, Node::kill] {
        replica.start();
        wait_until("all maps to offer the replica", || {
            let Some(mut client) = replica.try_resp() else { return false };
            let nodes = others.iter().chain([&*replica]);
            let offered = Vec::from_iter(nodes.flat_map(|node| offers(node, replica)));
            if !offered.contains(&true) {
                return false;
            }
            client.run("READONLY");
            // A replica redirects a read that the leader has not confirmed in time.
            let reply = client.say(&format!("GET {key}"));
            assert!(reply == "value" || reply.starts_with("MOVED "), "{reply}, {offered:?}");
            reply == "value" && !offered.contains(&false)
        });
        stop(replica);
        wait_until("all maps to omit the replica", || {
            others.iter().all(|node| offers(node, replica) == [false; 3])
        });
    }
}

#[test]
fn source_of_a_resharding_offers_only_the_ready_replicas_of_a_target() {
    let mut status = ClusterStatus::default();
    for (id, is_ready) in [("A", false), ("B", true), ("C", false)] {
        let mut member = MemberStatus::default();
        (member.id, member.ready) = (id.to_owned(), Some(is_ready));
        status.members.push(member);
    }
    for (leader, expected) in [(Some("C"), "CB"), (None, "ABC")] {
        status.leader = leader.map(str::to_owned);
        let Group { members, offered, .. } = status.clone().into();
        assert_eq!(String::from_iter(members[..offered].iter().map(|it| &*it.0)), expected);
    }
}
