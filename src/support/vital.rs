//! Critical tasks: a panic in one ends the node, so that another node takes over.
//!
//! Otherwise only that task or thread would end, and the node would silently stop taking snapshots,
//! replicating to a follower or accepting clients. The process exits, unless the thread belongs to
//! a [`Scope`], as all threads of an embedded node do.

use std::cell::RefCell;
use std::sync::OnceLock;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tracing::error;

use super::idle;

/// Rust's exit status for a panic in the main thread.
const PANICKED: i32 = 101;

static BEFORE_EXIT: OnceLock<fn()> = OnceLock::new();

thread_local! {
    /// The channel to this thread's scope. The scope knows by its closing that all threads ended.
    static SCOPE: RefCell<Option<UnboundedSender<&'static str>>> = const { RefCell::new(None) };
}

/// Registers a function to run before the exit, which skips destructors. The first call wins.
pub fn before_exit(hook: fn()) {
    BEFORE_EXIT.get_or_init(|| hook);
}

/// Marks a critical task and holds its name. If a panic drops it, the node ends at once.
#[derive(Debug)]
pub struct Vital(pub &'static str);

impl Drop for Vital {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let Self(name) = *self;
        if let Some(scope) = SCOPE.with_borrow(Clone::clone) {
            error!("critical task {name} panicked; stopping the node");
            let _ = scope.send(name);
            return;
        }
        error!("critical task {name} panicked; exiting");
        if let Some(hook) = BEFORE_EXIT.get() {
            hook();
        }
        std::process::exit(PANICKED);
    }
}

/// Runs `work` as a critical task.
pub async fn vital<T>(name: &'static str, work: impl Future<Output = T>) -> T {
    let _vital = Vital(name);
    work.await
}

/// The threads of one embedded node. It receives their panics, and can wait for them to end.
#[derive(Debug)]
pub struct Scope(UnboundedReceiver<&'static str>);

impl Scope {
    /// Creates a scope that contains the calling thread.
    pub fn enter() -> Self {
        let (sender, panics) = unbounded_channel();
        SCOPE.set(Some(sender));
        Self(panics)
    }

    /// Waits for a critical task to panic, and returns its name.
    pub async fn panicked(&mut self) -> &'static str {
        self.0.recv().await.expect("the calling thread is in the scope")
    }

    /// Leaves the scope, and blocks until its other threads have ended.
    pub fn join(mut self) {
        SCOPE.set(None);
        while self.0.blocking_recv().is_some() {}
    }
}

/// Wraps the body of a new thread, so that it joins the scope of the calling thread, if any.
pub fn in_scope<T>(body: impl FnOnce() -> T + Send + 'static) -> Box<dyn FnOnce() -> T + Send> {
    let scope = SCOPE.with_borrow(Clone::clone);
    Box::new(move || {
        SCOPE.set(scope);
        body()
    })
}

/// Builds a single-threaded runtime. Its worker threads join the scope of the calling thread.
pub fn runtime(workers_max: usize) -> std::io::Result<tokio::runtime::Runtime> {
    // Weak, because a handle on the runtime keeps this closure alive.
    let scope = SCOPE.with_borrow(|scope| scope.as_ref().map(UnboundedSender::downgrade));
    tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(workers_max)
        .on_thread_start(move || SCOPE.set(scope.as_ref().and_then(|scope| scope.upgrade())))
        .on_thread_park(idle::on_park)
        .on_thread_unpark(idle::on_unpark)
        .enable_all()
        .build()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Set in the child process that is expected to exit.
    const ENDS: &str = "RAFTKV_TEST_ENDS";

    #[tokio::test]
    async fn a_panic_ends_the_process() {
        if std::env::var_os(ENDS).is_some() {
            let _ = tokio::spawn(vital("test", async { panic!("on purpose") })).await;
            return;
        }
        let own = std::env::current_exe().expect("the test binary has a path");
        let name = "vital::tests::a_panic_ends_the_process";
        let ended = Command::new(own).args(["--exact", name]).env(ENDS, "1").output();
        assert_eq!(ended.expect("the test binary starts").status.code(), Some(PANICKED));
        vital("test", async {}).await;
    }
}
