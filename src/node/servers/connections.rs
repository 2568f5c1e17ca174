//! Connection limits: divides the file descriptor limit among clients and watchers.
//!
//! Some descriptors are reserved, so that clients cannot starve the log or the peer connections.

use anyhow::bail;
use raftkv_frontends::http;
use raftkv_storage::platform;
use raftkv_transport::connection::listener;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The log, snapshots, listeners, connections to peers, and TLS clients that are being refused.
const OWN: usize = 64;
/// Descriptors that no client gets to keep: our own, the connections of peers, and those of HTTP
/// clients that are being told that they are too many.
const RESERVED: u64 = (OWN + listener::CONNECTIONS_MAX + http::REFUSALS) as u64;
/// The descriptors of an I/O thread's runtime.
const PER_IO_THREAD: usize = 4;
/// The most connections of each kind, where the system allows so many.
const WANTED: Limits = Limits { resp: 10_000, http: 1_000, sentinel: 10_000, watchers: 0 };

/// How many connections each frontend may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) resp: usize,
    pub(super) http: usize,
    pub(super) sentinel: usize,
    /// Streams of `GET /watch`, in addition to `http`.
    pub(super) watchers: usize,
}

/// Shares out the limit of open files. With `may_raise`, first raises it as far as it is needed.
pub(super) fn limits(
    has_sentinel: bool,
    watchers: usize,
    io_threads: usize,
    shards: usize,
    may_raise: bool,
) -> anyhow::Result<Limits> {
    let wanted =
        Limits { sentinel: if has_sentinel { WANTED.sentinel } else { 0 }, watchers, ..WANTED };
    let clients = wanted.resp + wanted.http + wanted.sentinel + watchers;
    let for_shards = 2 * listener::CONNECTIONS_PER_SHARD * shards;
    let needed = reserved(io_threads) + (for_shards + clients) as u64;
    let needed = platform::process().open_files_max().map_or(needed, |most| most.min(needed));
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = maximum.map_or(needed, |maximum| maximum.min(needed));
    let files = match current {
        Some(current) if may_raise && current < raised => {
            let limit = Rlimit { current: Some(raised), maximum };
            if setrlimit(Resource::Nofile, limit).is_ok() { raised } else { current }
        }
        current => current.map_or(needed, |current| current.min(needed)),
    };
    match share(files.saturating_sub(for_shards as u64), io_threads, wanted) {
        Some(limits) => Ok(limits),
        None => {
            let enough = 1024 + PER_IO_THREAD * io_threads + for_shards;
            bail!("the open file limit of {files} is too low: set {enough} or more (ulimit -n)")
        }
    }
}

fn reserved(io_threads: usize) -> u64 {
    RESERVED + (PER_IO_THREAD * io_threads) as u64
}

/// Divides the unreserved descriptors: an eleventh for HTTP, and half of the rest for Sentinel.
/// Watchers get those that RESP does not need.
fn share(files: u64, io_threads: usize, wanted: Limits) -> Option<Limits> {
    let free = usize::try_from(files.checked_sub(reserved(io_threads))?).unwrap_or(usize::MAX);
    let http = (free / 11).min(wanted.http);
    let sentinel = ((free - http) / 2).min(wanted.sentinel);
    let resp = (free - http - sentinel).min(wanted.resp);
    let watchers = (free - http - sentinel - resp).min(wanted.watchers);
    (http >= 16).then_some(Limits { resp, http, sentinel, watchers })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_never_get_reserved_descriptors() {
        assert_eq!(share(1 << 20, 128, WANTED), Some(WANTED));
        assert_eq!(share(100, 0, WANTED), None);
        let cases = [(RESERVED + 176, 0), (1024, 8), (4096, 128), (11_384, 0), (25_000, 2)];
        for (files, io_threads) in cases {
            let limits = share(files, io_threads, Limits { watchers: 10_000, ..WANTED }).unwrap();
            let clients =
                limits.resp + limits.http + limits.sentinel + limits.watchers + http::REFUSALS;
            let most = OWN + 4 * io_threads + listener::CONNECTIONS_MAX + clients;
            assert!(most as u64 <= files, "{limits:?} of {files}");
        }
    }
}
