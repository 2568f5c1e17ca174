//! `raftkv proxy`: what its clients see while nodes and links fail, and what it refuses.

mod broken_links;
mod failover;
mod limits;
mod logins;
mod restarts;
mod service;
mod sharing;

use raftkv_test_support::process::client::Resp;

/// Checks steps of the form `COMMAND -> REPLY`, separated by semicolons.
#[track_caller]
fn check(client: &mut Resp, steps: &str) {
    for step in steps.split("; ") {
        let (line, expected) = step.split_once(" -> ").unwrap();
        assert_eq!(client.say(line), expected, "{line}");
    }
}

/// Returns the next reply or push as text, or `closed`.
fn receive(client: &mut Resp) -> String {
    client.receive().map_or_else(|_| "closed".to_owned(), |value| value.to_string())
}
