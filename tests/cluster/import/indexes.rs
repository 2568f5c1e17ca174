//! Search indexes: an import creates those whose definitions it has, and names the others.

use std::path::Path;

use raftkv_test_support::keyspace::split;
use raftkv_test_support::process::client::{Value, encode};
use raftkv_test_support::process::{Node, Port};

use super::content::items;
use super::harness::{Importer, assert_says, call, import, start_cluster};

const CREATE: &str = "FT.CREATE by_city ON HASH PREFIX 1 u: SCHEMA city TAG";
const LEFT_OUT: &str = "left out: search index \"by_city\" in database 3";

fn run(node: &Node, lines: &[&str]) -> Value {
    let mut resp = node.resp();
    lines.iter().fold(call(&mut resp, "SELECT 3"), |_, line| call(&mut resp, line))
}

#[test]
fn indexes_return_from_a_backup_and_an_export_and_are_verified() {
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    let alter = "FT.ALTER by_city SCHEMA ADD age NUMERIC";
    run(node, &[CREATE, alter, "FT.ALIASADD people by_city", "HSET u:1 city oslo age 7"]);
    let files = ["backup", "export"].map(|kind| {
        let file = cluster.dir().join(kind);
        node.cli(&[kind, file.to_str().unwrap()]).unwrap();
        file
    });
    for file in &files {
        let verify = || import(node, file, &["--verify"]);
        run(node, &["FLUSHALL"]);
        assert_says(&import(node, file, &["--match", "u:*"]).unwrap(), &[LEFT_OUT]);
        assert_says(&verify().unwrap_err(), &["\"by_city\" in database 3 is missing"]);

        run(node, &["FLUSHALL"]);
        assert!(!import(node, file, &[]).unwrap().contains("left out"));
        let found = run(node, &["FT.SEARCH people \"@age:[7 7]\" NOCONTENT"]);
        assert_eq!(items(found)[1].text(), Some("u:1"));
        assert_eq!(verify().unwrap().lines().count(), 1);
        run(node, &["FT.ALIASDEL people"]);
        assert_says(&verify().unwrap_err(), &["lacks an alias"]);

        run(node, &["FLUSHALL", CREATE]);
        import(node, file, &[]).unwrap();
        assert_says(&verify().unwrap_err(), &["has another definition"]);
    }
}

#[test]
fn imported_indexes_keep_their_stemming_or_lack_of_it() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, file) = (&cluster.nodes[0], cluster.dir().join("export"));
    let plain = "FT.CREATE plain LANGUAGE none SCHEMA s TEXT";
    run(node, &[plain, "FT.CREATE english SCHEMA s TEXT", "HSET a s running"]);
    node.cli(&["export", file.to_str().unwrap()]).unwrap();
    run(node, &["FLUSHALL"]);
    import(node, &file, &[]).unwrap();
    for (search, count) in [("FT.SEARCH plain run", 0), ("FT.SEARCH english run", 1)] {
        assert_eq!(items(run(node, &[search]))[0], Value::Integer(count), "{search}");
    }
    import(node, &file, &["--verify"]).unwrap();
}

#[test]
fn indexes_of_a_running_source_are_named_until_the_cluster_has_them() {
    let ((old, _), (new, _)) = (start_cluster(1, &[]), start_cluster(1, &[]));
    let (source, node) = (&old.nodes[0], &new.nodes[0]);
    run(source, &[CREATE, "HSET u:1 city oslo"]);
    let url = format!("redis://{}", source.address(Port::Resp));
    for flags in [&[][..], &["--verify"], &["--match", "u:*", "--replace"]] {
        assert_says(&import(node, Path::new(&url), flags).unwrap(), &[LEFT_OUT]);
    }
    run(node, &["FLUSHALL"]);
    let mut importer = Importer::start(node, &url, &["--follow"]);
    importer.await_output(LEFT_OUT);
    run(source, &["FT.CREATE later SCHEMA a TAG"]);
    assert_says(&importer.stop().unwrap(), &["left out: search index \"later\""]);

    // A new copy deletes the keys of the first one, and must keep the operator's index.
    run(node, &[CREATE]);
    let report = import(node, Path::new(&url), &["--replace"]).unwrap();
    assert_says(&report, &["not compared: the definition of search index \"by_city\""]);
    assert!(!report.contains(LEFT_OUT), "{report}");
    let found = run(node, &["FT.SEARCH by_city @city:{oslo} NOCONTENT"]);
    assert_eq!(items(found)[0], Value::Integer(1));
}

#[test]
fn indexes_that_an_aof_leaves_are_named() {
    let (cluster, _) = start_cluster(1, &[]);
    let (path, mut aof) = (cluster.dir().join("appendonly.aof"), Vec::new());
    for line in ["SELECT 3", CREATE, "FT._CREATEIFNX gone SCHEMA a TAG", "FT.DROPINDEX gone"] {
        encode(&split(line), &mut aof);
    }
    std::fs::write(&path, aof).unwrap();
    let report = import(&cluster.nodes[0], &path, &[]).unwrap();
    assert!(report.contains(LEFT_OUT) && !report.contains("\"gone\""), "{report}");
}
