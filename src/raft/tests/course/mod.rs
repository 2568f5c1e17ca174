//! Runs the scenarios of the course, and checks the files that are generated from their traces:
//! the console's `course.json`, and the sequence diagrams in `docs/internals/learning-raft.md`.
//!
//! ```text
//! STEP=5 cargo test --test raft course -- --nocapture    also print the scenario of one step
//! UPDATE_GOLDENFILES=1 cargo test --test raft course     regenerate the files
//! ```

mod excerpts;
mod json;
mod mermaid;
mod trace;
mod vocabulary;
mod without_rule;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use vocabulary::Vocabulary;

const PAGE: &str = "docs/internals/learning-raft.md";
/// Read once, because one test may rewrite the page while the others run.
static PAGE_TEXT: LazyLock<String> = LazyLock::new(|| fs::read_to_string(path(PAGE)).unwrap());

/// A build with planted bugs is made from a copy of the sources, and is told where the original is.
fn path(name: &str) -> PathBuf {
    let package = std::env::var("CARGO_MANIFEST_DIR");
    Path::new(package.as_deref().unwrap_or(env!("CARGO_MANIFEST_DIR"))).join("../..").join(name)
}

fn console_file(name: &str) -> PathBuf {
    path("frontends/src/http/console/page/diagram").join(name)
}

/// Returns the scripts in a folder of `scenarios`, ordered by name.
fn scripts(folder: &str) -> Vec<PathBuf> {
    let scripts = fs::read_dir(path("src/raft/tests/scenarios").join(folder)).unwrap();
    let mut scripts: Vec<_> = scripts.map(|script| script.unwrap().path()).collect();
    scripts.sort();
    scripts
}

/// Returns the page's numbered sections.
fn steps() -> Vec<String> {
    PAGE_TEXT.split("\n## ").filter(|it| it.starts_with(char::is_numeric)).map(Into::into).collect()
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

/// Returns a section's paragraph that begins with a bold label, as one line.
fn paragraph(section: &str, label: &str) -> String {
    between(section, &format!("**{label}.** "), "\n\n").unwrap_or_default().replace('\n', " ")
}

/// Returns each file that the traces determine, with its content.
fn generate() -> Vec<(PathBuf, String)> {
    let scripts = scripts("course");
    let mut sections: Vec<String> = PAGE_TEXT.split("\n## ").map(str::to_owned).collect();
    let numbered =
        Vec::from_iter(sections.iter_mut().filter(|it| it.starts_with(char::is_numeric)));
    assert_eq!(numbered.len(), scripts.len(), "each step of {PAGE} needs one scenario");

    let (mut files, mut steps, mut vocabulary) = (Vec::new(), Vec::new(), Vocabulary::default());
    for (section, script) in numbered.into_iter().zip(scripts) {
        let (number, title) = section.lines().next().unwrap().split_once(". ").unwrap();
        vocabulary.introduce(&paragraph(section, "Messages"));
        let (output, scenes) = trace::run_file(&script, &vocabulary);
        assert!(scenes.iter().all(|scene| scene.violations.is_empty()), "{output}");
        if std::env::var("STEP").is_ok_and(|step| step == number) {
            println!("{output}");
        }
        steps.push(json::step(title, section, &scenes));
        let old = between(section, "```mermaid\n", "```").expect("each step has a mermaid block");
        *section = section.replacen(old, &mermaid::diagram(title, &scenes), 1);
        files.push((script, output));
    }
    files.push((path(PAGE), sections.join("\n## ")));
    files.push((console_file("course.json"), format!("[\n{}\n]\n", steps.join(",\n"))));
    files
}

/// Fails unless each file has the given content. With `UPDATE_GOLDENFILES=1`, writes it instead.
fn check_files(mut files: Vec<(PathBuf, String)>) {
    files.retain(|(file, content)| fs::read_to_string(file).ok().as_ref() != Some(content));
    if std::env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1") {
        files.drain(..).for_each(|(file, content)| fs::write(file, content).unwrap());
    }
    let stale = Vec::from_iter(files.iter().map(|(file, _)| file));
    assert!(stale.is_empty(), "run with UPDATE_GOLDENFILES=1, and review the diff of {stale:#?}");
}

#[test]
fn traces_and_diagrams_are_up_to_date() {
    check_files(generate());
}

#[test]
fn step_shows_only_introduced_messages_and_fields() {
    let script = "# n1 campaigns.\ncluster n1 n2\ncampaign n1\ndeliver\n---\nok\n";
    let mut vocabulary = Vocabulary::default();
    let mut run_after = |paragraph: &str| {
        vocabulary.introduce(paragraph);
        trace::run(script, &vocabulary).map(|(output, _)| output)
    };
    assert!(run_after("`Heartbeat`").unwrap_err().contains("PreVote has not been introduced"));
    assert!(run_after("`PreVote`").unwrap().contains("n2 PreVote\n"));
    assert!(run_after("`last`").unwrap().contains("n2 PreVote last=0@0\n"));
}
