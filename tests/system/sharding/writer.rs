//! A client that appends consecutive numbers to a list through the proxy, and never retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;

use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{TIMEOUT, wait_for};

/// Appends to a list, and counts the call in a second key with the same hash tag.
const SCRIPT: &str = "redis.call('INCR', KEYS[2]) return redis.call('RPUSH', KEYS[1], ARGV[1])";
/// The pause between writes, which keeps the lists short.
const PAUSE: Duration = Duration::from_millis(1);

#[derive(Default)]
struct Progress {
    acknowledged: AtomicUsize,
    errors: AtomicUsize,
    should_stop: AtomicBool,
}

pub(super) struct Writer {
    list: String,
    /// The script's second key. A writer without one sends plain RPUSH commands.
    counter: Option<String>,
    progress: Arc<Progress>,
    /// Returns, for each number, whether its write was acknowledged.
    thread: JoinHandle<Vec<bool>>,
}

impl Writer {
    pub(super) fn start(port: u16, tag: &str, uses_script: bool) -> Self {
        let list = format!("{{{tag}}}:{}", if uses_script { "script" } else { "plain" });
        let counter = uses_script.then(|| format!("{{{tag}}}:calls"));
        let command = match &counter {
            Some(counter) => vec!["EVAL", SCRIPT, "2", &list, counter],
            None => vec!["RPUSH", &list],
        };
        let command: Vec<String> = command.into_iter().map(String::from).collect();
        let progress = Arc::<Progress>::default();
        let shared = Arc::clone(&progress);
        let thread = std::thread::spawn(move || write(port, &command, &shared));
        Self { list, counter, progress, thread }
    }

    /// Waits until 20 more writes are acknowledged.
    pub(super) fn await_progress(&self) {
        let goal = self.progress.acknowledged.load(SeqCst) + 20;
        wait_for(&format!("writes to {}", self.list), || {
            assert!(!self.thread.is_finished(), "the writer of {} failed", self.list);
            (self.progress.acknowledged.load(SeqCst) >= goal).then_some(())
        });
    }

    pub(super) fn errors(&self) -> usize {
        self.progress.errors.load(SeqCst)
    }

    /// Stops, and checks on the writer's own shard that each acknowledged write was applied once
    /// and in order, and each other write at most once. Returns the number of acknowledged writes.
    pub(super) fn verify(self, shard: &mut Resp) -> usize {
        self.progress.should_stop.store(true, SeqCst);
        let is_acknowledged = self.thread.join().unwrap();
        let reply = shard.call(&["LRANGE", &self.list, "0", "-1"]).unwrap();
        let Value::Array(items) = reply else { panic!("LRANGE {}: {reply:?}", self.list) };
        let mut stored: Vec<usize> =
            items.iter().map(|item| item.text().unwrap().parse().unwrap()).collect();
        if let Some(counter) = &self.counter {
            let calls = shard.call(&["GET", counter]).unwrap();
            assert_eq!(calls.text(), Some(&*stored.len().to_string()), "{counter}");
        }
        let expected: Vec<_> = (0..is_acknowledged.len()).filter(|n| is_acknowledged[*n]).collect();
        let found: Vec<_> = stored.iter().copied().filter(|n| is_acknowledged[*n]).collect();
        assert_eq!(found, expected, "the acknowledged writes to {}", self.list);
        stored.sort_unstable();
        assert_eq!(stored.windows(2).find(|pair| pair[0] == pair[1]), None, "applied twice");
        expected.len()
    }
}

fn write(port: u16, command: &[String], progress: &Progress) -> Vec<bool> {
    // nutcracker keeps a client's connection open when a shard fails.
    let mut client = Resp::connect_within(port, TIMEOUT).unwrap();
    let mut is_acknowledged = Vec::new();
    while !progress.should_stop.load(SeqCst) {
        let reply = client.call(&[command, &[is_acknowledged.len().to_string()]].concat()).unwrap();
        let is_ok = matches!(reply, Value::Integer(_));
        if !is_ok {
            println!("    a write got {reply:?}");
        }
        (if is_ok { &progress.acknowledged } else { &progress.errors }).fetch_add(1, SeqCst);
        is_acknowledged.push(is_ok);
        std::thread::sleep(PAUSE);
    }
    is_acknowledged
}
