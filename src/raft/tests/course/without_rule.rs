//! The runs behind the console's switch "Without this rule".
//!
//! Each script in `scenarios/without_rule` has the name of a planted bug. It must violate a
//! property with that bug, and none without it. `.ci/planted-bugs --course` builds these tests with
//! the bugs, and checks the scripts' output and the console's `without-rule.json`.

use std::fs;
use std::path::PathBuf;

use raftkv_test_raft::trace::to_json;
use serde_json::json;

use super::vocabulary::Vocabulary;
use super::{between, check_files, console_file, paragraph, path, scripts, steps, trace};

/// The script of one step.
struct Run {
    bug: String,
    script: PathBuf,
    vocabulary: Vocabulary,
}

/// Returns the run of each step. A step names its bug by number, in a command for the reader.
fn runs() -> Vec<Run> {
    let (scripts, mut vocabulary) = (scripts("without_rule"), Vocabulary::default());
    let name = |script: &PathBuf| script.file_stem().unwrap().to_str().unwrap().to_owned();
    let run = |step: &String| {
        vocabulary.introduce(&paragraph(step, "Messages"));
        let number = between(step, ".ci/planted-bugs ", "\n").expect("each step names a bug");
        let script = scripts.iter().find(|it| name(it).starts_with(&format!("{number}-")));
        let script = script.unwrap_or_else(|| panic!("bug {number} has no script")).clone();
        Run { bug: name(&script), script, vocabulary: vocabulary.clone() }
    };
    steps().iter().map(run).collect()
}

#[test]
fn scripts_violate_nothing_without_their_bugs() {
    for Run { bug, script, vocabulary } in runs() {
        let (output, scenes) = trace::run_file(&script, &vocabulary);
        assert!(scenes.iter().all(|scene| scene.violations.is_empty()), "{bug}:\n{output}");
    }
}

#[test]
#[ignore = "needs a build with planted bugs; run .ci/planted-bugs --course"]
fn script_ends_in_a_violation_with_its_bug() {
    let (runs, bug) = (runs(), std::env::var("PLANTED_BUG").unwrap());
    let step = runs.iter().position(|run| run.bug == bug).expect("a step names the bug");
    let Run { script, vocabulary, .. } = &runs[step];
    let (output, scenes) = trace::run_file(script, vocabulary);
    let violations = &scenes.last().unwrap().violations;
    assert!(!violations.is_empty(), "the last scene violates no property:\n{output}");

    let text = fs::read_to_string(path(&format!("tests/simulation/bugs/{bug}.bug"))).unwrap();
    let description = text.split_once("\nseed: ").unwrap().0.replace('\n', " ");
    let edits = text.split("\n@ ").filter(|edit| edit.starts_with("src/raft/"));
    let edits = Vec::from_iter(edits.map(str::trim_end)).join("\n\n");
    let run = json!({ "bug": description, "edits": edits, "scenes": to_json(&scenes) });

    // A process runs with one bug, so it replaces only the line of its own step.
    let file = console_file("without-rule.json");
    let (old, line) = (fs::read_to_string(&file).unwrap_or_default(), run.to_string());
    let lines = old.lines().filter(|it| it.starts_with('{')).map(|it| it.trim_end_matches(','));
    let mut lines = Vec::from_iter(lines);
    lines.resize(runs.len(), "{}");
    lines[step] = &line;
    check_files(vec![(script.clone(), output), (file, format!("[\n{}\n]\n", lines.join(",\n")))]);
}
