//! Shared set-up: batches written as text, feature levels, payloads and snapshots.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftkv_storage::keyspace::acl::{Caller, Operation, Rules, Users};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, internal, lookup};
use raftkv_storage::keyspace::waits::Call;
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Keyspace, Reply};

use crate::keyspace_support::comparison::flat;
use crate::keyspace_support::{Db, push, show, split};

pub(crate) fn at_level(level: FeatureLevel) -> Db {
    let mut db = Db::new();
    db.execute(AdminEntry::Upgrade(level).batch());
    db
}

/// Runs lines of `command -> reply` on an empty keyspace at feature level 1.
pub(crate) fn script(script: &str) {
    Db::new().script(script);
}

pub(crate) fn slices(args: &[Vec<u8>]) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

/// Parses a line as a command, which may be an internal one.
pub(crate) fn parse(line: &str) -> Call {
    let mut args = split(line);
    let name = String::from_utf8(args.remove(0)).unwrap();
    Call { spec: internal(&name).or(lookup(name.as_bytes())).expect(&name), args }
}

pub(crate) fn required_level(line: &str) -> FeatureLevel {
    let Call { spec, args } = parse(line);
    spec.required_level(&slices(&args))
}

/// Builds a batch of commands that `; ` separates. SELECT changes the database of the later ones.
pub(crate) fn batch(lines: &str) -> Batch {
    let mut batch = Batch::new();
    for line in lines.split("; ").filter(|line| !line.is_empty()) {
        if let Some(number) = line.strip_prefix("SELECT ") {
            batch.select(DbIndex::parse(number.as_bytes()).unwrap());
        } else {
            let Call { spec, args } = parse(line);
            batch.push(spec, &slices(&args));
        }
    }
    batch
}

/// As [`batch`], but atomic.
pub(crate) fn transaction(lines: &str) -> Batch {
    let mut batch = batch(lines);
    batch.set_atomic();
    batch
}

/// Builds a batch of commands that are already split into words.
pub(crate) fn batch_of(commands: &[Vec<Vec<u8>>]) -> Batch {
    let mut batch = Batch::new();
    commands.iter().for_each(|command| push(&mut batch, &slices(command)));
    batch
}

/// Runs one command, given as a line.
pub(crate) fn call(db: &mut Db, line: &str) -> Reply {
    db.call(&slices(&split(line)))
}

/// Shows replies in one line.
pub(crate) fn shown(replies: &[Reply]) -> String {
    replies.iter().map(show).collect::<Vec<_>>().join(" ")
}

pub(crate) fn bytes_of(reply: Reply) -> Vec<u8> {
    let Reply::Bulk(bytes) = reply else { panic!("expected bytes, got {reply:?}") };
    bytes.to_vec()
}

/// Returns the elements of any aggregate reply, as in RESP2.
pub(crate) fn items(reply: Reply) -> Vec<Reply> {
    let Reply::Array(items) = flat(reply) else { panic!("expected an array") };
    items
}

pub(crate) fn lacks_working_memory(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"OOM command needs more working"))
}

pub(crate) fn dump(db: &mut Db, key: &str) -> Vec<u8> {
    bytes_of(db.call(&[b"DUMP", key.as_bytes()]))
}

pub(crate) fn restore(db: &mut Db, key: &str, payload: &[u8]) -> Reply {
    db.call(&[b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"])
}

pub(crate) fn snapshot(keyspace: &Keyspace) -> Vec<u8> {
    let mut bytes = Vec::new();
    keyspace.view().write_to(&mut bytes).unwrap();
    bytes
}

/// Returns a keyspace loaded from the snapshot of this one. Loading checks the invariants of every
/// value, and the result must have the same digest, size and snapshot.
pub(crate) fn reloaded(keyspace: &Keyspace) -> Keyspace {
    let bytes = snapshot(keyspace);
    let loaded = Keyspace::read_from(&mut &bytes[..]).unwrap();
    assert_eq!(loaded.view().digest(), keyspace.view().digest());
    assert_eq!(loaded.used_memory(), keyspace.used_memory());
    assert!(snapshot(&loaded) == bytes, "the loaded keyspace has another snapshot");
    loaded
}

/// Continues with the [`reloaded`] keyspace.
pub(crate) fn restart(db: &mut Db) {
    db.keyspace = reloaded(&db.keyspace);
}

/// Scans a hash or sorted set to its end, and returns the joined pairs. The commands get the cursor
/// in place of `#`; all but the last are the writes of other clients between the calls.
pub(crate) fn scan_pairs(db: &mut Db, commands: &str) -> BTreeSet<String> {
    let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
    loop {
        let reply = show(db.execute(batch(&commands.replace('#', &cursor))).last().unwrap());
        let (next, found) = reply[1..].split_once(' ').unwrap();
        let found: Vec<_> = found.trim_matches(['[', ']']).split_whitespace().collect();
        seen.extend(found.chunks(2).map(|pair| pair.concat()));
        cursor = next.trim_matches('"').to_owned();
        if cursor == "0" {
            return seen;
        }
    }
}

/// Gives a batch a user with these ACL rules.
pub(crate) fn with_user(mut batch: Batch, rules: &str) -> Batch {
    let rules = Rules::parse(&slices(&split(&format!("on {rules}"))), &|_, _, _| Ok(())).unwrap();
    let users = Users::default().with(&Operation::Set("u".into(), rules).into()).unwrap().0;
    batch.set_caller(Arc::new(Caller::without_password(&users, 1, b"u").unwrap()));
    batch
}
