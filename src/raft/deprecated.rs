//! Deprecated names of public items. Each is an alias, so that existing programs keep compiling.

#![allow(missing_docs, reason = "each note names the documented item")]

use crate::{Options, Raft};

impl Options {
    #[deprecated = "use `lease_grant_us`"]
    pub fn pledge_us(&self) -> u64 {
        self.lease_grant_us()
    }
}

impl Raft {
    #[deprecated = "use `replicate_to_all`"]
    pub fn ask_everybody(&mut self) {
        self.replicate_to_all();
    }

    #[deprecated = "use `has_replicating_quorum`"]
    pub fn has_majority_at_hand(&self) -> bool {
        self.has_replicating_quorum()
    }

    #[deprecated = "use `total_log_bytes`"]
    pub fn log_bytes_ever(&self) -> usize {
        self.total_log_bytes()
    }
}
