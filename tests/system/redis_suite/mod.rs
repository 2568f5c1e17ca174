//! Redis compatibility tests: the Tcl test suite of Redis 7.0.15 or 8.0.2, run against a single
//! node, through a forwarding follower, or through the proxy.
//!
//! ```text
//! cargo test --test system -- redis_suite --all [--redis8] [--resp3] [--forward | --proxy]
//! cargo test --test system -- redis_suite --file unit/type/hash
//! ```
//!
//! The suite is downloaded once, and neither it nor its output is kept in the repository. It uses
//! RESP2 unless a test sends HELLO 3. Redis 7.0 has no `--force-resp3`, so `resp3.tcl` patches its
//! client.
//!
//! The `skip*.txt` files list the tests that fail by design, with reasons. Listed tests still run,
//! and an unexpected pass is a failure, which keeps the lists accurate.
//!
//! The short form runs a few short files, if tclsh and the source are already present.

pub(crate) mod known;
mod report;
mod run;
mod servers;
mod source;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use raftkv_test_support::command_line::{self, Parser};

use known::Known;
use report::{Report, Test, Verdict};
use run::Runner;
use servers::Route;
use source::{Protocol, REDIS_7, REDIS_8, Source};

/// The suite's files that cover features of raftkv, and whether the short form runs each. The
/// slowest come first, because several may run at once.
const FILES: [(&str, bool); 36] = [
    ("unit/hyperloglog", false),
    ("unit/type/zset", false),
    ("unit/type/list-3", false),
    ("unit/type/list-2", false),
    ("unit/type/set", false),
    ("unit/scripting", false),
    ("unit/functions", false),
    ("unit/scan", false),
    ("unit/geo", false),
    ("unit/sort", false),
    ("unit/type/string", false),
    ("unit/type/stream", false),
    ("unit/type/hash", false),
    ("unit/type/list", false),
    ("unit/dump", false),
    ("unit/other", false),
    ("unit/acl", false),
    ("unit/acl-v2", false),
    ("unit/auth", false),
    ("unit/printver", true),
    ("unit/quit", true),
    ("unit/type/incr", true),
    ("unit/type/stream-cgroups", false),
    ("unit/expire", false),
    ("unit/keyspace", true),
    ("unit/multi", false),
    ("unit/pubsub", false),
    ("unit/pubsubshard", true),
    ("unit/protocol", true),
    ("unit/bitops", false),
    ("unit/bitfield", false),
    ("unit/slowlog", false),
    ("unit/latency-monitor", false),
    ("unit/introspection", false),
    ("unit/info", false),
    (TRACKING, false),
];
/// Its expected failures are listed only for Redis 8.
const TRACKING: &str = "unit/tracking";

#[derive(Default)]
struct Arguments {
    all: bool,
    files: Vec<&'static str>,
    source: Option<PathBuf>,
    is_redis8: bool,
    /// Whether all connections are to speak RESP3.
    in_resp3: bool,
    route: Route,
    /// The number of files that run in parallel, each against its own cluster.
    jobs: usize,
    /// Whether the output of the suite is shown.
    is_verbose: bool,
}

impl Arguments {
    /// Returns whether cases were selected explicitly.
    fn is_explicit(&self) -> bool {
        self.all || !self.files.is_empty()
    }

    fn wants(&self, file: &str, is_short: bool) -> bool {
        self.all && (self.is_redis8 || file != TRACKING)
            || self.files.contains(&file)
            || !self.is_explicit() && is_short
    }
}

const USAGE: &str = "\
usage: cargo test --test system -- redis_suite [OPTIONS]

  --all                 run every test file
  --file NAME           run this file (repeatable)
  --redis8              run the tests of Redis 8.0, not those of 7.0
  --resp3               use RESP3 on all connections
  --forward             connect to a follower of three nodes with --routing forward
  --proxy               connect to raftkv proxy in front of a single node
  --jobs N              run N files in parallel (default 1; at most 8 are active)
  --source DIR          use this Redis source tree instead of downloading one
  --verbose             print the suite's output
";

fn arguments() -> Result<Option<Arguments>, String> {
    let mut arguments = Arguments { jobs: 1, ..Arguments::default() };
    let names = FILES.map(|(file, _)| file);
    let mut words = Parser::new("redis_suite", format!("{USAGE}\nfiles: {}", names.join(", ")));
    while let Some(word) = words.next() {
        match word.as_str() {
            "--all" => arguments.all = true,
            "--file" => arguments.files.push(words.choice(&word, &names)?),
            "--source" => arguments.source = Some(words.value(&word)?.into()),
            "--redis8" => arguments.is_redis8 = true,
            "--resp3" => arguments.in_resp3 = true,
            "--forward" => arguments.route = Route::Follower,
            "--proxy" => arguments.route = Route::Proxy,
            "--jobs" => arguments.jobs = words.number(&word)?.clamp(1, 100) as usize,
            "--verbose" => arguments.is_verbose = true,
            word if !words.libtest_argument(word)? => return Ok(None),
            _ => {}
        }
    }
    Ok(Some(arguments))
}

pub(crate) fn main() -> ExitCode {
    command_line::run(arguments(), |arguments| {
        let release = if arguments.is_redis8 { &REDIS_8 } else { &REDIS_7 };
        let may_fetch = arguments.is_explicit() || command_line::is_ci();
        match Source::find(release, arguments.source.as_deref(), may_fetch) {
            Ok(source) => run(source, &arguments),
            Err(reason) => {
                command_line::cannot_run("redis_suite", arguments.is_explicit(), &reason)
            }
        }
    })
}

fn run(source: Source, arguments: &Arguments) -> ExitCode {
    let Arguments { in_resp3, route, is_verbose, .. } = *arguments;
    let mut lists = vec![include_str!("skip.txt"), include_str!("skip_scripting.txt")];
    lists.extend([include_str!("skip_acl.txt"), include_str!("skip_diagnosis.txt")]);
    lists.extend(in_resp3.then_some(include_str!("skip_resp3.txt")));
    lists.extend((route == Route::Follower).then_some(include_str!("skip_forward.txt")));
    lists.extend((route == Route::Proxy).then_some(include_str!("skip_proxy.txt")));
    let mut known = Known::read(&lists).unwrap();
    if arguments.is_redis8 {
        known.amend(Known::read(&[include_str!("skip_redis8.txt")]).unwrap());
    }
    let protocol = if in_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
    let runner = Runner { source, protocol, route, is_verbose };
    let mut failures = Vec::new();
    let mut listed = Vec::new();
    let mut seen = BTreeSet::new();
    println!("{HEAD}");
    let files = FILES.iter().filter(|(file, is_short)| arguments.wants(file, *is_short));
    let files = Mutex::new(files.map(|(file, _)| *file));
    let (tell, reports) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs {
            let (tell, files, runner, known) = (tell.clone(), &files, &runner, &known);
            scope.spawn(move || {
                let next = || files.lock().unwrap().next();
                while let Some(file) = next() {
                    let started = Instant::now();
                    let report = run::file(runner, file, known);
                    tell.send((file, started.elapsed(), report)).unwrap();
                }
            });
        }
        drop(tell);
        for (file, took, report) in reports {
            let judged = Judged::of(&report, &known);
            println!("{}", line(file, &report, &judged, took));
            seen.extend(report.tests.into_iter().map(|test| test.name));
            failures.extend(judged.failures.iter().map(|what| format!("{file}: {what}")));
            listed.extend(judged.listed.iter().map(|what| format!("{file}: {what}")));
        }
    });
    if arguments.all {
        let unseen = known.names().filter(|name| !seen.contains(*name));
        failures.extend(unseen.map(|name| format!("{name}\n    is listed, but does not exist")));
    }
    listed.iter().for_each(|what| println!("listed {what}"));
    failures.iter().for_each(|what| println!("FAILED {what}"));
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

const HEAD: &str = "\
| file | passed | failed | failed and listed | left out by the suite | time |
|---|---|---|---|---|---|";

fn line(file: &str, report: &Report, judged: &Judged, took: Duration) -> String {
    let Judged { passed, failures, listed } = judged;
    let (failed, listed) = (failures.len(), listed.len());
    let (left_out, seconds) = (report.left_out(), took.as_secs_f64());
    format!("| {file} | {passed} | {failed} | {listed} | {left_out} | {seconds:.0} s |")
}

/// The results of one file, compared with the list of expected failures.
#[derive(Default)]
struct Judged {
    passed: usize,
    /// The unexpected results.
    failures: Vec<String>,
    /// The expected failures, with their reasons.
    listed: Vec<String>,
}

impl Judged {
    fn of(report: &Report, known: &Known) -> Self {
        let mut judged = Self::default();
        for Test { name, verdict } in &report.tests {
            match (verdict, known.reason(name)) {
                (Verdict::Passed, None) => judged.passed += 1,
                // Test names are not unique, and another test of this name has failed as listed.
                (Verdict::Passed, Some(_)) if report.has_failed(name) => judged.passed += 1,
                (Verdict::Passed, Some(_)) => {
                    judged.failures.push(format!("{name}\n    is on the list, and passes"));
                }
                (Verdict::Failed(why), None) => {
                    judged.failures.push(format!("{name}\n    {}", why.replace('\n', "\n    ")));
                }
                (Verdict::Failed(_) | Verdict::Skipped, Some(reason)) => {
                    judged.listed.push(format!("{name} # {reason}"));
                }
                (Verdict::Skipped, None) => {
                    judged.failures.push(format!("{name}\n    was skipped, and is not listed"));
                }
            }
        }
        judged
    }
}
