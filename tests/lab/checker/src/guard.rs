//! Turns a panic or an endless loop in the learner's code into a violation.
//!
//! A thread cannot be interrupted. So a watchdog ends the process if a server does not finish its
//! reaction to an input, and reports that reaction's key. The next process is told the key, and
//! returns a violation where it would run that reaction. The run can then be explained like any
//! other.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{fs, thread};

use raftkv_test_raft::safety::Violation;
use raftkv_types::NodeId;
use serde_json::json;

use crate::worker::finish;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A reaction takes microseconds. Counting polls, and not time, ignores a suspended process.
const POLLS_MAX: u32 = 200;
/// How much the process may grow during one reaction.
const GROWTH_KIB_MAX: u64 = 256 << 10;
/// Endless recursion reaches the limit on growth long before it overflows this stack.
const STACK_BYTES: usize = 1 << 30;

/// The case and the reaction that one thread is running.
#[derive(Default)]
struct Activity {
    case: AtomicUsize,
    /// The key of the running reaction, or zero.
    key: AtomicU64,
}

static ENDLESS_KEY: OnceLock<u64> = OnceLock::new();
static ACTIVITIES: Mutex<Vec<Arc<Activity>>> = Mutex::new(Vec::new());

thread_local! {
    static ACTIVITY: Arc<Activity> = Arc::default();
    static IS_REACTING: Cell<bool> = const { Cell::new(false) };
    /// The message and the location of the last panic.
    static PANIC: RefCell<(String, String)> = RefCell::default();
}

/// Starts the watchdog, and records panics in place of printing them.
pub(crate) fn install(endless_key: Option<u64>) {
    if let Some(key) = endless_key {
        ENDLESS_KEY.get_or_init(|| key);
    }
    panic::set_hook(Box::new(record_panic));
    thread::spawn(watch);
}

/// Returns whether an earlier process has found an endless loop.
pub(crate) fn knows_endless_loop() -> bool {
    ENDLESS_KEY.get().is_some()
}

/// Starts a thread that the watchdog observes.
pub(crate) fn spawn<'a>(scope: &'a thread::Scope<'a, '_>, work: impl FnOnce() + Send + 'a) {
    let observed = || {
        ACTIVITIES.lock().unwrap().push(ACTIVITY.with(Arc::clone));
        work();
    };
    thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, observed).unwrap();
}

pub(crate) fn begin_case(number: usize) {
    ACTIVITY.with(|it| it.case.store(number, Relaxed));
}

/// The model's [`Guard`](raftkv_test_raft::search::Guard).
pub(crate) fn run(id: NodeId, key: u64, react: &mut dyn FnMut()) -> Result<(), Violation> {
    if ENDLESS_KEY.get() == Some(&key) {
        return Err(("Endless Loop", format!("{id} never finishes the last event of this run")));
    }
    ACTIVITY.with(|it| it.key.store(key, Relaxed));
    IS_REACTING.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(react));
    IS_REACTING.set(false);
    ACTIVITY.with(|it| it.key.store(0, Relaxed));
    result.map_err(|_| match PANIC.take() {
        (message, place) if message.starts_with("not yet implemented") => {
            ("Unfinished", format!("{id} reaches the todo!() at {place}"))
        }
        (message, place) => ("Panic", format!("{id} panics at {place}: {message}")),
    })
}

fn record_panic(info: &PanicHookInfo<'_>) {
    if !IS_REACTING.get() {
        finish(&json!({ "crash": info.to_string() }));
    }
    let place = info.location().map(|it| format!("{}:{}", it.file(), it.line()));
    PANIC.set((info.payload_as_str().unwrap_or_default().into(), place.unwrap_or_default()));
}

/// The watchdog.
fn watch() {
    // For each thread: the key at the last poll, its number of polls, and the memory at the first.
    let mut seen: Vec<(u64, u32, u64)> = Vec::new();
    loop {
        thread::sleep(POLL_INTERVAL);
        let (activities, memory_kib) = (ACTIVITIES.lock().unwrap(), resident_kib());
        seen.resize(activities.len(), (0, 0, 0));
        for (activity, (key, polls, first_kib)) in activities.iter().zip(&mut seen) {
            let current = activity.key.load(Relaxed);
            if current == 0 || current != *key {
                (*key, *polls, *first_kib) = (current, 0, memory_kib);
            }
            *polls += 1;
            if *polls > POLLS_MAX || memory_kib > *first_kib + GROWTH_KIB_MAX {
                finish(&json!({ "case": activity.case.load(Relaxed), "endless": current }));
            }
        }
    }
}

/// Returns the process' resident memory, or zero on a system without `/proc`.
fn resident_kib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let size = status.split("VmRSS:").nth(1).and_then(|it| it.split_whitespace().next());
    size.and_then(|it| it.parse().ok()).unwrap_or(0)
}
