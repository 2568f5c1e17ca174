//! Bounds the allocations of a request, from the socket to the disk and back.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![allow(unsafe_code, reason = "an allocator needs it")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

use raftkv::{Config, Node};
use raftkv_test_support::process::client::{Resp, encode};
use raftkv_test_support::process::wait_until;

static ALLOCATIONS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static IS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: Every call is passed on to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(usize::from(!IS_CLIENT.get()), Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { System.dealloc(block, layout) }
    }
}

/// Returns the allocations of a pipeline. Timers add to some runs, so it is the lower quartile.
fn allocations(client: &mut Resp, words: &[&str], commands: usize) -> usize {
    let mut request = Vec::new();
    (0..commands).for_each(|_| encode(words, &mut request));
    let mut counts = [0; 200].map(|_| {
        client.send_raw(&request).unwrap();
        (0..commands).for_each(|_| assert!(!client.receive().unwrap().is_error()));
        ALLOCATIONS.swap(0, Ordering::Relaxed)
    });
    counts.sort_unstable();
    counts[counts.len() / 4]
}

/// A lone request pays for a whole group: its batch, its round of Raft and its log write.
#[tokio::test]
async fn get_and_set_allocate_little() {
    IS_CLIENT.set(true);
    let dir = tempfile::tempdir().unwrap();
    let config = Config::builder("A", dir.path()).node_memory(256 << 20).set("io-threads", "0");
    let node = Node::start(config.build().unwrap()).await.unwrap();
    let mut client = Resp::connect(node.resp_address()).unwrap();
    wait_until("a leader", || client.say("SET key value") == "OK");
    let (get, set) = (&["GET", "key"][..], &["SET", "key", "value"][..]);
    let loads = [(get, 1), (get, 32), (set, 1), (set, 32)];
    let counts = loads.map(|(words, commands)| allocations(&mut client, words, commands));
    let bounds = [10, 52, 16, 23];
    assert!(
        counts.iter().zip(&bounds).all(|(count, bound)| count <= bound),
        "{counts:?} > {bounds:?}"
    );
}
