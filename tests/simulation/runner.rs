//! Simulation runner: parses arguments, runs seeds, prints statistics and shrinks failures.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use raftkv_test_support::command_line::is_ci;
use raftkv_test_support::parallel;

use crate::applications::Coverage;
use crate::leases::Tally;
use crate::mechanisms::{Case, Cases};
use crate::partial_failure::PartialFailure;
use crate::plan::{Fault, Plan};
use crate::workers::{self, Work};
use crate::world::corruption::{self, Found};
use crate::world::{Summary, World};

/// The number of seeds that `cargo test` runs in CI.
const SEEDS: u64 = 300;
/// The number that it runs elsewhere.
const QUICK_SEEDS: u64 = 20;
/// Seeds that are multiples of this are run twice, to check determinism. Half of them are
/// application runs.
const TWICE: u64 = 50;
/// The time limit for shrinking a failing plan.
const SHRINKING: Duration = Duration::from_secs(60);
const PROGRESS: Duration = Duration::from_secs(10);
/// A set of runs fails if one in this many has an undecided history. A set of fewer than `SEEDS`
/// runs is judged as if it had that size.
const UNDECIDED_ONE_IN: u64 = 100;
/// A set of at least this many runs must exercise every kind of fault.
const ALL_KINDS_AFTER: u64 = 300;

const TEST: &str = "cargo test --test simulation --";
const USAGE: &str = "\
usage: cargo test --test simulation -- [OPTIONS]

  --seeds N             run N seeds (default 20, or 300 if CI is set)
  --first N             start at seed N (default 1)
  --step N              run every Nth seed (default 1); a step of 100 keeps the kind of run
  --minutes N           run seeds for N minutes
  --applications        skip the seeds without forwarding, scripts, databases and pub/sub
  --membership          skip the seeds without membership changes
  --focused             skip the seeds that do not aim at a rare situation
  --sites               skip the seeds without switches of sites
  --resharding          skip the seeds without online resharding
  --proxies             skip the seeds without proxies
  --panics              skip the seeds without planted panics
  --old-clusters        skip the seeds that begin with empty disks
  --no-shrink           report a failure without minimising it
  --seed N              run one seed and print its trace
  --quiet               with --seed, omit the trace
  --without FAULT,...   disable these faults
  --clients N           override the number of clients
  --workers WORK,...    override the extra workloads
  --rot                 corrupt each sector and delete each file of one node, in turn
  --case N              with --rot, run one case
  --list-faults         print the fault names
";

/// The parsed command line.
#[derive(Clone, Debug, Default)]
struct Arguments {
    first: u64,
    step: usize,
    seeds: u64,
    minutes: Option<u64>,
    /// Run only this seed.
    seed: Option<u64>,
    without: Vec<Fault>,
    clients: Option<usize>,
    workers: Option<Vec<Work>>,
    only_applications: bool,
    only_membership: bool,
    only_focused: bool,
    only_sites: bool,
    only_resharding: bool,
    only_proxies: bool,
    only_old_clusters: bool,
    only_panics: bool,
    quiet: bool,
    /// Whether to run the corruption sweep.
    corruption: bool,
    /// Run only this case of the corruption sweep.
    case: Option<usize>,
    /// Report a failure without shrinking its plan.
    no_shrink: bool,
}

fn arguments() -> Result<Option<Arguments>, String> {
    let seeds = if is_ci() { SEEDS } else { QUICK_SEEDS };
    let mut arguments = Arguments { first: 1, step: 1, seeds, ..Arguments::default() };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let mut number = || {
            let value = words.next().ok_or(format!("{word} needs a number"))?;
            value.parse::<u64>().map_err(|_| format!("{word}: {value} is not a number"))
        };
        match word.as_str() {
            "--seeds" => arguments.seeds = number()?,
            "--first" => arguments.first = number()?,
            "--step" => arguments.step = usize::try_from(number()?.max(1)).unwrap_or(1),
            "--minutes" => {
                arguments.minutes = Some(number()?);
                arguments.seeds = u64::MAX;
            }
            "--seed" => arguments.seed = Some(number()?),
            "--clients" => arguments.clients = Some(usize::try_from(number()?).unwrap_or(1)),
            "--workers" => {
                let names = words.next().ok_or("--workers needs workload names")?;
                let work = |name: &str| Work::ALL.into_iter().find(|work| work.name() == name);
                let workers = names.split(',').filter(|name| !name.is_empty());
                let workers: Option<Vec<Work>> = workers.map(work).collect();
                arguments.workers = Some(workers.ok_or(format!("unknown workload in {names}"))?);
            }
            "--without" => {
                let names = words.next().ok_or("--without needs fault names")?;
                for name in names.split(',').filter(|name| !name.is_empty()) {
                    let fault = Fault::ALL.iter().find(|fault| fault.name() == name);
                    arguments.without.push(*fault.ok_or(format!("unknown fault {name}"))?);
                }
            }
            "--rot" => arguments.corruption = true,
            "--case" => arguments.case = Some(usize::try_from(number()?).unwrap_or(usize::MAX)),
            "--applications" => arguments.only_applications = true,
            "--membership" => arguments.only_membership = true,
            "--focused" => arguments.only_focused = true,
            "--sites" => (arguments.only_focused, arguments.only_sites) = (true, true),
            "--resharding" => (arguments.only_focused, arguments.only_resharding) = (true, true),
            "--proxies" => (arguments.only_focused, arguments.only_proxies) = (true, true),
            "--panics" => arguments.only_panics = true,
            "--old-clusters" => arguments.only_old_clusters = true,
            "--quiet" => arguments.quiet = true,
            "--no-shrink" => arguments.no_shrink = true,
            "--list-faults" => {
                Fault::ALL.iter().for_each(|fault| println!("{}", fault.name()));
                return Ok(None);
            }
            // Ignore the flags that `cargo test` passes to every test binary.
            "--nocapture" | "--include-ignored" | "--ignored" | "-q" => {}
            "--help" | "-h" => return Err(USAGE.into()),
            "--list" => return Ok(None),
            word if word.starts_with("--test-threads") => {}
            // A test name filter. This binary counts as one test, named `simulation`.
            word if !word.starts_with('-') => {
                if !"simulation".contains(word) {
                    return Ok(None);
                }
            }
            word => return Err(format!("unknown option {word}\n{USAGE}")),
        }
    }
    if arguments.case.is_some() && !arguments.corruption {
        return Err(format!("--case needs --rot\n{USAGE}"));
    }
    Ok(Some(arguments))
}

thread_local! {
    static FAILURE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a plan. The error is the message of the check that failed.
fn play(plan: &Plan, printed: bool) -> Result<Summary, String> {
    catch_failure(|| World::new(plan.clone(), printed).run())
}

/// Converts a panic into an error with its message.
fn catch_failure<T>(play: impl FnOnce() -> T) -> Result<T, String> {
    FAILURE.take();
    let played = catch_unwind(AssertUnwindSafe(play));
    played.map_err(|_| FAILURE.take().unwrap_or_else(|| "a panic without a message".into()))
}

/// Installs a panic hook that stores the message for `catch_failure` instead of printing it.
fn quiet_panics() {
    std::panic::set_hook(Box::new(|info| {
        let place = info.location().map(|place| format!("{}:{}", place.file(), place.line()));
        let text = info.payload_as_str().unwrap_or("a panic");
        FAILURE.set(Some(format!("{text}\n  at {}", place.unwrap_or_default())));
    }));
}

fn plan_of(seed: u64, arguments: &Arguments) -> Plan {
    let mut plan = Plan::draw(seed);
    plan.faults.retain(|fault| !arguments.without.contains(fault));
    plan.clients = arguments.clients.unwrap_or(plan.clients);
    plan.workers = arguments.workers.clone().unwrap_or(plan.workers);
    plan
}

/// Removes the faults, workers and clients that the failure does not need, within the time limit
/// `SHRINKING`.
fn shrink(mut plan: Plan, mut failure: String) -> (Plan, String) {
    let started = Instant::now();
    let mut fails = |smaller: Plan| {
        let again = (started.elapsed() < SHRINKING).then(|| play(&smaller, false).err()).flatten();
        again.map(|failure| (smaller, failure))
    };
    // Remove half of the fault kinds at a time first, because most are irrelevant to the failure.
    let mut length = plan.faults.len().div_ceil(2);
    while length > 0 {
        let mut at = 0;
        while at < plan.faults.len() {
            let mut smaller = plan.clone();
            smaller.faults.drain(at..plan.faults.len().min(at + length));
            match fails(smaller) {
                Some(found) => (plan, failure) = found,
                None => at += length,
            }
        }
        length /= 2;
    }
    let mut at = 0;
    while at < plan.workers.len() {
        let mut smaller = plan.clone();
        smaller.workers.remove(at);
        match fails(smaller) {
            Some(found) => (plan, failure) = found,
            None => at += 1,
        }
    }
    let fewer = (1..plan.clients).map(|clients| Plan { clients, ..plan.clone() });
    fewer.into_iter().find_map(&mut fails).unwrap_or((plan.clone(), failure))
}

fn replay_command(plan: &Plan) -> String {
    let whole = Plan::draw(plan.seed);
    let left_out = whole.faults.iter().filter(|fault| !plan.faults.contains(fault));
    let left_out: Vec<_> = left_out.map(|fault| fault.name()).collect();
    let mut command = format!("{TEST} --seed {}", plan.seed);
    if !left_out.is_empty() {
        command += &format!(" --without {}", left_out.join(","));
    }
    if plan.clients != whole.clients {
        command += &format!(" --clients {}", plan.clients);
    }
    if plan.workers != whole.workers {
        command += &format!(" --workers {}", names_of(&plan.workers));
    }
    command
}

fn names_of(workers: &[Work]) -> String {
    workers.iter().map(|work| work.name()).collect::<Vec<_>>().join(",")
}

fn report(plan: Plan, failure: String, arguments: &Arguments) -> ExitCode {
    if arguments.no_shrink {
        println!("FAILED seed={} {failure}", plan.seed);
        return ExitCode::FAILURE;
    }
    println!("seed {} fails: {failure}", plan.seed);
    println!("  {} faults, {} clients; shrinking ...", plan.faults.len(), plan.clients);
    let (plan, failure) = shrink(plan, failure);
    let faults: Vec<_> = plan.faults.iter().map(|fault| fault.name()).collect();
    println!("FAILED seed={} {failure}", plan.seed);
    let (faults, workers) = (faults.join(", "), names_of(&plan.workers));
    println!("  still fails with faults [{faults}], {} clients [{workers}]", plan.clients);
    println!("  replay: {}", replay_command(&plan));
    ExitCode::FAILURE
}

/// Statistics summed over many runs.
#[derive(Default)]
struct Total {
    runs: u64,
    twice: u64,
    simulated: u64,
    operations: usize,
    done: usize,
    undecided: u64,
    cases: Cases,
    leases: Tally,
    work: workers::Tally,
    coverage: Coverage,
    faults: BTreeMap<Fault, u64>,
    partial_failures: BTreeMap<PartialFailure, u64>,
}

impl Total {
    fn add(&mut self, summary: &Summary) {
        self.runs += 1;
        self.simulated += summary.simulated;
        self.operations += summary.operations;
        self.done += summary.done;
        self.undecided += u64::from(summary.undecided.is_some());
        for (case, count) in &summary.cases {
            *self.cases.entry(*case).or_default() += count;
        }
        self.leases.sum(summary.leases);
        self.work.add(summary.work);
        self.coverage.add(summary.coverage);
        if let Some(failure) = summary.partial_failure {
            *self.partial_failures.entry(failure).or_default() += 1;
        }
        for (fault, count) in &summary.faults {
            *self.faults.entry(*fault).or_default() += count;
        }
    }

    fn line(&self, elapsed: Duration) -> String {
        let hours = self.simulated as f64 / 3_600e6;
        format!(
            "{} seeds, {hours:.2} cluster-hours ({:.1} per minute), \
             {} operations ({} done), {} faults of {} kinds, {} played twice, {} undecided, \
             {}, {}, {}",
            self.runs,
            hours / elapsed.as_secs_f64() * 60.0,
            self.operations,
            self.done,
            self.faults.values().sum::<u64>(),
            self.faults.len(),
            self.twice,
            self.undecided,
            self.leases,
            self.work,
            self.coverage,
        )
    }
}

/// Runs the selected seeds in batches, each on one thread, and yields their results in order.
fn play_in_parallel(
    arguments: &Arguments,
) -> impl Iterator<Item = (Plan, Result<Summary, String>)> {
    let is_selected = |plan: &Plan| {
        (!arguments.only_applications || plan.applications.is_some())
            && (!arguments.only_membership || plan.changes_members)
            && (!arguments.only_focused || plan.focus.is_some())
            && (!arguments.only_sites || plan.has_sites())
            && (!arguments.only_resharding || plan.reshards())
            && (!arguments.only_proxies || plan.has_proxies())
            && (!arguments.only_old_clusters || plan.is_old_cluster())
            && (!arguments.only_panics || plan.panics.is_some())
    };
    let seeds = (arguments.first..).step_by(arguments.step);
    let plans = seeds.map(|seed| plan_of(seed, arguments)).filter(is_selected);
    let mut plans = plans.take(usize::try_from(arguments.seeds).unwrap_or(usize::MAX));
    let started = Instant::now();
    let end = arguments.minutes.map(|minutes| Duration::from_secs(60 * minutes));
    // With a planted bug, a later seed may loop forever and hide an earlier failure.
    let batch_len = if arguments.no_shrink { 1 } else { 10 * parallel::threads() };
    let batches = std::iter::from_fn(move || {
        if end.is_some_and(|end| started.elapsed() >= end) {
            return None;
        }
        let batch: Vec<Plan> = plans.by_ref().take(batch_len).collect();
        let results = parallel::map(&batch, |plan| play(plan, false));
        (!batch.is_empty()).then(|| batch.into_iter().zip(results))
    });
    batches.flatten()
}

fn play_many(arguments: &Arguments) -> ExitCode {
    let started = Instant::now();
    let mut shown = started;
    let mut total = Total::default();
    for (plan, played) in play_in_parallel(arguments) {
        let seed = plan.seed;
        let summary = match played {
            Ok(summary) => summary,
            Err(failure) => return report(plan, failure, arguments),
        };
        if seed.is_multiple_of(TWICE) {
            total.twice += 1;
            let again = play(&plan, false).map(|summary| summary.digest);
            if again != Ok(summary.digest) {
                let first = summary.digest;
                let failure = format!("determinism: {first:?}, and played again {again:?}");
                println!("FAILED seed={seed} {failure}");
                println!("  replay: {}", replay_command(&plan));
                return ExitCode::FAILURE;
            }
        }
        if let Some(undecided) = &summary.undecided {
            println!("seed {seed} is {undecided}");
        }
        total.add(&summary);
        if shown.elapsed() >= PROGRESS {
            shown = Instant::now();
            println!("... {}", total.line(started.elapsed()));
            let _ = std::io::stdout().flush();
        }
    }
    conclude(&total, started, arguments)
}

/// Prints the totals. Fails if too many histories are undecided, or if coverage is incomplete.
fn conclude(total: &Total, started: Instant, arguments: &Arguments) -> ExitCode {
    let is_doubtful = total.undecided * UNDECIDED_ONE_IN >= total.runs.max(SEEDS);
    let outcome = if is_doubtful { "FAILED: too many undecided" } else { "ok" };
    println!("{outcome}: {}", total.line(started.elapsed()));
    for (fault, count) in &total.faults {
        print!("{}={count} ", fault.name());
    }
    println!("\nserved through {:?}", total.partial_failures);
    println!("exercised {:?}", total.cases);
    // Full coverage is required only of enough runs that are not restricted to a special kind.
    let expects_all = total.runs >= ALL_KINDS_AFTER
        && arguments.step == 1
        && !arguments.only_focused
        && !arguments.only_old_clusters
        && !arguments.only_panics;
    let missing: Vec<_> =
        Fault::ALL.iter().filter(|kind| !total.faults.contains_key(kind)).collect();
    if expects_all && !missing.is_empty() && arguments.without.is_empty() {
        println!("FAILED: never happened: {missing:?}");
        return ExitCode::FAILURE;
    }
    if expects_all && total.partial_failures.len() < PartialFailure::ALL.len() {
        println!("FAILED: a kind of partial failure never happened");
        return ExitCode::FAILURE;
    }
    if expects_all && !total.leases.is_complete() {
        println!("FAILED: lease coverage is incomplete: {}", total.leases);
        return ExitCode::FAILURE;
    }
    if expects_all && !(total.work.is_complete() && total.coverage.is_complete()) {
        println!("FAILED: workload coverage is incomplete: {}, {}", total.work, total.coverage);
        return ExitCode::FAILURE;
    }
    let missing: Vec<_> = Case::ALL.iter().filter(|case| !total.cases.contains_key(case)).collect();
    if expects_all
        && !missing.is_empty()
        && !arguments.only_applications
        && !arguments.only_membership
    {
        println!("FAILED: never exercised: {missing:?}");
        return ExitCode::FAILURE;
    }
    if is_doubtful { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn play_one(seed: u64, arguments: &Arguments) -> ExitCode {
    let plan = plan_of(seed, arguments);
    println!("{plan:#?}");
    match play(&plan, !arguments.quiet) {
        Ok(summary) => {
            println!("ok: {summary:?}");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            println!("FAILED seed={seed} {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Corrupts every sector and deletes every file, each in a separate run.
fn run_corruption_sweep(seed: u64, case: Option<usize>) -> ExitCode {
    let started = Instant::now();
    let plan = corruption::plan(seed);
    let damages = match catch_failure(|| corruption::damages(&plan)) {
        Ok(damages) => damages,
        Err(failure) => {
            println!("FAILED: {failure}");
            return ExitCode::FAILURE;
        }
    };
    if let Some(case) = case.filter(|case| *case >= damages.len()) {
        println!("--case {case} is out of range: there are {} cases", damages.len());
        return ExitCode::from(2);
    }
    let (mut outcomes, mut shown, count) = (Vec::new(), started, damages.len());
    let cases = damages.into_iter().enumerate();
    for (at, damage) in cases.filter(|(at, _)| case.is_none_or(|case| case == *at)) {
        if shown.elapsed() >= PROGRESS {
            shown = Instant::now();
            println!("... {at} of {count} cases");
        }
        match catch_failure(|| World::new(plan.clone(), case.is_some()).run_with(&damage)) {
            Ok(found) => outcomes.push((damage, found)),
            Err(failure) => {
                println!("FAILED: {damage}: {failure}");
                println!("  replay: {TEST} --rot --seed {seed} --case {at}");
                return ExitCode::FAILURE;
            }
        }
    }
    let mut counts = BTreeMap::<(String, Found), usize>::new();
    for (damage, found) in &outcomes {
        *counts.entry((damage.kind(), *found)).or_default() += 1;
    }
    println!(
        "corrupt sector or lost file on one node of three, after {:.0} s:",
        started.elapsed().as_secs_f64()
    );
    for ((kind, found), count) in &counts {
        println!("  {kind}: {count} {found}");
    }
    // The expected outcome of a case depends on the other cases, so a single case is not compared.
    let wrong = if case.is_none() { corruption::wrong(&outcomes) } else { Vec::new() };
    for (damage, found) in &wrong {
        println!("FAILED: {damage}: others like it {found}");
    }
    if wrong.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

pub(crate) fn main() -> ExitCode {
    let arguments = match arguments() {
        Ok(Some(arguments)) => arguments,
        Ok(None) => return ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{message}");
            return ExitCode::from(2);
        }
    };
    quiet_panics();
    match arguments.seed {
        seed if arguments.corruption => run_corruption_sweep(seed.unwrap_or(1), arguments.case),
        Some(seed) => play_one(seed, &arguments),
        None => play_many(&arguments),
    }
}
