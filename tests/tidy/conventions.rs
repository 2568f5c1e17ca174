//! Repository conventions: module docs, line length, `unsafe`, and the top-level layout.

use std::fs::read_dir;
use std::path::Path;

use crate::imports::paths;
use crate::sources::{assert_none, files, production, root};

/// rustfmt enforces this width for code, but not for comments.
const COLUMNS_MAX: usize = 100;
/// A reader should see the parts of a crate at a glance.
const ENTRIES_MAX: usize = 16;

fn rust_files() -> Vec<(String, String)> {
    files(&["src", "storage", "frontends", "tests", "benches", "proto", "docs/examples"], ".rs")
}

#[test]
fn every_file_opens_with_a_module_comment() {
    let undocumented = rust_files().into_iter().filter(|(_, text)| !text.starts_with("//! "));
    assert_none(undocumented.map(|(file, _)| format!("{file} does not begin with //!")));
}

#[test]
fn lines_are_short() {
    let mut findings = Vec::new();
    for (file, text) in rust_files() {
        for (number, line) in (1..).zip(text.lines()) {
            // String literals and the expected replies of test scripts cannot be wrapped.
            let is_text = line.contains('"') || line.contains(" -> ") && file.contains("tests/");
            if line.chars().count() > COLUMNS_MAX && !is_text {
                findings.push(format!("{file}:{number} is longer than {COLUMNS_MAX} columns"));
            }
        }
    }
    assert_none(findings);
}

#[test]
fn production_code_has_no_placeholders_unwraps_or_sleeps() {
    let banned =
        ["TODO", "FIXME", "dbg!(", ".unwrap()", "unimplemented!(", "todo!(", "thread::sleep("];
    let mut findings = Vec::new();
    for (file, text) in production(&["src", "storage", "frontends", "proto"]) {
        // The importer runs on plain threads, so a sleep blocks no event loop.
        let is_allowed = |word: &str| word == "thread::sleep(" && file.contains("src/cli/import/");
        let found = banned.iter().filter(|word| text.contains(**word) && !is_allowed(word));
        findings.extend(found.map(|word| format!("{file} contains {word}")));
    }
    assert_none(findings);
}

#[test]
fn unsafe_code_is_confined_to_listed_files() {
    let mut files = rust_files();
    files.retain(|(_, text)| {
        text.contains("unsafe") && paths(text).iter().any(|path| path == &["unsafe"])
    });
    let allowed = [
        "frontends/src/resp/server.rs",
        "src/lua/build.rs",
        "src/lua/libraries/native/trampoline.rs",
        "src/lua/vm/stack.rs",
        "src/lua/vm/state.rs",
        "src/lua/vm/strings.rs",
        "src/proxy_server/descriptor.rs",
        "storage/src/disk/fs/map.rs",
        "storage/src/disk/fs/sigbus.rs",
        "storage/src/keyspace/db/record.rs",
        "storage/src/platform/abort.rs",
        "storage/src/platform/allocator.rs",
        "storage/src/platform/linux/files.rs",
        "storage/src/platform/linux/process.rs",
        "storage/src/platform/macos.rs",
        "storage/src/platform/process.rs",
        "tests/allocations/main.rs",
        "tests/lua/allocations.rs",
        "tests/system/disks/shutdown.rs",
    ];
    assert_eq!(files.iter().map(|(file, _)| file).collect::<Vec<_>>(), allowed);
}

#[test]
fn top_level_has_only_the_expected_entries() {
    let allowed = "Cargo.lock Cargo.toml LICENSE README.md benches data docs frontends lab proto \
                   rust-toolchain.toml src storage target tests";
    let entries = read_dir(root()).unwrap().map(|entry| entry.unwrap().file_name());
    let names = entries.map(|name| name.into_string().unwrap());
    let extra = names
        .filter(|name| !name.starts_with('.') && !allowed.split(' ').any(|known| known == name));
    assert_none(extra.map(|name| format!("{name} does not belong at the top level")));
}

#[test]
fn top_folders_have_few_entries() {
    let entries = |dir: &Path| Vec::from_iter(read_dir(dir).unwrap().map(|it| it.unwrap().path()));
    let mut folders = ["src", "storage/src", "frontends/src"].map(|dir| root().join(dir)).to_vec();
    folders.extend(folders.clone().iter().flat_map(|dir| entries(dir)).filter(|it| it.is_dir()));
    folders.retain(|dir| entries(dir).len() > ENTRIES_MAX);
    assert_none(folders.iter().map(|dir| format!("group the entries of {}", dir.display())));
}
