//! A child process of the checker. It carries out one order, writes one result to a file, and
//! exits. Both are JSON objects with these fields:
//!
//! | Order | Result |
//! |---|---|
//! | `cases`: check them | `states` and `incomplete`, or `case`, `choices` and `violation` |
//! | `case` and `choices`: repeat this run | `report` and `trace`, if the run fails again |
//!
//! Either result can also be `crash`, after a panic of the checker itself, or `case` and `endless`,
//! if the learner's code does not return. An order may repeat `endless`; see `guard.rs`.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};
use std::{fs, process, thread};

use serde_json::{Value, json};

use crate::cases::CASES;
use crate::search::{self, Failure};
use crate::{guard, story};

/// Each thread needs a few hundred megabytes.
const THREADS_MAX: usize = 4;

static RESULT_FILE: OnceLock<Mutex<PathBuf>> = OnceLock::new();

/// Writes the result, and ends the process with all its threads.
pub(crate) fn finish(result: &Value) -> ! {
    let file = RESULT_FILE.get().unwrap().lock().unwrap();
    process::exit(fs::write(&*file, result.to_string()).is_err().into())
}

pub(crate) fn work(order: &Value, file: PathBuf) -> ! {
    RESULT_FILE.get_or_init(|| Mutex::new(file));
    guard::install(order["endless"].as_u64());
    let numbers = |name: &str| serde_json::from_value::<Vec<usize>>(order[name].clone());
    if let Ok(cases) = numbers("cases") {
        finish(&check(&cases));
    }
    let case = &CASES[order["case"].as_u64().unwrap() as usize];
    let replay = || {
        let story = search::replay(case, &numbers("choices").unwrap());
        finish(&story.map_or(json!({}), |it| story::to_json(&it)))
    };
    thread::scope(|scope| guard::spawn(scope, replay));
    unreachable!("the thread ends the process")
}

/// Checks cases in parallel. Of several failures, the result has the one that is first in `cases`.
fn check(cases: &[usize]) -> Value {
    let (next, states) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let failures = Mutex::new(Vec::new());
    let work = || {
        while failures.lock().unwrap().is_empty()
            && let Some(&number) = cases.get(next.fetch_add(1, Relaxed))
        {
            guard::begin_case(number);
            match search::check(&CASES[number]) {
                Ok(count) => drop(states.fetch_add(count, Relaxed)),
                Err(failure) => failures.lock().unwrap().push((number, failure)),
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    thread::scope(|scope| (0..threads).for_each(|_| guard::spawn(scope, work)));
    match failures.into_inner().unwrap().into_iter().min_by_key(|(number, _)| *number) {
        Some((case, Failure { choices, violation: (property, how) })) => {
            json!({ "case": case, "choices": choices, "violation": format!("{property}: {how}") })
        }
        None => {
            json!({ "states": states.into_inner(), "incomplete": search::IS_INCOMPLETE.load(Relaxed) })
        }
    }
}
