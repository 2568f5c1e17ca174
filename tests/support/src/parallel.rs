//! Runs the independent cases of one CPU-bound test on all cores.

use std::num::NonZeroUsize;
use std::panic::resume_unwind;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// The usual size of a main thread's stack.
const STACK_BYTES: usize = 8 << 20;

pub fn threads() -> usize {
    thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

/// Returns the results in the order of the cases. Panics if a case does.
pub fn map<C: Sync, R: Send + Sync>(cases: &[C], run: impl Fn(&C) -> R + Sync) -> Vec<R> {
    let results: Vec<OnceLock<R>> = cases.iter().map(|_| OnceLock::new()).collect();
    let next = AtomicUsize::new(0);
    let work = || loop {
        let at = next.fetch_add(1, Ordering::Relaxed);
        let Some(case) = cases.get(at) else { return };
        results[at].get_or_init(|| run(case));
    };
    thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work);
        let workers: Vec<_> = (0..threads()).map(spawn).collect();
        for worker in workers {
            worker.unwrap().join().unwrap_or_else(|panic| resume_unwind(panic));
        }
    });
    results.into_iter().map(|result| result.into_inner().unwrap()).collect()
}
