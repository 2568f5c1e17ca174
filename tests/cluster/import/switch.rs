//! When `--follow` says that it is safe to switch.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::wait_for;

use super::harness::{
    Importer, SYSTEM, Server, UNSAFE, assert_says, await_copy, call, start_cluster,
};

/// Each makes something expire every 100 ms, for ten minutes.
const EXPIRING_KEYS: &str = "EVAL \"for i=1,6000 do redis.call('set','s'..i,1,'px',100*i) end\" 0";
const EXPIRING_FIELDS: &str = "EVAL \"for i=1,6000 do redis.call('hset','h',i,1) \
                               redis.call('hpexpire','h',100*i,'fields',1,i) end\" 0";

fn assert_only_clients_count_as_writers(
    master: &Server,
    url: &str,
    flags: &[&str],
    deletion: &str,
) {
    let (cluster, _) = start_cluster(1, &[]);
    let mut importer = Importer::start(&cluster.nodes[0], url, &[&["--follow"], flags].concat());
    importer.await_safe();
    let before = importer.output().len();
    master.run(&[deletion]);
    wait_for("the withdrawal", || importer.output()[before..].contains(UNSAFE).then_some(()));
}

#[needs("redis-7.0")]
#[test]
fn expiry_is_no_write_on_a_replica() {
    let master = Server::start(SYSTEM, &[]);
    let replica = master.start_replica(SYSTEM, &[]);
    // The master does not know this user, so only the replica can tell the importer anything.
    replica.run(&["ACL SETUSER copy on >secret +psync +replconf +info"]);
    master.run(&[EXPIRING_KEYS]);
    let url = format!("redis://copy:secret@127.0.0.1:{}", replica.port);
    assert_only_clients_count_as_writers(&master, &url, &[], "DEL s6000");
}

#[needs("redis-7.0")]
#[test]
fn expiry_is_no_write_on_a_scanned_replica() {
    let master = Server::start(SYSTEM, &[]);
    let replica = master.start_replica(SYSTEM, &["--notify-keyspace-events", "EA"]);
    master.run(&[EXPIRING_KEYS]);
    assert_only_clients_count_as_writers(&master, &replica.url(), &["--scan"], "DEL s6000");
}

#[needs("redis-8.8")]
#[test]
fn expiry_of_fields_is_no_write() {
    let master = Server::start("redis-8.8", &[]);
    master.run(&[EXPIRING_FIELDS]);
    assert_only_clients_count_as_writers(&master, &master.url(), &[], "HDEL h 6000");
}

#[needs("redis-7.0")]
#[test]
fn comparison_allows_keys_and_libraries_that_are_not_from_the_source() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    // Their names need several requests.
    call(&mut resp, "EVAL \"for i=1,600 do redis.call('set',string.rep('k',999)..i,1) end\" 0");
    call(
        &mut resp,
        r##"FUNCTION LOAD "#!lua name=l\x0aredis.register_function('f', function() end)""##,
    );
    server.run(&["SET k v"]);
    let mut importer = Importer::start(node, &server.url(), &["--follow", "--verify"]);
    importer.await_output("imported");
    call(&mut resp, "SET health ok");
    await_copy(&server, node);
    importer.await_output("also has 601 keys of its own");
    importer.await_safe();

    // A change to an imported key stops the import at the source's next write.
    assert_eq!(call(&mut resp, "APPEND k w"), Value::Integer(2));
    server.run(&["INCR mark"]);
    assert_says(&importer.end().unwrap_err(), &["what clients have written"]);
}
