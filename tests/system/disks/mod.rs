//! Disk failure tests: power cuts and I/O errors on real file systems, under real processes.
//!
//! ```text
//! cargo test --test system -- disks --all
//! cargo test --test system -- disks --power-cuts 100 [--seed 1]
//! ```
//!
//! Each node has its own ext4 file system on a loop device, which needs root. Without root or loop
//! devices the short form is skipped with a message, and explicitly requested cases fail.
//!
//! kill -9 cannot test durability, because stores to a mapped file survive in the page cache. That
//! takes a file system that stops at once and drops unsynced data.

mod broken;
mod btrfs;
mod descriptors;
mod disk;
mod full;
mod hung;
mod namespace;
mod power;
mod shutdown;
mod syscalls;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Instant;

use raftkv_test_support::command_line::{self, Parser};

use namespace::Namespace;

/// The number of power cuts in the short form, and with `--all`.
const POWER_CUTS: (u64, u64) = (2, 100);

/// One test case: a kind of disk failure.
struct Case {
    name: &'static str,
    /// Whether the short form runs it.
    is_cheap: bool,
    run: fn(&Namespace),
}

const CASES: [Case; 12] = [
    Case { name: "full_btrfs", is_cheap: false, run: btrfs::full },
    Case { name: "full_disk", is_cheap: false, run: full::leader },
    Case { name: "full_disk_no_successor", is_cheap: false, run: full::leader_without_successor },
    Case { name: "full_disk_follower", is_cheap: false, run: full::follower },
    Case { name: "failed_writeback", is_cheap: true, run: broken::writeback },
    Case { name: "full_backing_store", is_cheap: false, run: broken::backing_store },
    Case { name: "hung_disk", is_cheap: false, run: hung::leader },
    Case { name: "hung_for_a_moment", is_cheap: false, run: hung::briefly },
    Case { name: "no_file_descriptors", is_cheap: false, run: descriptors::exhausted },
    Case { name: "unreadable_page", is_cheap: false, run: broken::page },
    Case { name: "unreadable_at_start", is_cheap: true, run: broken::at_start },
    Case { name: "failed_system_calls", is_cheap: false, run: syscalls::injected },
];

/// The parsed command line.
struct Arguments {
    all: bool,
    power_cuts: Option<u64>,
    seed: Option<u64>,
    only: Option<&'static str>,
}

impl Arguments {
    /// Returns how often the power is cut.
    fn power_cuts(&self) -> u64 {
        match (self.power_cuts, &self.only) {
            (Some(count), _) => count,
            (None, Some(_)) => 0,
            (None, None) if self.all => POWER_CUTS.1,
            (None, None) => POWER_CUTS.0,
        }
    }

    /// Returns whether cases were selected explicitly.
    fn is_explicit(&self) -> bool {
        self.all || self.only.is_some() || self.power_cuts.is_some()
    }

    fn wants(&self, case: &Case) -> bool {
        match self.only {
            Some(name) => case.name == name,
            None => self.all || (self.power_cuts.is_none() && case.is_cheap),
        }
    }
}

const USAGE: &str = "\
usage: cargo test --test system -- disks [OPTIONS]

  --all                 run every case, and 100 power cuts
  --power-cuts N        run N power cuts
  --seed N              seed of the power cuts (default 1)
  --only NAME           run one case
";

fn arguments() -> Result<Option<Arguments>, String> {
    let mut arguments = Arguments { all: false, power_cuts: None, seed: None, only: None };
    let names = CASES.map(|case| case.name);
    let mut words = Parser::new("disks", format!("{USAGE}\ncases: {}", names.join(", ")));
    while let Some(word) = words.next() {
        match word.as_str() {
            "--all" => arguments.all = true,
            "--power-cuts" => arguments.power_cuts = Some(words.number(&word)?),
            "--seed" => arguments.seed = Some(words.number(&word)?),
            "--only" => arguments.only = Some(words.choice(&word, &names)?),
            word if !words.libtest_argument(word)? => return Ok(None),
            _ => {}
        }
    }
    Ok(Some(arguments))
}

pub(crate) fn main() -> ExitCode {
    command_line::run(arguments(), |arguments| match Namespace::enter() {
        Ok(namespace) => run(&namespace, &arguments),
        Err(reason) => {
            let reason = format!("needs root and loop devices ({reason})");
            command_line::cannot_run("disks", arguments.is_explicit(), &reason)
        }
    })
}

fn run(namespace: &Namespace, arguments: &Arguments) -> ExitCode {
    let seed = arguments.seed.unwrap_or(1);
    let mut failed = Vec::new();
    let mut play = |name: &str, again: &str, case: &dyn Fn()| {
        let started = Instant::now();
        // A case owns its disks and its processes, so unwinding cleans them up.
        let passed = catch_unwind(AssertUnwindSafe(case)).is_ok();
        let verdict = if passed { "ok" } else { "FAILED" };
        println!("{verdict}: {name} ({:.1} s)", started.elapsed().as_secs_f64());
        if !passed {
            failed.push(command_line::replay_command("disks", again));
        }
    };
    let cuts = arguments.power_cuts();
    if cuts > 0 {
        let again = format!("--power-cuts {cuts} --seed {seed}");
        play("power_cuts", &again, &|| power::cut(namespace, cuts, seed));
    }
    for case in CASES.iter().filter(|case| arguments.wants(case)) {
        play(case.name, &format!("--only {}", case.name), &|| (case.run)(namespace));
    }
    for again in &failed {
        println!("replay with: {again}");
    }
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
