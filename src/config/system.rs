//! Detects how much memory the operating system allows: machine memory, cgroup and rlimits.

use raftkv_storage::platform;
use rustix::process::{Resource, getrlimit};

/// Address space for the program, its libraries and thread stacks.
const PROGRAM_BYTES: u64 = 64 << 20;

/// Returns the memory that this process shares with its children: the machine's, or less if a
/// cgroup limits it.
pub(crate) fn shared_memory() -> Option<u64> {
    let process = platform::process();
    process.machine_memory().into_iter().chain(process.container_memory()).min()
}

/// Returns the heap that `RLIMIT_DATA` and `RLIMIT_AS` leave to this process. Two log segments are
/// mapped while one replaces the other.
pub(crate) fn process_memory(segment_bytes: u64) -> Option<u64> {
    let beside_heap = PROGRAM_BYTES + 2 * segment_bytes;
    let space = getrlimit(Resource::As).current.map(|bytes| bytes.saturating_sub(beside_heap));
    getrlimit(Resource::Data).current.into_iter().chain(space).min()
}
