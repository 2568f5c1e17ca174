//! The JSON type. Scripts here quote nothing: words end at spaces, and `␣` is a space in a word.

mod commands;
mod engine;
mod limits;
mod model;
mod paths;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;

use crate::common::reloaded;
use crate::keyspace_support::{self, Db, push};

/// Builds a batch of commands that `; ` separates.
fn batch(lines: &str) -> Batch {
    let mut batch = Batch::new();
    for line in lines.split("; ") {
        let words: Vec<_> = line.split(' ').map(|word| word.replace('␣', " ")).collect();
        push(&mut batch, &Vec::from_iter(words.iter().map(String::as_bytes)));
    }
    batch
}

/// Shows strings in single quotes, and the shapes of RESP2 and RESP3 with `/` between them.
fn show(reply: &Reply) -> String {
    match reply {
        Reply::ByProtocol(shapes) => format!("{} / {}", show(&shapes[0]), show(&shapes[1])),
        Reply::Bulk(text) => format!("'{}'", String::from_utf8_lossy(text)),
        Reply::Double(number) => format!("{number:?}"),
        Reply::Array(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(show)).join(" "))
        }
        _ => keyspace_support::show(reply),
    }
}

fn run(db: &mut Db, line: &str) -> String {
    show(&db.execute(batch(line)).pop().unwrap())
}

/// Runs lines of `command -> reply`. A reply that ends in `…` is a prefix. An error must change
/// nothing, and the result must survive a snapshot.
fn continue_script(db: &mut Db, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, expected) = line.split_once(" -> ").expect(line);
        let before = db.keyspace.view();
        let reply = db.execute(batch(command)).pop().unwrap();
        let (shown, command) = (show(&reply), &command[..command.floor_char_boundary(200)]);
        match expected.strip_suffix('…') {
            Some(start) => assert!(shown.starts_with(start), "{command}: {shown:.200}"),
            None => assert_eq!(shown, expected, "{command}"),
        }
        if matches!(reply, Reply::Error(_)) {
            assert_eq!(db.keyspace.view().digest(), before.digest(), "{command}");
        }
    }
    reloaded(&db.keyspace);
}

fn script(script: &str) {
    continue_script(&mut Db::upgraded(), script);
}

/// Joins `count` copies of a text with commas. `#` is the number of each.
fn many(text: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|number| text.replace('#', &number.to_string()))).join(",")
}
