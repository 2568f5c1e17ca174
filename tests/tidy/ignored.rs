//! A job of `.ci/jobs` runs every test that is marked `#[ignore]`.
//!
//! The tests that `#[needs]` ignores are left out here, because in CI it ignores none.

use crate::sources::{assert_none, files, root};

/// Each folder that has ignored tests, and a part of each command that runs them.
const COMMANDS: [(&str, &[&str]); 7] = [
    ("src/raft/tests/course/", &[".ci/planted-bugs --course"]),
    ("src/raft/tests/search/", &["suite search --include-ignored --skip small_bounds"]),
    ("src/replica/tests/timelines/", &["suite timelines --ignored"]),
    ("src/replica/timeline/", &["suite raftkv_replica --ignored timeline"]),
    ("tests/fuzz_targets/tests/generated/", &["suite generated --ignored"]),
    ("tests/lab/", &["suite lab --ignored --test-threads"]),
    (
        "tests/cluster/",
        // Any test name passes the filters of at least one of these.
        &[
            "suite cluster --ignored --skip upgrade --skip printed_commands",
            "suite cluster --ignored printed_commands",
            "suite cluster --ignored latest_release",
            "suite cluster --ignored upgrade --skip latest_release",
        ],
    ),
];

#[test]
fn ignored_tests_are_in_folders_that_a_job_covers() {
    let ignores = |line: &str| {
        line.starts_with("#[ignore") || line.starts_with("#[cfg_attr") && line.contains(", ignore")
    };
    let mut sources = files(&["src", "storage", "frontends", "tests", "benches", "proto"], ".rs");
    sources.retain(|(file, text)| {
        !COMMANDS.iter().any(|(folder, _)| file.starts_with(folder))
            && text.lines().map(str::trim_start).any(ignores)
    });
    let advice = "use #[needs], or add a job and list it in tests/tidy/ignored.rs";
    assert_none(sources.iter().map(|(file, _)| format!("{file} ignores a test; {advice}")));
}

#[test]
fn commands_for_ignored_tests_are_in_the_gate_or_the_full_tier() {
    let table = std::fs::read_to_string(root().join(".ci/jobs")).unwrap();
    let has_tier = |job: &&str| {
        let tiers = job.split_whitespace().nth(1).unwrap_or_default();
        !job.starts_with(['#', ' ']) && tiers.contains(['g', 'f'])
    };
    let jobs = Vec::from_iter(table.lines().filter(has_tier));
    let commands = COMMANDS.iter().flat_map(|(_, commands)| *commands);
    let missing = commands.filter(|command| !jobs.iter().any(|job| job.contains(**command)));
    assert_none(missing.map(|command| format!("no job in .ci/jobs runs `{command}`")));
}
