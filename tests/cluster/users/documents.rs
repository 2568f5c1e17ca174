//! Over HTTP, a JSON document needs the permissions of JSON.GET and JSON.SET.

use raftkv_test_support::process::Cluster;

use super::{PASSWORD, REQUIREPASS, basic, converse, leader, log_in, request};

#[test]
fn documents_over_http_need_the_json_commands() {
    let cluster = Cluster::start(1, &[REQUIREPASS]);
    let node = &cluster.nodes[leader(&cluster, PASSWORD)];
    converse(
        &mut log_in(node, PASSWORD),
        "JSON.MSET doc $ [1] secret $ [2] => OK
         ACL SETUSER plain on >p ~* +get +set => OK
         ACL SETUSER reader on >p %R~doc +get +@json => OK
         ACL SETUSER writer on >p ~doc +json.set => OK
         ACL SETUSER blind on >p %W~doc +json.set => OK",
    );
    let put = r#"PUT /kv/doc {"document":[3]}"#;
    for (user, line, status) in [
        ("plain", "GET /kv/doc", 403),
        ("plain", put, 403),
        ("reader", "GET /kv/doc", 200),
        ("reader", "GET /kv/secret?path=$", 403),
        ("reader", put, 403),
        ("writer", "GET /kv/doc?path=$", 403),
        ("writer", put, 200),
        ("blind", "PUT /kv/doc?path=$%5B0%5D {\"document\":4}", 200),
        ("blind", "PUT /kv/doc?path=$%5B%3F(@==4)%5D {\"document\":5}", 403),
    ] {
        assert_eq!(request(node, &basic(&format!("{user}:p")), line).0, status, "{user}: {line}");
    }
}
