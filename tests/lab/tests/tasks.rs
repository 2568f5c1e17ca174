//! The exercises match the real source and the manual.

use std::collections::BTreeSet;

use raftkv_lab::copy::real_files;
use raftkv_lab::exercise::{self, Function};
use raftkv_lab::{read, root};

use crate::assert_has;

fn code_lines(body: &str) -> impl Iterator<Item = &str> {
    body.lines().map(str::trim).filter(|line| !line.starts_with("//"))
}

/// Returns the comments that the empty body has, and the real body has not.
fn task(function: &Function) -> String {
    let lines = function.empty.lines().map(str::trim);
    let new = lines.filter(|line| line.starts_with("//") && !function.real.contains(line));
    Vec::from_iter(new).join("\n")
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|it: char| !it.is_ascii_alphanumeric() && it != '_').filter(|it| !it.is_empty())
}

#[test]
fn each_exercise_has_10_to_60_lines() {
    for exercise in exercise::load_all().unwrap() {
        let removed = exercise.functions.iter().flat_map(|function| {
            let mut given = Vec::from_iter(code_lines(&function.empty));
            code_lines(&function.real).filter(move |line| {
                given.iter().position(|it| it == line).map(|at| given.remove(at)).is_none()
            })
        });
        let count = removed.count();
        assert!((10..=60).contains(&count), "{} has {count} lines", exercise.name);
    }
}

#[test]
fn each_task_cites_its_source_and_names_only_code_that_exists() {
    let source = String::from_iter(real_files().unwrap().into_values());
    let known = BTreeSet::from_iter(code_lines(&source).flat_map(words).chain(["rs"]));
    for function in exercise::load_all().unwrap().iter().flat_map(|it| &it.functions) {
        let (task, name) = (task(function), &function.name);
        let cites =
            ["Task (§", "Task (Figure", "Task (thesis §"].iter().any(|it| task.contains(it));
        assert!(cites && function.empty.contains("todo!()"), "{name}:\n{task}");
        for word in task.split('`').skip(1).step_by(2).flat_map(words) {
            assert!(known.contains(word), "the task of {name} names {word}");
        }
        for line in function.empty.lines() {
            assert!(line.chars().count() <= 100, "{name} has a long line:\n{line}");
        }
    }
}

#[test]
fn manual_lists_each_exercise_and_each_step_links_to_it() {
    let [page, course] = ["lab", "learning-raft"]
        .map(|name| read(&root().join(format!("docs/internals/{name}.md"))).unwrap());
    let steps = course.split("\n## ").filter(|it| it.starts_with(char::is_numeric));
    steps.clone().for_each(|step| assert_has(step, "](lab.md)"));
    for exercise in exercise::load_all().unwrap() {
        let names = Vec::from_iter(exercise.functions.iter().map(|it| format!("`{}`", it.name)));
        let (number, title) = (exercise.step, exercise.title);
        assert_has(&page, &format!("| {number} | {title} | {} |", names.join(", ")));
        let step = steps.clone().find(|it| it.starts_with(&format!("{number}. "))).unwrap();
        assert_has(step, &format!("`cargo lab start {number}`"));
    }
}
