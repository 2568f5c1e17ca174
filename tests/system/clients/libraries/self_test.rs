//! Self-test of the check: deletes acknowledged data of each kind, which must be detected.

use super::check::Check;
use super::ledger::Outcome;

/// Damages data of each kind, runs the check again, and returns the kinds whose damage it did not
/// report.
pub(crate) fn unnoticed(check: &Check<'_>) -> Vec<&'static str> {
    let spoiled = delete_data(check);
    let findings = check.run().findings;
    let is_found = |about: &&'static str| findings.iter().any(|found| found.about == *about);
    spoiled.into_iter().filter(|about| !is_found(about)).collect()
}

fn delete_data(check: &Check<'_>) -> Vec<&'static str> {
    let ledger = check.ledger;
    let is_done = |(_, outcome): &(&String, &Outcome)| **outcome == Outcome::Done;
    let (key, _) = ledger.sets.iter().find(is_done).expect("a key");
    check.ask(&["DEL", key]);
    let less = ledger.counters["counter"].acknowledged - 1;
    check.ask(&["SET", "counter", &less.to_string()]);
    let (value, _) = ledger.pushes["{p}list"].iter().find(is_done).expect("an element");
    check.ask(&["LREM", "{p}list", "0", value]);
    check.ask(&["LREM", "{m}to", "0", &ledger.moves[0]]);
    check.ask(&["INCR", "{t}counter"]);
    check.ask(&["RPUSH", "{w}list", "0"]);
    let is_acknowledged = |entry: &&(String, String)| {
        ledger.entries.get(&entry.1).is_some_and(|outcome| *outcome == Outcome::Done)
    };
    let entries = check.entries(&["XRANGE", "stream", "-", "+"]);
    let (id, _) = entries.iter().find(is_acknowledged).expect("an entry");
    check.ask(&["XDEL", "stream", id]);
    check.ask(&["XGROUP", "SETID", "stream", "g", "0"]);
    let mut spoiled = vec!["keys", "counters", "lists", "moves", "transactions"];
    spoiled.extend(["watched counts", "streams", "groups"]);
    spoiled
}
