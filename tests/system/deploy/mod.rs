//! Deployment tests: the crates, and the Kubernetes manifests in `docs/deploy`.
//!
//! ```text
//! cargo test --test system -- deploy --all
//! cargo test --test system -- deploy --only helm
//! ```
//!
//! The short form checks only the crates and what the chart renders. The other cases need
//! root, a Debian system, the tools in [`sandbox`] and `.ci/install-kubernetes`. They use no
//! container engine: each runs a pod's commands as its user, with its environment and mounts. That
//! is fast enough for clusters of many pods. `tests/system/guest` has the real engines.

mod chart;
mod client;
mod crates;
mod dns;
mod documents;
mod host;
mod image;
mod kubernetes;
mod sandbox;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Instant;

use raftkv_test_support::command_line::{self, Parser};

use sandbox::Sandbox;

type Case = (&'static str, fn(&Sandbox));

const CASES: [Case; 11] = [
    ("crates", |_| crates::check()),
    ("chart", |_| chart::check()),
    ("manifest", kubernetes::manifest::run),
    ("helm", kubernetes::release::run),
    ("runbooks", kubernetes::runbooks::run),
    ("sidecar", kubernetes::sidecar::run),
    ("archive", kubernetes::archive::run),
    ("options", kubernetes::options::run),
    ("shards", kubernetes::shards::run),
    ("reshard", kubernetes::shards::reshard),
    ("sites", kubernetes::sites::run),
];

const USAGE: &str = "\
usage: cargo test --test system -- deploy [OPTIONS]

  --all                 run every case (needs root)
  --only NAME           run this case (repeatable; needs root)
";

/// Returns the selected cases; none for the short form.
fn arguments() -> Result<Option<Vec<Case>>, String> {
    let names = CASES.map(|(name, _)| name).join(", ");
    let mut words = Parser::new("deploy", format!("{USAGE}\ncases: {names}"));
    let mut cases = Vec::new();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--all" => cases = CASES.to_vec(),
            "--only" => {
                let name = words.value(&word)?;
                let case = CASES.iter().find(|case| case.0 == name);
                cases.push(*case.ok_or_else(|| words.error(&format!("unknown case {name}")))?);
            }
            word if !words.libtest_argument(word)? => return Ok(None),
            _ => {}
        }
    }
    Ok(Some(cases))
}

pub(crate) fn main() -> ExitCode {
    command_line::run(arguments(), |cases| {
        if cases.is_empty() {
            let outcomes = [play("crates", crates::check), check_chart_if_possible()];
            return outcomes.into_iter().find(|it| *it != ExitCode::SUCCESS).unwrap_or_default();
        }
        if let Some(sandbox) = Sandbox::current() {
            let (name, case) = cases[0];
            return play(name, || case(&sandbox));
        }
        Sandbox::run_each(cases.iter().map(|(name, _)| ["deploy", "--only", name]))
    })
}

fn check_chart_if_possible() -> ExitCode {
    if documents::installed("helm").exists() || std::env::var_os("CI").is_some() {
        return play("chart", chart::check);
    }
    println!("ignored: chart (needs .ci/install-kubernetes --helm-only)");
    ExitCode::SUCCESS
}

fn play(name: &str, case: impl FnOnce()) -> ExitCode {
    let started = Instant::now();
    let passed = catch_unwind(AssertUnwindSafe(case)).is_ok();
    let verdict = if passed { "ok" } else { "FAILED" };
    println!("{verdict}: {name} ({:.1} s)", started.elapsed().as_secs_f64());
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
