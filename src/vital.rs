//! Critical tasks: a panic in one exits the process, so that another node takes over.
//!
//! Otherwise only that task or thread would end, and the node would silently stop taking snapshots,
//! replicating to a follower or accepting clients.

use std::sync::OnceLock;

/// Rust's exit status for a panic in the main thread.
const PANICKED: i32 = 101;

static BEFORE_EXIT: OnceLock<fn()> = OnceLock::new();

/// Registers a function to run before the exit, which skips destructors. The first call wins.
pub(crate) fn before_exit(hook: fn()) {
    BEFORE_EXIT.get_or_init(|| hook);
}

/// Marks a critical task and holds its name. If a panic drops it, the process exits at once.
#[derive(Debug)]
pub(crate) struct Vital(pub(crate) &'static str);

impl Drop for Vital {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self(name) = self;
            tracing::error!("critical task {name} panicked; exiting");
            if let Some(hook) = BEFORE_EXIT.get() {
                hook();
            }
            std::process::exit(PANICKED);
        }
    }
}

/// Runs `work` as a critical task.
pub(crate) async fn vital<T>(name: &'static str, work: impl Future<Output = T>) -> T {
    let _vital = Vital(name);
    work.await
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
