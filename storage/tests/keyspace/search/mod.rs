//! Search: the commands, the query language, and a comparison with a brute-force scan.

mod aggregation;
mod commands;
mod edits;
mod expressions;
mod geo;
mod levels;
mod lifecycle;
mod model;
mod permissions;
mod queries;
mod scores;
mod supervision;
mod vectors;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;

use crate::common::{bytes_of, call, items, slices};
use crate::keyspace_support::{Db, show, split};

/// Returns a keyspace after some lines, none of which may fail.
fn prepared(lines: &str) -> Db {
    let mut db = Db::upgraded();
    run_all(&mut db, lines);
    db
}

fn run_all(db: &mut Db, lines: &str) {
    for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let reply = call(db, line);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {}", show(&reply));
    }
}

fn set_json(db: &mut Db, key: &str, json: &str) {
    assert_eq!(db.call(&[b"JSON.SET", key.as_bytes(), b"$", json.as_bytes()]), Reply::Ok);
}

/// Runs a line, and shows its reply in RESP2.
fn resp2(db: &mut Db, line: &str) -> String {
    show(call(db, line).in_protocol(false))
}

/// Queries the index `i`. The options are a line, and `$v` is a FLOAT32 vector.
fn request(db: &mut Db, command: &str, query: &str, options: &str, vector: &[f32]) -> Reply {
    let mut args = split(&format!("{command} i"));
    args.push(query.into());
    args.extend(split(options).into_iter().chain(split("PARAMS 2 v")).chain([blob(vector)]));
    db.call(&slices(&args))
}

/// Returns the RESP2 reply of FT.SEARCH.
fn search(db: &mut Db, query: &str, options: &str, vector: &[f32]) -> Reply {
    request(db, "FT.SEARCH", query, options, vector).into_protocol(false)
}

/// Empties the indexes, so that searches scan until a build.
fn unbuild(db: &mut Db) {
    run_all(db, "SWAPDB 0 1\nSWAPDB 0 1");
}

/// Returns the same documents with a complete index, and with one whose build has not begun.
fn built_and_unbuilt(lines: &str) -> [Db; 2] {
    let [built, mut unbuilt] = [lines; 2].map(prepared);
    unbuild(&mut unbuilt);
    [built, unbuilt]
}

fn blob(vector: &[f32]) -> Vec<u8> {
    vector.iter().flat_map(|element| element.to_le_bytes()).collect()
}

/// Returns the keys that a query finds in the index `i`, or its error.
fn found(db: &mut Db, query: &str, options: &str) -> String {
    keys_of(search(db, query, &format!("NOCONTENT {options}"), &[0.0, 0.0]))
}

fn keys_of(reply: Reply) -> String {
    if let Reply::Error(_) = reply {
        return show(&reply);
    }
    let keys = items(reply).into_iter().skip(1).map(|key| String::from_utf8(bytes_of(key)));
    keys.map(Result::unwrap).collect::<Vec<_>>().join(" ")
}

/// Checks lines of `query -> keys`. An expectation that ends with `…` is a prefix.
fn check(db: &mut Db, options: &str, table: &str) {
    for (query, expected) in cases(table) {
        assert_like(&found(db, query, options), expected, query);
    }
}

fn assert_like(actual: &str, expected: &str, context: &str) {
    match expected.strip_suffix('…') {
        Some(start) => assert!(actual.starts_with(start), "{context}: {actual}"),
        None => assert_eq!(actual, expected, "{context}"),
    }
}

/// Checks that a reply is an error with this text in it.
fn assert_refused(reply: &Reply, part: &str, context: &str) {
    let text = show(reply);
    let is_refused = matches!(reply, Reply::Error(_)) && text.contains(part);
    assert!(is_refused, "{context:.100}: expected an error with `{part}`, got {text:.300}");
}

/// Checks lines of `command -> part of its error`.
fn check_refusals(db: &mut Db, start: &str, table: &str) {
    for (line, part) in cases(table) {
        assert_refused(&call(db, &format!("{start} {line}")), part, line);
    }
}

/// Splits lines of `input -> expectation`.
fn cases(table: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = table.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(|line| line.rsplit_once(" ->").unwrap()).map(|(left, right)| (left, right.trim()))
}

/// Returns a field of FT.INFO for the index `i`.
fn info(db: &mut Db, name: &'static str) -> String {
    let reply = call(db, "FT.INFO i");
    let Reply::Map(pairs) = reply.in_protocol(true) else { panic!("{reply:?}") };
    show(&pairs.iter().find(|(key, _)| *key == Reply::Simple(name)).unwrap().1)
}

/// Does what a leader does. Returns the number of entries that it took.
fn finish_builds(db: &mut Db, elements: usize) -> usize {
    let mut steps = 0;
    while db.keyspace.is_building_index() {
        db.execute(Batch::building_index(elements));
        steps += 1;
    }
    steps
}
