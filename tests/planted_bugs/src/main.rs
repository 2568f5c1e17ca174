//! Mutation testing that checks that the simulator, the nemesis and the search catch planted bugs.

mod runner;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use raftkv_planted_bugs::bug::{self, Bug};
use raftkv_planted_bugs::mutate;

use crate::runner::{Runner, Suite, Violation};

/// `--quick` selects the bugs whose recorded seed is one of these. The last changes members.
const QUICK_SEEDS: [u64; 3] = [1, 2, 61];

/// Plant bugs in a copy of the sources and check that the simulator catches each one.
#[derive(Parser)]
#[command(bin_name = ".ci/planted-bugs")]
struct Args {
    /// Bug numbers or parts of bug names [default: all bugs]
    names: Vec<String>,
    /// List the bugs and exit
    #[arg(long)]
    list: bool,
    /// Check that every bug applies to the sources, without building
    #[arg(long)]
    check: bool,
    /// Build all bugs without optimisation, and run those that a few fixed seeds catch
    #[arg(long)]
    quick: bool,
    /// Run the nemesis against its own bugs, in a server built without optimisation
    #[arg(long, conflicts_with = "quick")]
    nemesis: bool,
    /// Check the course's runs without a rule; with UPDATE_GOLDENFILES=1, record them
    #[arg(long, conflicts_with_all = ["quick", "nemesis"])]
    course: bool,
    /// Run the exhaustive search against the bugs in src/raft; one bug prints its counterexample
    #[arg(long, conflicts_with_all = ["quick", "nemesis", "course"])]
    search: bool,
    /// Run the search of the timelines against its own bugs; one bug prints its counterexample
    #[arg(long, conflicts_with_all = ["quick", "nemesis", "course", "search"])]
    timelines: bool,
    /// Number of seeds to search when the recorded seed no longer catches a bug
    #[arg(long, default_value_t = 5000, default_value_if("nemesis", "true", "10"))]
    seeds: u64,
    /// Store the seed that a search finds in the bug's file
    #[arg(long)]
    record: bool,
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn main() -> ExitCode {
    if let Err(error) = run(&Args::parse()) {
        eprintln!("error: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run(args: &Args) -> Result<()> {
    let root = root().canonicalize()?;
    let suite = if args.nemesis { Suite::Nemesis } else { Suite::Simulator };
    let suite = if args.timelines { Suite::Timelines } else { suite };
    let mut all = bug::load_all(&suite.bugs(&root))?;
    if args.search {
        all.retain(|bug| bug.edits.iter().any(|edit| edit.file.starts_with("src/raft/")));
        all.extend(bug::load_all(&Suite::Search.bugs(&root))?);
    }
    let mut selected = select(&all, args)?;
    if args.list {
        selected.iter().for_each(|bug| println!("{}: {}", bug.name, bug.description));
        return Ok(());
    }
    let files = mutate::all_files(&root, &all)?;
    if args.check {
        println!("all {} bugs apply", all.len());
        return Ok(());
    }
    if args.course {
        return trace_course(&Runner::build(Suite::Course, &root, files, false)?, &root, &selected);
    }
    if let [bug] = selected[..] {
        println!("{}", bug.text);
    }
    if args.search {
        let not_found = std::fs::read_to_string(Suite::Search.bugs(&root).join("not_found.txt"))?;
        selected.retain(|bug| !args.names.is_empty() || not_found.lines().all(|it| it != bug.name));
        return search(&Runner::build(Suite::Search, &root, files, true)?, &selected);
    }
    if args.timelines {
        return search(&Runner::build(suite, &root, files, true)?, &selected);
    }
    eprintln!("building; the first build takes a few minutes");
    let runner = Runner::build(suite, &root, files, !args.quick && !args.nemesis)?;
    let mut caught = 0;
    for bug in &selected {
        match catch(&runner, bug, args.seeds) {
            Ok(Violation { seed, message }) => {
                println!("{}: caught at seed {seed}: {message:.200}", bug.name);
                caught += 1;
                if args.record && seed != bug.seed {
                    bug.record_seed(&suite.bugs(&root), seed)?;
                }
            }
            Err(error) => println!("{}: NOT CAUGHT: {error:#}", bug.name),
        }
    }
    println!("{caught} of {} bugs were caught", selected.len());
    ensure!(caught == selected.len(), "a planted bug was missed");
    Ok(())
}

fn search(runner: &Runner, bugs: &[&Bug]) -> Result<()> {
    let mut found = 0;
    for bug in bugs {
        let (began, name) = (Instant::now(), &bug.name);
        let Some(scenario) = runner.search(Some(name)).with_context(|| name.clone())? else {
            println!("{name}: NOT FOUND");
            continue;
        };
        let summary = scenario.lines().next().filter(|_| bugs.len() > 1);
        println!("{name}: found in {:.1?}\n{}", began.elapsed(), summary.unwrap_or(&scenario));
        found += 1;
    }
    println!("{found} of {} bugs were found", bugs.len());
    ensure!(found == bugs.len(), "a planted bug was missed");
    ensure!(runner.search(None)?.is_none(), "the search also fails without a bug");
    Ok(())
}

fn trace_course(runner: &Runner, root: &Path, bugs: &[&Bug]) -> Result<()> {
    let scripts = root.join("src/raft/tests/scenarios/without_rule");
    let has_script = |name: &&String| scripts.join(format!("{name}.txt")).exists();
    let names: Vec<_> = bugs.iter().map(|bug| &bug.name).filter(has_script).collect();
    ensure!(!names.is_empty(), "no selected bug has a script in {}", scripts.display());
    for name in names {
        runner.trace(name, root)?;
        println!("{name}: the run ends in a violation, as recorded");
    }
    Ok(())
}

fn select<'a>(all: &'a [Bug], args: &Args) -> Result<Vec<&'a Bug>> {
    for name in &args.names {
        ensure!(all.iter().any(|bug| bug.matches(name)), "no bug matches '{name}'; see --list");
    }
    let is_selected = |bug: &&Bug| match &args.names[..] {
        [] => !args.quick || QUICK_SEEDS.contains(&bug.seed),
        names => names.iter().any(|name| bug.matches(name)),
    };
    Ok(all.iter().filter(is_selected).collect())
}

/// Finds a seed that fails with the bug and passes without it.
fn catch(runner: &Runner, bug: &Bug, seeds: u64) -> Result<Violation> {
    /// Seeds that are this far apart have the same kind of run, and so expose the same bugs.
    const KINDS: usize = 100;
    let mut violation = runner.run(Some(&bug.name), (bug.seed, 1), 1)?;
    if violation.is_none() {
        eprintln!("{}: seed {} no longer fails; searching", bug.name, bug.seed);
        violation = runner.run(Some(&bug.name), (bug.seed % KINDS as u64, KINDS), seeds / 25)?;
    }
    if violation.is_none() {
        violation = runner.run(Some(&bug.name), (1, 1), seeds)?;
    }
    let violation = violation.with_context(|| format!("{seeds} seeds passed"))?;
    if let Some(Violation { seed, message }) = runner.run(None, (violation.seed, 1), 1)? {
        bail!("seed {seed} also fails without the bug: {message}");
    }
    Ok(violation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_planted_bug_applies() {
        for suite in [Suite::Simulator, Suite::Nemesis, Suite::Search, Suite::Timelines] {
            let bugs = bug::load_all(&suite.bugs(&root())).unwrap();
            assert!(!mutate::all_files(&root(), &bugs).unwrap().is_empty());
        }
    }
}
