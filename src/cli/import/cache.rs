//! The cluster's declared cache, whose keys may be evicted during and after an import.

#[derive(serde::Deserialize)]
pub(super) struct Cache {
    /// Separated by spaces, as are the `databases`.
    prefixes: String,
    databases: String,
    /// Whether the cluster is full, or has evicted keys. Only then can keys be missing.
    #[serde(default)]
    pub(super) evicts: bool,
}

impl Cache {
    pub(super) fn may_have_evicted(&self, db: u64, key: &[u8]) -> bool {
        let has_db = |number: &str| number.parse() == Ok(db);
        let has_prefix = |prefix: &str| key.starts_with(prefix.as_bytes());
        self.evicts
            && (self.databases.split_ascii_whitespace().any(has_db)
                || self.prefixes.split_ascii_whitespace().any(has_prefix))
    }
}
