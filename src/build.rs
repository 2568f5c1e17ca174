//! Tells `src/main.rs` where git records the current commit.

use std::path::{Path, PathBuf};
use std::process::Command;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=src/build.rs");
    println!("cargo:rustc-env=GIT_REFLOG={}", reflog()?.display());
    Ok(())
}

/// Returns the path of HEAD's reflog as seen from `src`, or of an empty file.
fn reflog() -> Result<PathBuf, Box<dyn std::error::Error>> {
    if let Some(reflog) = git_file("logs/HEAD") {
        // Run again if the repository is deleted. Commits do not change this file.
        if let Some(description) = git_file("description") {
            println!("cargo:rerun-if-changed={}", description.display());
        }
        return Ok(Path::new("..").join(reflog));
    }
    let empty = Path::new(&std::env::var("OUT_DIR")?).join("reflog");
    std::fs::write(&empty, "")?;
    Ok(empty)
}

/// Finds a file of this package's own repository. A repository that encloses it does not count.
fn git_file(name: &str) -> Option<PathBuf> {
    let arguments = ["--git-dir=.git", "rev-parse", "--git-path", name];
    let output = Command::new("git").args(arguments).output().ok()?;
    let path = PathBuf::from(str::from_utf8(&output.stdout).ok()?.trim_end());
    path.is_file().then_some(path)
}
