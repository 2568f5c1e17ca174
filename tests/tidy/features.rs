//! Build rules: `cargo run` and `cargo test --workspace` share their compiled libraries, and the
//! lower layers build without the server.

use std::collections::BTreeSet;
use std::process::Command;

use crate::sources::{assert_none, root};

/// Returns each package of a build with its features.
fn packages(selection: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--frozen", "--color=never", "--prefix=none", "--format={p} {f}"]);
    let output = cargo.arg(selection).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_add_no_feature_to_the_servers_dependencies() {
    let differing = &packages("--edges=no-dev") - &packages("--workspace");
    let advice = "tests enable further features; list them in tests/support/features/Cargo.toml";
    assert_none(differing.iter().map(|package| format!("{package}: {advice}")));
}

#[test]
fn raft_the_replica_and_the_simulator_build_without_the_server() {
    for (package, banned) in [
        ("raftkv-raft", "tokio raftkv-storage"),
        ("raftkv-replica", "tokio raftkv-frontends"),
        ("raftkv-simulation", "tokio raftkv-frontends"),
    ] {
        let used = packages(&format!("--package={package}"));
        let is_used = |name: &&str| used.iter().any(|line| line.starts_with(&format!("{name} ")));
        assert_none(banned.split(' ').filter(is_used).map(|it| format!("{package} needs {it}")));
    }
}
