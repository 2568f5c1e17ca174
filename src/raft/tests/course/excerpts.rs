//! Copies the functions and types that each step names from the sources to the console's
//! `code.json`.

use std::fs;

use serde_json::{Value, json};

use super::{between, check_files, console_file, paragraph, path, steps};

/// Returns each definition of a function or a struct, with its comment. Relies on rustfmt's layout.
fn definitions(source: &str, name: &str) -> Vec<String> {
    let lines = Vec::from_iter(source.lines());
    let heads = [format!("fn {name}("), format!("fn {name}<"), format!("struct {name} ")];
    let is_preamble = |line: &str| ["///", "#["].iter().any(|it| line.trim().starts_with(it));
    let excerpt = |at: usize| {
        let indent = lines[at].strip_suffix(lines[at].trim_start()).unwrap();
        let first = at - lines[..at].iter().rev().take_while(|line| is_preamble(line)).count();
        let last = (at..).find(|end| lines[*end].strip_prefix(indent) == Some("}")).unwrap();
        let excerpt = lines[first..=last].iter().map(|it| it.strip_prefix(indent).unwrap_or(it));
        Vec::from_iter(excerpt).join("\n")
    };
    let is_head = |at: &usize| heads.iter().any(|head| lines[*at].contains(head));
    (0..lines.len()).filter(is_head).map(excerpt).collect()
}

/// In a Code paragraph, the names that precede a link in its sentence are in the linked file.
fn named_in(section: &str) -> Vec<Value> {
    let (title, code) = (section.lines().next().unwrap(), paragraph(section, "Code"));
    assert!(code.contains(".rs)"), "{title}: the Code paragraph links no source file");
    let mut excerpts = Vec::new();
    for part in code.split_inclusive(".rs)").filter(|it| it.ends_with(".rs)")) {
        let sentence = part.rsplit(". ").next().unwrap();
        let file = between(sentence, "](../../", ")").unwrap();
        let source = fs::read_to_string(path(file)).expect(file);
        assert!(sentence.contains('`'), "{title}: no function of {file} is named");
        for name in sentence.split('`').skip(1).step_by(2) {
            let found = definitions(&source, name.rsplit("::").next().unwrap());
            assert_eq!(found.len(), 1, "{title}: {file} must define {name} once");
            excerpts.push(json!({ "name": name, "file": file, "source": found[0] }));
        }
    }
    excerpts
}

#[test]
fn console_shows_the_current_code() {
    let lines = Vec::from_iter(steps().iter().map(|step| json!(named_in(step)).to_string()));
    check_files(vec![(console_file("code.json"), format!("[\n{}\n]\n", lines.join(",\n")))]);
}

#[test]
fn excerpt_has_the_comment_and_the_whole_body() {
    let source = "impl A {\n  /// F.\n  fn f() {\n    if x {\n    }\n  }\n\n  fn fg() {\n  }\n}\n";
    assert_eq!(definitions(source, "f"), ["/// F.\nfn f() {\n  if x {\n  }\n}"]);
}
