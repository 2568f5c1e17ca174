//! I/O error injection: one call of a script fails and the process keeps running. It must not
//! acknowledge anything that is not durable.

use raftkv_storage::Error;
use raftkv_test_support::disk::{SimDisk, Survival};
use raftkv_test_support::parallel;
use raftkv_test_support::random::sample;
use rustix::io::Errno;

use crate::runner::{Runner, recover, recover_and_go_on};
use crate::script::{Script, Step};

const STEPS: usize = 24;

/// The reaction of the process to a failed step.
enum Then {
    /// It continues and retries the step.
    Goes,
    /// It exits.
    Ends,
}

fn react(runner: &mut Runner<'_>, script: &Script, error: &anyhow::Error) -> Then {
    let (step, _) = &script.steps[runner.reached.step];
    let Some(opened) = &mut runner.opened else { return Then::Ends };
    let no_space = error.downcast_ref::<Error>().is_some_and(Error::is_no_space);
    let is_of_vote = error.downcast_ref::<Error>().and_then(Error::path);
    let is_of_vote = is_of_vote.is_some_and(|path| path.ends_with("VOTE"));
    match step {
        // A failed snapshot is retried later.
        Step::Snapshot(_) => Then::Goes,
        Step::Append(_) | Step::Mark | Step::Reopen if no_space && !opened.wal.is_poisoned() => {
            Then::Goes
        }
        // The log is intact, but the process exits because a vote needs both the log and VOTE.
        Step::Sync if is_of_vote => Then::Ends,
        Step::Sync | Step::Compact(_) => {
            // The failure is permanent.
            assert!(opened.wal.is_poisoned(), "{step:?} has failed with {error:#}");
            for _ in 0..2 {
                assert!(opened.wal.sync().is_err(), "a failed sync is not tried again");
                assert!(opened.wal.mark().is_err(), "nothing is appended behind a failed sync");
            }
            Then::Ends
        }
        _ => Then::Ends,
    }
}

/// Runs a script in which one call fails. Returns whether the script finished.
fn run(script: &Script, call: u64, errno: Errno, survival: Survival, recoveries: &mut u64) -> bool {
    let disk = SimDisk::new(call);
    disk.fail_at(call, errno);
    let mut runner = Runner::new(&disk, script);
    let goes_on = loop {
        match runner.advance() {
            Ok(true) => {}
            Ok(false) => break true,
            Err(error) => {
                if matches!(react(&mut runner, script, &error), Then::Ends) {
                    break false;
                }
                let again = runner.advance();
                assert!(again.is_ok(), "{errno} at call {call}, once more: {again:?}");
            }
        }
    };
    let reached = runner.reached;
    disk.crash(survival);
    disk.heal();
    drop(runner);
    let found = recover_and_go_on(&disk, recoveries);
    if let Err(reason) = found.and_then(|seen| reached.check(script, &seen)) {
        let step = script.steps.get(reached.step);
        panic!("{errno} at call {call}, then {survival:?}, in {step:?}: {reason}");
    }
    goes_on
}

#[test]
fn io_error_at_any_call_acknowledges_only_durable_data() {
    let (mut recoveries, mut healed, mut runs) = (0, 0, 0);
    for seed in 200..200 + sample(8) {
        let script = Script::new(seed, STEPS);
        let disk = SimDisk::new(0);
        Runner::new(&disk, &script).run().unwrap();
        let mut cases = Vec::new();
        for call in 1..=disk.fallible_calls() {
            for errno in [Errno::IO, Errno::NOSPC, Errno::MFILE] {
                let survivals = [Survival::LoseAll, Survival::KeepAll, Survival::Random];
                cases.extend(survivals.map(|survival| (call, errno, survival)));
            }
        }
        let results = parallel::map(&cases, |&(call, errno, survival)| {
            let mut count = 0;
            (run(&script, call, errno, survival, &mut count), count)
        });
        for (is_healed, count) in results {
            runs += 1;
            healed += u64::from(is_healed);
            recoveries += count;
        }
    }
    println!("{runs} runs with an error, {healed} went on, {recoveries} recoveries");
    assert!(healed > 0 && healed < runs, "some errors end the process, and some do not");
}

/// An unreadable sector is corruption, and can be repaired. A failed open or sync is not
/// corruption.
#[test]
fn a_sector_that_cannot_be_read_is_damage() {
    let script = Script::new(7, STEPS);
    let disk = SimDisk::new(7);
    let mut runner = Runner::new(&disk, &script);
    runner.run().unwrap();
    drop(runner);
    let state = disk.clone_state();
    let (mut unreadable, calls) = (0, disk.fallible_calls());
    drop(recover(&disk).unwrap());
    for call in 1..=disk.fallible_calls() - calls {
        disk.restore(&state);
        disk.fail_at(call, Errno::IO);
        let Err(error) = recover(&disk) else { continue };
        let is_read = matches!(error, Error::Io { operation: "read", .. });
        assert_eq!(error.is_damage(), is_read, "call {call}: {error}");
        unreadable += u64::from(is_read);
    }
    assert!(unreadable > 0);
}

/// Some service managers make the parent directory unreadable, which must not prevent a start. A
/// failed sync of the parent must.
#[test]
fn unreadable_parent_directory_does_not_prevent_a_start() {
    for (errno, starts) in [(Errno::ACCESS, true), (Errno::IO, false)] {
        let disk = SimDisk::new(1);
        drop(recover(&disk).unwrap());
        // The first call checks the directory, and the second syncs its parent.
        disk.fail_at(2, errno);
        assert_eq!(recover(&disk).is_ok(), starts, "{errno}");
    }
}
