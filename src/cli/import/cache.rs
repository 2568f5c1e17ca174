//! The cluster's declared cache, whose keys may be evicted during and after an import.

use serde_json::Value;

pub(super) struct Cache {
    prefixes: Vec<String>,
    databases: Vec<u64>,
    /// Whether the cluster is full, or has evicted keys. Only then can keys be missing.
    pub(super) evicts: bool,
}

impl Cache {
    /// Reads the answer to `GET /import`. Returns `None` if no cache is declared.
    pub(super) fn of(answer: &Value) -> Option<Self> {
        let cache = &answer["cache"];
        let words = |name: &str| cache[name].as_str().map(str::split_ascii_whitespace);
        Some(Self {
            prefixes: words("prefixes")?.map(str::to_owned).collect(),
            databases: words("databases")?.filter_map(|number| number.parse().ok()).collect(),
            evicts: cache["evicts"] == true,
        })
    }

    pub(super) fn may_have_evicted(&self, db: u64, key: &[u8]) -> bool {
        let has_prefix = || self.prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
        self.evicts && (self.databases.contains(&db) || has_prefix())
    }
}
