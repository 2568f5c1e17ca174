//! Warnings about legal values that are almost surely mistakes, for the settings that both a flag
//! and CONFIG SET can change. Each warning begins with the setting's name, and says how the value
//! was read.

use raftkv_storage::keyspace::cache::CacheScope;

const MIB: u64 = 1 << 20;
/// A shorter script time limit was probably written in seconds.
const SCRIPT_TIME_MS_MIN: u64 = 100;

/// Checks a value in the form in which CONFIG GET shows it. `memory_bytes` is the node's memory.
#[must_use]
pub fn warning(name: &str, value: &str, memory_bytes: u64) -> Option<String> {
    let reading = match (name, value.parse::<u64>()) {
        ("maxmemory", Ok(bytes @ 1..MIB)) => format!(
            "{bytes} bytes, so almost all writes are refused; a number without a unit is in bytes; \
             add a unit, as in 512mb or 4gb"
        ),
        ("maxmemory" | "script-memory-limit" | "watch-history", Ok(bytes))
            if bytes > memory_bytes =>
        {
            above_memory(bytes, memory_bytes)
        }
        ("script-time-limit" | "script-time-limit-ms", Ok(ms @ ..SCRIPT_TIME_MS_MIN)) => format!(
            "{ms} milliseconds, after which every script is stopped; for {ms} seconds, write {}",
            ms * 1_000
        ),
        (CacheScope::PREFIXES, _) => value.split(' ').find_map(literal_prefix)?,
        _ => return None,
    };
    Some(format!("{name} is read as {reading}"))
}

/// Describes a size that exceeds the memory.
#[must_use]
pub fn above_memory(bytes: u64, memory_bytes: u64) -> String {
    format!(
        "{} MiB, but only {} MiB of memory is available, so the node may be killed before it \
         reaches that limit; lower it",
        bytes.div_ceil(MIB),
        memory_bytes / MIB
    )
}

/// Describes a prefix that was probably meant as a list, as a pattern, or as no prefix.
fn literal_prefix(prefix: &str) -> Option<String> {
    let advice = match prefix {
        "none" => "for no prefix, give an empty value",
        _ if prefix.contains([',', ';']) => {
            "separate prefixes with spaces, not with commas or semicolons"
        }
        _ if prefix.contains('*') => "a prefix is not a pattern",
        _ => return None,
    };
    let prefix = &prefix[..prefix.floor_char_boundary(100)];
    Some(format!("having the literal prefix {prefix:?}; {advice}"))
}
