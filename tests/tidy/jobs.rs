//! The table in `.ci/jobs` is complete, and `.ci/run` selects, remembers and reports its jobs.

use std::fs;
use std::process::Command;

use raftkv_test_support::needs;
use raftkv_test_support::process::{assert_says, run_to_end};
use tempfile::TempDir;

use crate::sources::{assert_none, root};

/// A part of the full tier lasts 120 minutes, and must first check that the builds are up to date.
const LIMIT_MINUTES_MAX: u32 = 90;

struct Job {
    name: String,
    tiers: String,
    has_budget: bool,
    limit_minutes: u32,
    guards: Vec<String>,
}

fn jobs() -> Vec<Job> {
    let mut jobs = Vec::<Job>::new();
    for line in fs::read_to_string(root().join(".ci/jobs")).unwrap().lines() {
        match &Vec::from_iter(line.split_whitespace().map(String::from))[..] {
            [] => {}
            [first, ..] if first.starts_with('#') => {}
            [first, paths @ ..] if first == "guards:" => {
                jobs.last_mut().unwrap().guards.extend_from_slice(paths);
            }
            [name, tiers, _lane, budget, limit, _needs, _command, ..] => jobs.push(Job {
                name: name.clone(),
                tiers: tiers.clone(),
                has_budget: budget.parse::<u32>().is_ok(),
                limit_minutes: limit.parse().expect(line),
                guards: Vec::new(),
            }),
            _ => panic!("a column is missing in: {line}"),
        }
    }
    jobs
}

#[test]
fn gate_jobs_have_budgets_and_full_jobs_guard_paths_that_exist() {
    let mut findings = Vec::new();
    for Job { name, tiers, has_budget, limit_minutes, guards } in jobs() {
        if tiers.contains('g') && !has_budget {
            findings.push(format!("{name} is in the gate, but has no budget"));
        }
        if tiers.contains('f') && guards.is_empty() {
            findings.push(format!("{name} is in the full tier, but guards no path"));
        }
        if limit_minutes > LIMIT_MINUTES_MAX {
            findings.push(format!("{name} may not fit in a part of the full tier; divide it"));
        }
        let missing =
            guards.iter().filter(|path| !root().join(path.trim_start_matches(":!")).exists());
        findings.extend(missing.map(|path| format!("{name} guards {path}, which does not exist")));
    }
    assert_none(findings);
}

/// A repository with the real `.ci/run`, and a table whose jobs append their names to `target/ran`.
struct Checkout(TempDir);

impl Checkout {
    fn new(table: &str) -> Self {
        let this = Self(TempDir::new().unwrap());
        this.write(".ci/jobs", table);
        this.write(".gitignore", "target\n");
        this.write("a/file", "1");
        this.write("b/file", "1");
        // A link would make the script run in the real checkout.
        fs::copy(root().join(".ci/run"), this.0.path().join(".ci/run")).unwrap();
        this.git("init --quiet");
        this.commit();
        this
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn git(&self, words: &str) {
        let settings = "-c user.name=test -c user.email=test@localhost -c commit.gpgsign=false";
        let mut git = Command::new("git");
        let output = run_to_end(
            git.args(settings.split(' ')).args(words.split(' ')).current_dir(self.0.path()),
        );
        assert!(output.status.success(), "{output:?}");
    }

    fn commit(&self) {
        self.git("add --all");
        self.git("commit --quiet --message=change");
    }

    /// Runs `.ci/run`, checks its exit status and the jobs that have run, and returns its output.
    #[track_caller]
    fn expect(&self, words: &str, status: i32, ran: &str) -> String {
        self.write("target/ran", "");
        let mut bash = Command::new("bash");
        bash.arg(".ci/run").args(words.split(' ')).current_dir(self.0.path());
        let output = run_to_end(bash);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let actual = fs::read_to_string(self.0.path().join("target/ran")).unwrap();
        let actual = Vec::from_iter(actual.lines()).join(" ");
        assert_eq!((output.status.code(), actual.as_str()), (Some(status), ran), "{text}");
        text
    }
}

const TABLE: &str = "\
build - main - 1 -     echo build >>target/ran
first f main - 1 build echo first >>target/ran
  guards: a
second f main - 1 -    echo second >>target/ran && test ! -e target/broken
  guards: b
  guards: c :!c/skipped
";

#[needs("git", "flock", "pkill")]
#[test]
fn full_tier_repeats_only_the_jobs_that_have_not_passed_with_these_files() {
    let checkout = Checkout::new(TABLE);
    checkout.write("target/broken", "");
    checkout.expect("full", 1, "build first second");
    fs::remove_file(checkout.0.path().join("target/broken")).unwrap();
    checkout.expect("full", 0, "second");
    checkout.expect("full", 0, "");
    checkout.write("target/broken", "");
    checkout.expect("full second", 1, "second");
    checkout.expect("full", 1, "second");
    checkout.write("a/file", "2");
    checkout.expect("full", 1, "build first second");
    checkout.commit();
    checkout.expect("full", 1, "second");
}

#[needs("git", "flock", "pkill")]
#[test]
fn changed_runs_the_jobs_that_guard_an_edited_new_or_deleted_file() {
    let checkout = Checkout::new(TABLE);
    checkout.write("c/skipped", "");
    assert_says(&checkout.expect("changed HEAD", 0, ""), "guards no changed file");
    checkout.write("c/new", "");
    checkout.expect("changed HEAD", 0, "second");
    checkout.commit();
    fs::remove_file(checkout.0.path().join("a/file")).unwrap();
    assert_eq!(checkout.expect("changed HEAD~ --list", 0, ""), "build\nfirst\nsecond\n");
    checkout.expect("changed HEAD", 0, "build first");
    assert_says(&checkout.expect("changed nothing", 2, ""), "'nothing' is not a commit");
}

#[needs("git", "flock", "pkill")]
#[test]
fn part_leaves_out_a_job_that_could_outlast_it() {
    let checkout = Checkout::new(&TABLE.replace("build - main - 1", "build - main - 121"));
    assert_says(&checkout.expect("full", 3, "second"), "repeat the command to run: build first");
}

#[needs("git", "flock", "pkill")]
#[test]
fn gate_names_a_job_that_exceeds_its_budget_and_the_slowest_tests() {
    let checkout = Checkout::new(
        "slow g main 0 1 - sleep 1.1\n\
         fast g main 600 1 - echo 'test a ... ok <0.5s>' && echo '✔ b c (12000.5ms)'\n",
    );
    let output = checkout.expect("gate", 0, "");
    assert_says(&output, "\nover budget: slow\n");
    assert_says(&output, "   12.0 s  fast b c\n    0.5 s  fast a\n");
}
