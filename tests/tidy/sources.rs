//! Access to the repository's files.

use std::fs;
use std::path::Path;

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the relative path and text of each file below `dirs` whose name ends in `suffix`.
pub(crate) fn files(dirs: &[&str], suffix: &str) -> Vec<(String, String)> {
    let mut files = Vec::new();
    let mut pending: Vec<String> = dirs.iter().map(ToString::to_string).collect();
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(root().join(&dir)).expect(&dir) {
            let entry = entry.unwrap();
            let path = format!("{dir}/{}", entry.file_name().display());
            if path.ends_with(suffix) {
                files.push((path, fs::read_to_string(entry.path()).unwrap()));
            } else if entry.path().is_dir() && entry.file_name() != "target" {
                pending.push(path);
            }
        }
    }
    assert!(!files.is_empty(), "no {suffix} files in {dirs:?}");
    files.sort();
    files
}

/// Returns the Rust files below `dirs` without their unit tests.
pub(crate) fn production(dirs: &[&str]) -> Vec<(String, String)> {
    let mut files = files(dirs, ".rs");
    files.retain(|(path, _)| !path.ends_with("/tests.rs") && !path.contains("/tests/"));
    for (_, text) in &mut files {
        if let Some(start) = text.find("#[cfg(test)]\nmod tests {") {
            let end = start + text[start..].find("\n}").unwrap() + 2;
            text.replace_range(start..end, "");
        }
    }
    files
}

/// Fails with all findings, one per line.
#[track_caller]
pub(crate) fn assert_none(findings: impl IntoIterator<Item = String>) {
    let findings: Vec<String> = findings.into_iter().collect();
    assert!(findings.is_empty(), "\n{}\n", findings.join("\n"));
}
