//! A running importer stops instead of overwriting what the cluster's clients have written.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::wait_for;

use super::content::items;
use super::harness::{Importer, SYSTEM, Server, assert_says, await_copy, call, start_cluster};

const STOPPED: &str = "does not overwrite what clients have written";

fn library(name: &str, result: u32) -> String {
    let code = format!("redis.register_function('{name}', function() return {result} end)");
    format!(r##"FUNCTION LOAD REPLACE "#!lua name={name}\x0a{code}""##)
}

#[needs("redis-7.0")]
#[test]
fn expiry_on_the_source_does_not_delete_a_renewed_key() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    for flags in [&["--follow"][..], &["--follow", "--scan"]] {
        let server = Server::start(SYSTEM, &["--notify-keyspace-events", "EA"]);
        call(&mut resp, "FLUSHALL");
        server.run(&["SET session v EX 1000"]);
        let mut importer = Importer::start(node, &server.url(), flags);
        importer.await_output("imported");
        call(&mut resp, "EXPIRE session 9000");
        server.run(&["PEXPIRE session 1"]);
        assert_says(&importer.end().unwrap_err(), &[STOPPED, "\"session\""]);
        let error = Importer::start(node, &server.url(), flags).end().unwrap_err();
        assert_says(&error, &["clients have written"]);
        assert!(matches!(call(&mut resp, "TTL session"), Value::Integer(8000..)));
    }
}

#[needs("redis-7.0")]
#[test]
fn full_resync_overwrites_no_client_even_with_replace() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    for (key, expected) in [("imported", STOPPED), ("new", "already has the key \"new\"")] {
        let server = Server::start(SYSTEM, &["--repl-backlog-size", "16384"]);
        call(&mut resp, "FLUSHALL");
        server.run(&["MSET imported 1 untouched 1"]);
        let mut importer = Importer::start(node, &server.url(), &["--follow", "--replace"]);
        importer.await_output("imported");
        await_copy(&server, node);
        call(&mut resp, &format!("SET {key} mine"));
        // The importer cannot reconnect before the end of the transaction, and its offset has then
        // left the backlog.
        let large = format!("SET large {}", "x".repeat(100_000));
        let start = ["MULTI", "CLIENT KILL TYPE replica", "SET new 1"];
        server.run(&[&start[..], &[&large[..]; 30], &["EXEC"]].concat());
        assert_says(&importer.end().unwrap_err(), &["copying it again", expected]);
        assert_eq!(call(&mut resp, &format!("GET {key}")).text(), Some("mine"));
        assert_eq!(call(&mut resp, "GET untouched").text(), Some("1"));
    }
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn libraries_that_clients_have_loaded_are_not_deleted_or_replaced() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    for flags in [&["--follow"][..], &["--follow", "--scan"]] {
        let server = Server::start(SYSTEM, &[]);
        call(&mut resp, "FUNCTION FLUSH");
        let mut importer = Importer::start(node, &server.url(), flags);
        importer.await_output("imported");
        call(&mut resp, &library("mine", 1));
        server.run(&["FUNCTION FLUSH", &library("theirs", 2)]);
        wait_for("both libraries", || {
            (items(call(&mut resp, "FUNCTION LIST")).len() == 2).then_some(())
        });
        server.run(&[&library("mine", 2)]);
        assert_says(&importer.end().unwrap_err(), &["function library \"mine\""]);
        assert_eq!(call(&mut resp, "FCALL mine 0"), Value::Integer(1));
    }
}
