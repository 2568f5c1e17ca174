//! Operations of the headline table beyond SET and GET.

use raftkv_test_support::process::client::Resp;

use crate::common::Fallible;
use crate::common::clients::{GET, Operation, SET};
use crate::common::load::Load;
use crate::common::peers::Peer;

/// A fixed-window rate limiter. It returns 0 if the request is allowed, and otherwise the
/// milliseconds until the window ends.
const SCRIPT: &str = "local count = redis.call('INCR', KEYS[1]) \
    if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end \
    local remaining_ms = redis.call('PTTL', KEYS[1]) \
    return count > tonumber(ARGV[1]) and remaining_ms or 0";

/// Calls [`SCRIPT`], by its SHA-1, with a limit of 100 a minute. Every call writes.
pub(crate) const RATE_LIMITER: Operation =
    Operation::write("EVALSHA 5c9b358ca02e92ee02b9205217d904f3f0b9227f 1 limit:{k} 100 60000");

pub(crate) const TRANSACTION: Operation =
    Operation::write("MULTI; INCR count:{k}; EXPIRE count:{k} 60; EXEC");

/// The push ensures that the pop never blocks.
pub(crate) const BLPOP: Operation = Operation::write("RPUSH jobs {v}; BLPOP jobs 1");

/// A SET with keys of its own, so that other loads do not read its values.
pub(crate) const LARGE_SET: Operation = Operation::write("SET large:{k} {v}");

/// An application that sends everything over one connection.
pub(crate) const MIXED: &[Operation] = &[
    GET,
    GET,
    GET,
    GET,
    SET,
    SET,
    Operation::write("HSET user:{k} name {v}; HGETALL user:{k}"),
    Operation::write("LPUSH feed:{k} {v}; LTRIM feed:{k} 0 9; LRANGE feed:{k} 0 9"),
    TRANSACTION,
    RATE_LIMITER,
];

/// Returns the loads that measure the request path, as variations of a plain SET.
pub(crate) fn request_loads(set: Load) -> [(&'static str, Load); 8] {
    let get = Load { operations: &[GET], ..set };
    let large = Load { operations: &[LARGE_SET], value_bytes: 16 << 10, keys: 2_000, ..set };
    [
        ("SET, 50 clients", set),
        ("SET, pipeline of 16", Load { pipeline: 16, ..set }),
        ("GET, 50 clients", get),
        ("GET, pipeline of 16", Load { pipeline: 16, ..get }),
        ("SET, one client", Load { connections: 1, ..set }),
        ("GET, one client", Load { connections: 1, ..get }),
        ("Script, 50 clients", Load { operations: &[RATE_LIMITER], keys: 10_000, ..set }),
        // Last, because the snapshots and AOF rewrites that it causes outlast it.
        ("SET of 16 KiB", large),
    ]
}

/// Loads the script of [`RATE_LIMITER`].
pub(crate) fn load_script(peer: &Peer) -> Fallible<()> {
    match Resp::connect(peer.address())?.call(&["SCRIPT", "LOAD", SCRIPT])? {
        sha if sha.text() == RATE_LIMITER.commands.split(' ').nth(1) => Ok(()),
        reply => Err(format!("SCRIPT LOAD replied {:?}", reply.text()).into()),
    }
}
