//! Runs the scenarios of the course, and checks the files that are generated from their traces:
//! the console's `course.json`, and the sequence diagrams in `docs/internals/learning-raft.md`.
//!
//! ```text
//! STEP=5 cargo test --test raft course -- --nocapture    also print the scenario of one step
//! UPDATE_GOLDENFILES=1 cargo test --test raft course     regenerate the files
//! ```

mod json;
mod mermaid;
mod trace;
mod vocabulary;

use std::fs;
use std::path::{Path, PathBuf};

use vocabulary::Vocabulary;

const PAGE: &str = "docs/internals/learning-raft.md";
const TRACES: &str = "frontends/src/http/console/page/diagram/course.json";

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(name)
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
    let scripts = fs::read_dir(path("src/raft/tests/scenarios/course")).unwrap();
    let mut scripts: Vec<_> = scripts.map(|script| script.unwrap().path()).collect();
    scripts.sort();
    let page = fs::read_to_string(path(PAGE)).unwrap();
    let mut sections: Vec<String> = page.split("\n## ").map(str::to_owned).collect();
    let numbered =
        Vec::from_iter(sections.iter_mut().filter(|it| it.starts_with(char::is_numeric)));
    assert_eq!(numbered.len(), scripts.len(), "each step of {PAGE} needs one scenario");

    let (mut files, mut steps, mut vocabulary) = (Vec::new(), Vec::new(), Vocabulary::default());
    for (section, script) in numbered.into_iter().zip(scripts) {
        let (number, title) = section.lines().next().unwrap().split_once(". ").unwrap();
        vocabulary.introduce(&paragraph(section, "Messages"));
        let (output, scenes) = trace::run(&fs::read_to_string(&script).unwrap(), &vocabulary)
            .unwrap_or_else(|error| panic!("{}: {error}", script.display()));
        if std::env::var("STEP").is_ok_and(|step| step == number) {
            println!("{output}");
        }
        steps.push(json::step(title, section, &scenes));
        let old = between(section, "```mermaid\n", "```").expect("each step has a mermaid block");
        *section = section.replacen(old, &mermaid::diagram(title, &scenes), 1);
        files.push((script, output));
    }
    files.push((path(PAGE), sections.join("\n## ")));
    files.push((path(TRACES), format!("[\n{}\n]\n", steps.join(",\n"))));
    files
}

#[test]
fn traces_and_diagrams_are_up_to_date() {
    let mut stale = generate();
    stale.retain(|(file, content)| fs::read_to_string(file).ok().as_ref() != Some(content));
    if std::env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1") {
        stale.drain(..).for_each(|(file, content)| fs::write(file, content).unwrap());
    }
    let stale = Vec::from_iter(stale.iter().map(|(file, _)| file));
    assert!(stale.is_empty(), "run with UPDATE_GOLDENFILES=1, and review the diff of {stale:#?}");
}

/// In a Code paragraph, the names that precede a link in its sentence must be in the linked file.
#[test]
fn each_step_names_code_that_exists() {
    let page = fs::read_to_string(path(PAGE)).unwrap();
    for section in page.split("\n## ").filter(|it| it.starts_with(char::is_numeric)) {
        let (title, code) = (section.lines().next().unwrap(), paragraph(section, "Code"));
        assert!(code.contains(".rs)"), "{title}: the Code paragraph links no source file");
        for part in code.split_inclusive(".rs)").filter(|it| it.ends_with(".rs)")) {
            let sentence = part.rsplit(". ").next().unwrap();
            let file = between(sentence, "](../../", ")").unwrap();
            let source = fs::read_to_string(path(file)).expect(file);
            assert!(sentence.contains('`'), "{title}: no function of {file} is named");
            for name in sentence.split('`').skip(1).step_by(2) {
                let name = name.rsplit("::").next().unwrap();
                let items =
                    [format!("fn {name}("), format!("fn {name}<"), format!("struct {name} ")];
                let exists = items.iter().any(|item| source.contains(item.as_str()));
                assert!(exists, "{title}: {file} does not define {name}");
            }
        }
    }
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
