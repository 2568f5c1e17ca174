//! `start` and `solve` lose none of a learner's work, and stay within the learner's directory.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use raftkv_lab::copy::{Copy, Files, real_files};
use raftkv_lab::{exercise, root};

use crate::{Lab, assert_has};

const ELECTION: &str = "src/election/mod.rs";

fn files(lab: &Lab) -> Files {
    Copy::open(&lab.dir).unwrap().files().unwrap()
}

#[test]
fn start_lists_the_places_to_fill_in() {
    let lab = Lab::new();
    let output = lab.expect(0, &["start", "votes"]);
    let lines = (1..).zip(lab.read(ELECTION).lines().map(str::to_owned).collect::<Vec<_>>());
    let holes = Vec::from_iter(lines.filter(|(_, line)| line.contains("todo!")));
    assert_eq!(holes.len(), 3);
    for (number, _) in holes {
        assert_has(&output, &format!("{}:{number}\n", lab.dir.join(ELECTION).display()));
    }
}

#[test]
fn unknown_exercise_lists_the_exercises_and_creates_nothing() {
    let lab = Lab::new();
    for arguments in [&["start"][..], &["start", "7"], &["start", "../2"]] {
        assert_has(&lab.expect(2, arguments), "9  snapshots");
    }
    for command in ["check", "solve", "run"] {
        assert_has(&lab.expect(2, &[command]), "has no lab");
    }
    assert!(!lab.dir.exists());
}

#[test]
fn second_start_keeps_the_learners_code_and_notes() {
    for work in ["true", "// Compare the terms first.\ntodo!()", "if { todo!()"] {
        let lab = Lab::started("3");
        lab.edit(ELECTION, "todo!()", work);
        let before = files(&lab);
        let output = lab.expect(2, &["start", "3"]);
        assert_has(&output, "nothing was replaced");
        // Without the flag, the advised `solve` would change another lab.
        assert_has(&output, &format!(" --dir '{}'`", lab.dir.display()));
        assert_eq!(files(&lab), before);
    }
}

#[test]
fn second_start_keeps_an_answer_that_equals_the_real_code() {
    let (lab, exercise) = (Lab::started("6"), exercise::find("6").unwrap());
    lab.edit("src/read/mod.rs", &exercise.functions[0].empty, &exercise.functions[0].real);
    let before = files(&lab);
    lab.expect(0, &["start", "6"]);
    assert_eq!(files(&lab), before);
}

#[test]
fn copy_of_another_version_is_named_and_solve_renews_it() {
    let lab = Lab::started("3");
    lab.edit("Cargo.toml", "had the hash ", "had the hash 0");
    lab.edit(ELECTION, "let last = self.log.last().index;", "let last = self.last_index();");
    lab.write("src/election.rs", "// A file that has moved.");
    assert_has(&lab.expect(2, &["start", "2"]), "has changed since it was copied");
    lab.expect(0, &["solve"]);
    assert_eq!(files(&lab), real_files().unwrap());
    assert_has(&lab.read("mine/1/election.rs"), "has moved");
    assert_eq!(Copy::open(&lab.dir).unwrap().advice_if_outdated(), "");
}

#[test]
fn second_start_accepts_changed_line_endings() {
    let lab = Lab::started("3");
    lab.write(ELECTION, format!("\u{feff}{}", lab.read(ELECTION).replace('\n', "\r\n")));
    lab.expect(0, &["start", "3"]);
    lab.expect(0, &["solve", "3"]);
    let real = fs::read_to_string(root().join("src/raft/election/mod.rs")).unwrap();
    assert_eq!(lab.read(ELECTION).replace(['\r', '\u{feff}'], ""), real);
}

#[test]
fn exercises_in_one_file_are_started_and_solved_separately() {
    let lab = Lab::started("3");
    lab.edit(ELECTION, "todo!()", "my_rule(last)");
    let before = files(&lab);
    lab.expect(0, &["start", "2"]);
    assert_has(&lab.read(ELECTION), "my_rule(last)");
    assert_ne!(files(&lab), before);
    lab.expect(0, &["solve", "2"]);
    assert_eq!(files(&lab), before);
}

#[test]
fn solve_shows_the_difference_and_keeps_every_attempt() {
    let lab = Lab::new();
    for attempt in ["first_attempt()", "second_attempt(("] {
        lab.expect(0, &["start", "3"]);
        lab.edit(ELECTION, "todo!()", attempt);
        let output = lab.expect(0, &["solve"]);
        assert_has(&output, &format!("\n-        {attempt}\n"));
        assert_has(&output, "\n+        !self.has_live_leader() && last >= self.log.last()");
        assert_eq!(files(&lab), real_files().unwrap());
    }
    assert_has(&lab.expect(0, &["solve"]), "already has the real code");
    assert_has(&lab.read("mine/1/election/mod.rs"), "first_attempt");
    assert_has(&lab.read("mine/2/election/mod.rs"), "second_attempt");
}

/// Runs `solve` on a terminal, types a line, and returns all that the terminal shows.
fn solve_on_terminal(lab: &Lab, flags: &str, typed: &str) -> String {
    let mut script = Command::new("script");
    script.env("PROGRAM", lab.command(&["solve"]).get_program()).env("LAB", &lab.dir);
    script.args(["-qc", &format!(r#""$PROGRAM" solve --dir "$LAB" {flags}"#), "/dev/null"]);
    let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // A command that asks nothing may have ended already.
    let _ = writeln!(script.stdin.as_mut().unwrap(), "{typed}");
    String::from_utf8(script.wait_with_output().unwrap().stdout).unwrap()
}

#[test]
fn solve_on_a_terminal_asks_before_it_shows_the_answer() {
    for (flags, typed, is_solved) in
        [("", "", false), ("3", "n", false), ("", "y", true), ("--yes", "n", true)]
    {
        let lab = Lab::started("3");
        let before = files(&lab);
        let output = solve_on_terminal(&lab, flags, typed);
        assert_eq!(output.contains("[y/N]"), flags != "--yes", "{output}");
        assert_eq!(output.contains("last >= self.log.last()"), is_solved, "{output}");
        assert_eq!(files(&lab), if is_solved { real_files().unwrap() } else { before });
    }
}

#[test]
fn solve_repairs_deleted_and_undecodable_files() {
    let lab = Lab::started("6");
    fs::remove_dir_all(lab.dir.join("src/read")).unwrap();
    lab.write(ELECTION, b"caf\xe9");
    lab.expect(0, &["solve"]);
    assert_eq!(files(&lab), real_files().unwrap());
    assert_eq!(fs::read(lab.dir.join("mine/1/election/mod.rs")).unwrap(), b"caf\xe9");
}

#[test]
fn directory_with_other_files_is_refused() {
    let lab = Lab::new();
    fs::create_dir(&lab.dir).unwrap();
    lab.write("Cargo.toml", "[package]");
    assert_has(&lab.expect(2, &["start", "2"]), "is not empty");
    assert_has(&lab.expect(2, &["solve"]), "has no lab");
    assert_eq!(fs::read_dir(&lab.dir).unwrap().count(), 1);
}

#[test]
fn directory_among_the_sources_is_refused_even_through_a_link() {
    for below in ["", "src/raft", "tests/new", "target/../docs/new"] {
        let mut lab = Lab::new();
        symlink(root(), &lab.dir).unwrap();
        lab.dir.push(below);
        assert_has(&lab.expect(2, &["start", "2"]), "among raftkv's own sources");
    }
}

#[test]
fn run_refuses_an_unfinished_exercise_before_it_builds() {
    assert_has(&Lab::started("9").expect(2, &["run"]), "replication/snapshot.rs:");
}
