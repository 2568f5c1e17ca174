//! Build rule: `cargo run` and `cargo test --workspace` share their compiled libraries.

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
