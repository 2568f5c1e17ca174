//! A user learns the names of only those keys that it may read.

use raftkv_test_support::process::{Cluster, FORWARD};

use super::{converse, log_in};

#[test]
fn listings_omit_the_keys_of_other_users_on_every_path() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    let name = format!("app:{}", "n".repeat(100));
    let setup = format!(
        "ACL SETUSER app on >pw ~app:* %W~session:* &* +@all => OK
         MSET session:1 a session:2 b session:3 c {name} d => OK"
    );
    converse(&mut leader.resp(), &setup);
    cluster.assert_converged();
    let (proxy, mut clients) =
        (cluster.proxy(&[]), [leader, follower].map(|it| log_in(it, "app pw")));
    let mut proxied = proxy.resp();
    converse(&mut proxied, "AUTH app pw => OK");
    for client in clients.iter_mut().chain([&mut proxied]) {
        for (listing, expected) in [
            ("KEYS *", format!("[{name}]")),
            ("SCAN 0", format!("[0 [{name}]]")),
            ("RANDOMKEY", name.clone()),
            ("EVAL return(redis.call('KEYS','*')) 0", format!("[{name}]")),
        ] {
            assert_eq!(client.say(listing), expected);
            // After a write, replicas would compute the reply from the log entry.
            converse(client, &format!("MULTI => OK\nSET {name} d => QUEUED\n{listing} => QUEUED"));
            assert_eq!(client.say("EXEC"), format!("[OK {expected}]"));
        }
        client.run("HELLO 3");
        converse(client, "CLIENT TRACKING ON BCAST => OK");
        converse(&mut leader.resp(), &format!("MSET session:1 e {name} d => OK"));
        let push = client.receive().unwrap().to_string();
        assert!(push.contains(&name) && !push.contains("session"), "{push}");
    }
    assert_eq!(leader.say("KEYS session:1"), "[session:1]");
}
