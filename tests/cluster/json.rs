//! JSON documents on real nodes: forwarding, transactions, scripts and users.

use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Cluster, FORWARD};

#[test]
fn documents_work_through_a_follower_in_transactions_and_scripts() {
    let cluster = Cluster::start(3, &[FORWARD]);
    let follower = &cluster.nodes[(cluster.leader() + 1) % 3];
    let mut client = follower.resp();
    assert_eq!(client.say("JSON.SET k $ [1,[]]"), "OK");
    assert_eq!(client.say("JSON.NUMINCRBY k $[*] 1.0"), "[2.0,null]");
    for line in ["MULTI", "JSON.ARRAPPEND k [1] 7", "JSON.TYPE k", "JSON.GET k $[?(@=~'x')]"] {
        client.run(line);
    }
    let Value::Array(replies) = client.run("EXEC") else { panic!("not an array") };
    assert_eq!(Vec::from_iter(replies.iter().map(Value::text)), [None, Some("array"), Some("[]")]);

    let increment = "redis.call('JSON.NUMINCRBY','k','[1][0]',1)";
    assert_eq!(client.say(&format!("EVAL return({increment}) 0")), "8");
    let in_resp3 = format!("EVAL redis.setresp(3);return({increment}[1]) 0");
    assert_eq!(client.run(&in_resp3), Value::Integer(9));
    assert_eq!(client.say("JSON.GET k"), "[2.0,[9]]");

    assert_eq!(client.say("ACL SETUSER app on >p ~k +@json -@write (~x -@all +@json)"), "OK");
    let Value::Array(users) = client.run("ACL LIST") else { panic!("not an array") };
    let users = String::from_iter(users.iter().filter_map(Value::text));
    assert!(users.contains("-@all +@json -@write (~x resetchannels -@all +@json)"), "{users}");
    assert_eq!(client.say("AUTH app p"), "OK");
    assert_eq!(client.say("JSON.GET k [0]"), "2.0");
    assert_eq!(client.say("JSON.SET x $ 1"), "OK");
    for line in ["JSON.DEL k", "GET k", "JSON.MGET k other $"] {
        assert!(client.say(line).contains("NOPERM"), "{line}");
    }
}
