//! Shards: the directions for clients while nodes are cut off or silent.

use std::net::TcpListener;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::http_get;
use raftkv_test_support::process::relay::Relay;
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{
    DEFAULT_TIMEOUT, Node, Port, assert_says, wait_for, wait_until,
};

#[needs("slow-tests")]
#[test]
fn cut_off_leader_redirects_to_the_successor_that_another_shard_knows() {
    let mut sharded = Sharded::stopped(2, 3, &[DEFAULT_TIMEOUT]);
    let links = [(); 3].map(|()| [(); 3].map(|()| Relay::default()));
    for (from, links) in links.iter().enumerate() {
        let route = |(to, node): (usize, &Node)| {
            let direct = node.address(Port::Grpc);
            let link = links.get(to).filter(|_| to != from);
            format!("{}:{}={}", to / 3, node.id, link.map_or(direct, |link| link.route(direct)))
        };
        let peers = Vec::from_iter(sharded.all.nodes.iter().enumerate().map(route)).join(",");
        let peers = format!("--shard-peers={peers}");
        sharded.all.nodes[from].set_flags(&["--shards=2", "--shard=0", "--auto-join", &peers]);
    }
    sharded.start_all();
    let (at, key) = (sharded.leader(0), sharded.key(0));
    for (outgoing, others) in links[at].iter().zip(&links) {
        outgoing.link().is_cut = true;
        others[at].link().is_cut = true;
    }
    let old = &sharded.all.nodes[at];
    let mut others = sharded.all.nodes[..3].iter().filter(|node| node.id != old.id).cycle();
    wait_until("directions to the successor", || {
        let new = wait_for("a successor", || others.next().filter(|node| node.leads()));
        let call = |words: &[&str]| old.resp().call(words).ok();
        let master = format!(":{}@{} master", new.resp, u32::from(new.resp) + 10_000);
        let path = format!("/kv/{}", key.replace('{', "%7B").replace('}', "%7D"));
        let (status, body) = http_get(old.http, &path).unwrap();
        call(&["GET", &key]).and_then(|it| it.moved_to()) == Some(new.resp)
            && call(&["CLUSTER", "NODES"]).is_some_and(|it| it.to_string().contains(&master))
            && status == 409
            && String::from_utf8_lossy(&body).contains(&new.endpoint())
    });
    assert!(!old.run("CLUSTER SLOTS").mentions(old.resp));

    // Without any leader of its own shard, the node still gives the map for the other shard's keys.
    let peers = (0..3).filter(|other| *other != at);
    peers.for_each(|other| sharded.all.nodes[other].kill());
    let old = &sharded.all.nodes[at];
    wait_until("the loss of the successor", || old.say("CLUSTER INFO").contains("state:fail"));
    let nodes = old.say("CLUSTER NODES");
    assert_says(&nodes, " 8192-16383\n");
    assert_says(&nodes, "myself,slave,fail");
}

/// Polled one after another, the silent addresses would take longer than a test may wait.
#[needs("slow-tests")]
#[test]
fn silent_addresses_in_the_flags_do_not_delay_the_map() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let (key, silent) = (sharded.key(1), [(); 20].map(|()| TcpListener::bind("127.0.0.1:0")));
    let retired = silent.iter().flatten().enumerate();
    let retired = retired.map(|(at, it)| format!(",1:old{at}={}", it.local_addr().unwrap()));
    let [a, b] = &mut sharded.all.nodes[..] else { unreachable!() };
    let peers =
        format!("--shard-peers=0:A={}{}", a.address(Port::Grpc), String::from_iter(retired));
    // The file is in hexadecimal. It has three addresses of B, and those of A twice.
    let has_stored_b = |file: String| file.matches("3132372e302e302e31").count() >= 9;
    let file = a.data_dir.join("SHARDS");
    wait_until("the stored map", || std::fs::read_to_string(&file).is_ok_and(has_stored_b));
    a.set_flags(&["--shards=2", "--shard=0", &peers]);
    a.restart();
    a.wait_for_readiness(true);
    let slots_ok = |count: u16| {
        let field = format!("cluster_slots_ok:{count}\r\n");
        wait_until(&field, || a.say("CLUSTER INFO").contains(&field));
    };
    slots_ok(16_384);
    b.kill();
    slots_ok(8_192);
    assert_eq!(a.run(&format!("GET {key}")).moved_to(), Some(b.resp));
}
