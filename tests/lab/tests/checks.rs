//! `check` accepts correct code and explains faulty code, and `run` serves from the learner's code.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use raftkv_lab::exercise::{self, CRATE};
use raftkv_lab::{read, root};
use raftkv_planted_bugs::bug::{self, Bug};
use raftkv_planted_bugs::mutate::{self, SWITCH};
use raftkv_planted_bugs::tokens::Tokens;
use raftkv_test_support::process::{free_port, wait_for};

use crate::{Lab, assert_has, expect};

const ELECTION: &str = "src/election/mod.rs";
/// A schedule that is longer than this does not fit on a screen.
const REPORT_LINES_MAX: usize = 70;
/// Wrong variants, with a text that the report must have.
const CAUSES: &[(&str, &str)] = &[
    ("2-no-no-op", "has appended no entry of its own term"),
    ("3-repeated-grant-before-sync", "The Durability Rule is violated"),
    ("3-term-or-index", "nextIndex=[n"),
    ("3-vote-not-recorded", "has not recorded that vote"),
    ("4-later-term-kept", "which conflicts with the leader's"),
    ("5-commit-only-whole-log", "of steady load, n"),
    ("6-follower-reads-get-no-round", "the read index for read #"),
    ("6-reads-wait-for-whole-log", "has not answered read #"),
    ("9-later-term-kept", "which conflicts with the leader's"),
];

fn load(directory: &str) -> Vec<Bug> {
    bug::load_all(&root().join(directory)).unwrap()
}

fn in_lab(file: &str) -> String {
    file.replace(CRATE, "src")
}

impl Lab {
    /// Builds the real code with all these variants, of which [`Lab::check_variant`] selects one.
    fn plant(&self, variants: &[Bug]) {
        for (file, text) in mutate::all_files(root(), variants).unwrap() {
            self.write(&in_lab(&file), text);
        }
    }

    /// Checks one variant, and returns the output.
    #[track_caller]
    fn check_variant(&self, status: i32, variant: &Bug) -> String {
        let output = expect(status, self.command(&["check"]).env(SWITCH, &variant.name));
        assert_eq!(self.dir.join("failure.html").exists(), status == 1, "{}", variant.name);
        output
    }

    /// Fills in an exercise with the solution in `tests/lab/solutions`.
    fn apply_solution(&self, name: &str) {
        let text = read(&root().join(format!("tests/lab/solutions/{name}.txt"))).unwrap();
        for edit in Bug::parse(name, &text).unwrap().edits {
            let mut source = self.read(&in_lab(&edit.file));
            let (code, _) = mutate::locate(&Tokens::parse(&source).unwrap(), name, &edit).unwrap();
            source.replace_range(code, &edit.new);
            self.write(&in_lab(&edit.file), source);
        }
    }
}

/// `planted` has the numbers of the simulator's planted bugs that break this step's rules.
fn check_exercise(step: &str, planted: &str) {
    let (exercise, lab) = (exercise::find(step).unwrap(), Lab::started(step));
    assert_has(&lab.expect(1, &["check"]), "An exercise is not finished");
    lab.apply_solution(&format!("{step}-{}", exercise.name));
    lab.expect(0, &["check"]);
    lab.expect(0, &["solve"]);

    let of_step = |it: &Bug| it.name.starts_with(&format!("{step}-"));
    let right = Vec::from_iter(load("tests/lab/variants/right").into_iter().filter(of_step));
    let mut wrong = Vec::from_iter(load("tests/lab/variants/wrong").into_iter().filter(of_step));
    let bugs = load("tests/simulation/bugs");
    let find = |number| bugs.iter().find(|it| it.matches(number)).expect(number).clone();
    wrong.extend(planted.split(' ').map(find));
    let empty = Vec::from_iter(exercise.functions.into_iter().map(|it| Bug {
        name: format!("empty-{}", it.name),
        edits: it.edits,
        ..bugs[0].clone()
    }));
    lab.plant(&[&right[..], &wrong, &empty].concat());

    // Without a variant, the copy runs the real code.
    assert_has(&lab.expect(0, &["check"]), "safety: passed");
    for variant in &right {
        lab.check_variant(0, variant);
    }
    for variant in &empty {
        assert_has(&lab.check_variant(1, variant), "An exercise is not finished");
    }
    for variant in &wrong {
        let output = lab.check_variant(1, variant);
        println!("{}\n{output}", variant.name);
        assert_has(&output, "\n  2. ");
        assert!(output.contains(" is violated: ") || output.contains("causes a panic"), "{output}");
        assert!(output.lines().count() <= REPORT_LINES_MAX, "{output}");
        assert!(!output.contains("Liveness is") || !output.contains("  lost: "), "{output}");
        for (_, cause) in CAUSES.iter().filter(|(name, _)| *name == variant.name) {
            assert_has(&output, cause);
        }
    }
}

#[test]
fn each_expected_cause_belongs_to_a_variant() {
    let wrong = load("tests/lab/variants/wrong");
    for (name, _) in CAUSES {
        assert!(wrong.iter().any(|it| it.name == *name), "{name}");
    }
}

#[test]
#[ignore = "builds a learner's code; the full tier runs it"]
fn elections() {
    check_exercise("2", "05 07 08 09 10 11");
}

#[test]
#[ignore = "builds a learner's code; the full tier runs it"]
fn short_votes() {
    check_exercise("3", "01 02 03 04");
}

#[test]
#[ignore = "builds a learner's code; the full tier runs it"]
fn replication() {
    check_exercise("4", "14 17 18 19 20 21 24 26");
}

#[test]
#[ignore = "builds a learner's code; the full tier runs it"]
fn commit() {
    check_exercise("5", "12 13 15 16 22");
}

#[test]
#[ignore = "builds a learner's code; the full tier runs it"]
fn reads() {
    check_exercise("6", "25 27 28 29");
}

#[test]
#[ignore = "builds a learner's code; the full tier runs it"]
fn snapshots() {
    check_exercise("9", "41 43 45");
}

#[test]
#[ignore = "builds a learner's code; the full tier runs it"]
fn short_code_that_panics_hangs_or_prints_gets_a_clear_message() {
    let lab = Lab::started("3");
    lab.edit(ELECTION, "todo!()", "no_such_function()");
    let output = lab.expect(2, &["check"]);
    assert_has(&output, &format!("{}:", lab.dir.join(ELECTION).display()));
    assert_has(&output, "the build has failed; see the messages above\n");

    let (hangs, lab) = ("Your code does not return: n", Lab::started("3"));
    let flips = "static SEEN: std::sync::Once = std::sync::Once::new(); \
                 if std::env::args().any(|it| it.contains(\"cases\")) { SEEN.call_once(|| panic!()) }";
    let cases = [
        ("None::<u8>.expect(\"no vote\");", 1, "src/election/mod.rs:"),
        ("loop { println!(\"again\") }", 1, hangs),
        ("let mut all = vec![]; loop { all.push(std::hint::black_box([1_u8; 4096])) }", 1, hangs),
        ("self.handle_vote_granted(std::hint::black_box(from));", 1, hangs),
        ("eprintln!(\"{from} has voted\"); panic!();", 1, "in this run:\n  n"),
        ("std::process::exit(0);", 2, "has ended early"),
        (flips, 2, "behaved differently"),
    ];
    let variants = Vec::from_iter(cases.iter().zip(1..).map(|((code, ..), number)| {
        let old = "let is_voter = self.configuration().is_voter(from);";
        let text =
            format!("\n@ {CRATE}/election/mod.rs handle_vote_granted\n- {old}\n+ {code} {old}");
        Bug::parse(&format!("fault-{number}"), &text).unwrap()
    }));
    lab.plant(&variants);
    for (variant, (_, status, message)) in variants.iter().zip(cases) {
        let output = lab.check_variant(status, variant);
        assert_has(&output, message);
        assert!(output.lines().count() <= REPORT_LINES_MAX, "{output}");
    }
}

#[test]
#[ignore = "builds the tool with other settings; the full tier runs it"]
fn alias_works_within_a_copy() {
    let lab = Lab::started("3");
    let mut cargo = Command::new(env!("CARGO"));
    // With the usual target directory, this would replace the program that the other tests run.
    cargo.env("CARGO_TARGET_DIR", lab.dir.join("target")).current_dir(lab.dir.join("src/election"));
    assert_has(&expect(0, cargo.args(["lab", "solve"])), &lab.dir.join("mine/1").to_string_lossy());
}

/// Returns the first of three consecutive free ports. `raftkv dev` also takes the one below it.
fn port_range() -> u16 {
    let begins_range = |below: &u16| (1..4).all(|offset| free_port() == below + offset);
    wait_for("four consecutive ports", || Some(free_port()).filter(begins_range)) + 1
}

#[test]
#[ignore = "builds the server; the full tier runs it"]
fn run_serves_redis_clients_from_the_learners_code() {
    let lab = Lab::new();
    for exercise in exercise::load_all().unwrap() {
        lab.expect(0, &["start", &exercise.step]);
        lab.apply_solution(&format!("{}-{}", exercise.step, exercise.name));
    }
    let marker = format!("std::fs::write({:?}, \"yes\").unwrap();", lab.dir.join("elected"));
    lab.edit(
        ELECTION,
        "fn become_leader(&mut self) {",
        &format!("fn become_leader(&mut self) {{ {marker}"),
    );
    lab.expect(0, &["check"]);
    lab.write("elected", "no");

    let [resp, http, grpc] = [(); 3].map(|()| port_range());
    let flags =
        format!("run --console-port=0 --resp-port={resp} --http-port={http} --grpc-port={grpc}");
    let mut run = lab.command(&Vec::from_iter(flags.split(' ')));
    let mut cluster = run.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(cluster.stdout.take().unwrap()).lines();
    let is_ready = lines.any(|line| line.unwrap().starts_with("ready:"));
    let replies = ["set greeting hello", "get greeting"].map(|words| {
        let mut client = Command::new("redis-cli");
        client.args(["-p", &(resp - 1).to_string()]).args(words.split(' ')).output()
    });
    expect(0, Command::new("kill").arg(cluster.id().to_string()));
    assert!(cluster.wait().unwrap().success() && is_ready);
    assert_eq!(
        replies.map(|it| String::from_utf8(it.unwrap().stdout).unwrap()),
        ["OK\n", "hello\n"]
    );
    assert_eq!(lab.read("elected"), "yes");
    assert!(lab.dir.join("data/A").is_dir());
}
