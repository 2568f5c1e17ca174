//! The memory section of `GET /cluster/activity`: memory by database and by key prefix, and the
//! largest keys.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Memory by database, prefix and key. Bytes are those that count toward `maxmemory`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemoryProfile {
    /// Whether some keys have not been measured yet. If so, the prefixes are estimates, and a large
    /// key may be missing. Each further request measures more keys.
    pub is_estimate: bool,
    /// The number of keys that have been measured.
    pub sampled_keys: u64,
    /// The databases that have keys.
    pub databases: Vec<DatabaseMemory>,
    /// The key prefixes, largest first. No key counts toward two of them.
    pub prefixes: Vec<PrefixMemory>,
    /// The largest keys, largest first.
    pub largest_keys: Vec<KeyMemory>,
}

/// The size of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseMemory {
    pub db: u8,
    pub keys: u64,
    pub bytes: u64,
}

/// The size of the keys with one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PrefixMemory {
    pub db: u8,
    /// The prefix, with its last separator. It is empty for the keys that have no common prefix.
    pub prefix: String,
    /// The bytes of a prefix that is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix_base64: Option<String>,
    pub keys: u64,
    pub bytes: u64,
}

/// The size of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyMemory {
    pub db: u8,
    pub key: String,
    /// The bytes of a name that is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// Whether only the start of a long name is given.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_truncated: bool,
    /// The type, as TYPE names it.
    #[serde(rename = "type")]
    pub kind: String,
    /// The number of elements of a collection, or the length of a string.
    pub elements: u64,
    pub bytes: u64,
}
