//! Imports of JSON documents. The test servers lack the module, so the sources are built here.

use std::fs;
use std::path::Path;

use raftkv_test_support::keyspace::rdb::{document, file, string};
use raftkv_test_support::keyspace::split;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::encode;
use raftkv_test_support::process::{Node, Port};

use super::harness::{Importer, assert_says, call, import, start_cluster};

fn text(node: &Node, key: &str) -> String {
    call(&mut node.resp(), &format!("JSON.GET {key}")).text().unwrap().to_owned()
}

fn entry(key: &str, version: u64, content: &[u8]) -> Vec<u8> {
    let value = document(version, content);
    [&value[..1], &string(key.as_bytes()), &value[1..]].concat()
}

/// Returns a module's auxiliary data: its type's ID, the time of loading, and one string.
fn module_data(name: &[u8; 9]) -> Vec<u8> {
    let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let code = |letter| alphabet.iter().position(|it| it == letter).unwrap() as u64;
    let id = name.iter().fold(0, |id, letter| id << 6 | code(letter)) << 10;
    [&b"\xf7\x81"[..], &id.to_be_bytes(), b"\x02\x01\x05\x03idx\x00"].concat()
}

#[test]
fn documents_are_imported_from_a_source_with_search_indexes() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, path) = (&cluster.nodes[0], cluster.dir().join("appendonly.aof"));
    let snapshot = [
        module_data(b"ReJSON-RL"),
        module_data(b"ft_index0"),
        entry("text", 3, br#"{"n":1}"#),
        entry("cbor", 4, b"\xa1\x61v\xd8\x55\x44\x00\x00\xc0\x3f"),
    ];
    let mut aof = file("REDIS0014", &snapshot.concat());
    for line in [
        "FT._CREATEIFNX idx ON JSON SCHEMA $.place GEO",
        "JSON.NUMINCRBY text $.n 2",
        "JSON.SET cbor $.w [0.5] FPHA FP16",
    ] {
        encode(&split(line), &mut aof);
    }
    fs::write(&path, aof).unwrap();
    let output = Importer::start(node, path.to_str().unwrap(), &[]).end().unwrap();
    assert_says(&output, &["2 keys (ReJSON-RL: 2), 2 commands", "again with FT.CREATE"]);
    assert_eq!(output.matches("warning").count(), 1, "{output}");
    assert_eq!(
        [text(node, "text"), text(node, "cbor")],
        [r#"{"n":3}"#, r#"{"v":[1.5],"w":[0.5]}"#]
    );

    call(&mut node.resp(), "FLUSHALL");
    let modules = [b"ft_index0", b"graphdata"].map(module_data);
    fs::write(&path, file("REDIS0014", &modules.concat())).unwrap();
    let verified = import(node, &path, &["--verify"]).unwrap();
    assert_says(&verified, &["left out: any search indexes", "left out: the data of module graph"]);

    fs::write(&path, file("REDIS0009", &entry("old", 0, b"x"))).unwrap();
    assert_says(&import(node, &path, &[]).unwrap_err(), &["key \"old\"", "RedisJSON 1"]);
}

#[test]
fn emptied_document_stays_if_the_source_keeps_it() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, path) = (&cluster.nodes[0], cluster.dir().join("appendonly.aof"));
    for (field, version, exists) in
        [("redis-ver", "8.2.0", "0"), ("redis-ver", "7.4.1", "1"), ("valkey-ver", "8.1.0", "1")]
    {
        let aux = [&[0xfa][..], &string(field.as_bytes()), &string(version.as_bytes())].concat();
        let mut aof = file("REDIS0011", &[aux, entry("k", 3, b"[1]")].concat());
        encode(&split("JSON.DEL k $[0]"), &mut aof);
        fs::write(&path, aof).unwrap();
        call(&mut node.resp(), "FLUSHALL");
        import(node, &path, &[]).unwrap();
        assert_eq!(node.say("EXISTS k"), exists, "{field} {version}");
    }
}

#[needs("slow-tests")]
#[test]
fn large_document_returns_from_a_backup_an_export_and_a_live_node() {
    let ((old, _), (new, _)) = (start_cluster(1, &[]), start_cluster(1, &[]));
    let (source, node) = (&old.nodes[0], &new.nodes[0]);
    let item = format!(r#"{{"id":9007199254740993,"text":"{}"}}"#, "x".repeat(4000));
    let large = format!(r#"{{"z":1.0,"items":[{}],"a":null}}"#, vec![item; 300].join(","));
    assert_eq!(source.resp().call(&["JSON.SET", "large", "$", &large]).unwrap().text(), Some("OK"));
    call(&mut source.resp(), "PEXPIREAT large 4102444800000");
    let saved = ["backup", "export"].map(|kind| {
        let path = old.dir().join(kind).display().to_string();
        let report = source.cli(&[kind, &path]).unwrap();
        assert_eq!(report.contains("need RedisJSON"), kind == "export", "{report}");
        path
    });
    let url = format!("redis://{}", source.address(Port::Resp));
    for from in saved.iter().chain([&url]).map(Path::new) {
        call(&mut node.resp(), "FLUSHALL");
        import(node, from, &[]).unwrap();
        assert!(text(node, "large") == large, "{from:?}");
        assert_says(&import(node, from, &["--verify"]).unwrap(), &["verified: 1 keys"]);
    }
    call(&mut node.resp(), "JSON.NUMINCRBY large $.items[299].id -1");
    let differences = import(node, Path::new(&saved[1]), &["--verify"]).unwrap_err();
    assert_says(&differences, &["has another value"]);
}
