//! redis-py's own JSON and search tests, in RESP2 and RESP3.
//!
//! ```text
//! cargo test --test system -- redis_py --all
//! ```
//!
//! The tests come from the source package of the pinned version. Those in `skip.txt` must fail, and
//! no others. A plain `cargo test` only checks the syntax of that list.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use raftkv_test_support::command_line::{self, Parser};
use raftkv_test_support::process::{Cluster, FORWARD};

use crate::clients::language::Language::PythonSearch;
use crate::redis_suite::known::Known;

const USAGE: &str = "\
usage: cargo test --test system -- redis_py [OPTIONS]

  --all                 download and run the tests
";

/// Values of the tests' `--protocol`. By default, redis-py converts RESP3 replies to RESP2 shapes.
const PROTOCOLS: [(&str, &str); 3] = [("RESP2", "2"), ("RESP3", "3"), ("default", "")];

pub(crate) fn main() -> ExitCode {
    command_line::run(Parser::new("redis_py", USAGE.into()).wants_all(), |all| {
        let known = Known::read(&[include_str!("skip.txt")]).unwrap();
        println!("ok: each expected failure of redis-py's tests has a reason");
        let problems = if all { run(&known) } else { Vec::new() };
        problems.iter().for_each(|problem| println!("FAILED {problem}"));
        if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    })
}

/// Prints a table of the outcomes, and returns the differences from the list.
fn run(known: &Known) -> Vec<String> {
    PythonSearch.install().unwrap();
    let mut problems = Vec::new();
    let mut yet_to_fail: BTreeSet<&str> = known.names().collect();
    println!("\n| protocol | tests | passed | failed | skipped |\n|---|---|--:|--:|--:|");
    for (protocol, option) in PROTOCOLS {
        let report = run_tests(option, known);
        let mut counts = BTreeMap::<_, usize>::new();
        for line in report.lines() {
            let [outcome, name, detail] = line.splitn(3, '\t').collect::<Vec<_>>()[..] else {
                panic!("unexpected output: {line}");
            };
            *counts.entry((name.split(' ').next().unwrap(), outcome)).or_default() += 1;
            if outcome != "passed" {
                yet_to_fail.remove(name);
                if known.reason(name).is_none() {
                    problems.push(format!("{name} ({protocol}) {outcome}: {detail}"));
                }
            }
        }
        for family in ["json", "search"] {
            let [passed, failed, skipped] = ["passed", "failed", "skipped"]
                .map(|outcome| counts.get(&(family, outcome)).copied().unwrap_or_default());
            println!("| {protocol} | {family} | {passed} | {failed} | {skipped} |");
            if passed == 0 {
                problems.push(format!("no {family} test passed ({protocol})"));
            }
        }
    }
    let stale = |name| format!("{name} is in skip.txt, but passes or does not exist");
    problems.extend(yet_to_fail.into_iter().map(stale));
    problems
}

/// Runs the tests on a new node, and returns the report of `redis_py_suite.py`.
fn run_tests(protocol: &str, known: &Known) -> String {
    let cluster = Cluster::ready(1, &[FORWARD]);
    let mut command = PythonSearch.command("redis_py_suite.py");
    command.env("REDIS_URL", format!("redis://127.0.0.1:{}", cluster.nodes[0].resp));
    command.env("NOT_RUN", known.not_run().collect::<Vec<_>>().join("\n"));
    // Each test has a timeout of its own.
    let output = command.arg(format!("--protocol={protocol}")).output().unwrap();
    assert!(output.status.success(), "pytest failed:\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
