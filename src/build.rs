//! Passes the checked-out commit to `src/main.rs`, as `SOURCE_COMMIT`.
//!
//! Outside a git checkout, that variable keeps the value from the environment, if any.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-changed=src/build.rs");
    let Some(commit) = rev_parse(&["HEAD"]) else { return };
    println!("cargo:rustc-env=SOURCE_COMMIT={commit}");
    // A checkout changes the first, and a commit one of the others.
    for name in ["HEAD", "refs/heads", "reftable"] {
        // Cargo would take a missing file for a change at every build.
        if let Some(path) = rev_parse(&["--git-path", name]).filter(|it| Path::new(it).exists()) {
            println!("cargo:rerun-if-changed={path}");
        }
    }
}

/// Asks this package's own repository. A repository that encloses it does not count.
fn rev_parse(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    let output = git.args(["--git-dir=.git", "rev-parse"]).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
