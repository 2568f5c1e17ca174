//! Tells the writes of clients from expiry, which a master also sends as DEL, UNLINK or HDEL.
//!
//! The cluster knows the deadlines. A deletion is an expiry if its key or field is due there.

use raftkv_storage::keyspace::{DbIndex, import};

use crate::import::aof::Operation;
use crate::import::cluster::{Cluster, KEY_OVERHEAD_BYTES};

/// Allows for a source whose clock is ahead.
const CLOCK_MARGIN_MS: u64 = 1000;
const QUERY_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Writes {
    has_other_writes: bool,
    /// Keys, each with its field after HDEL.
    deleted: Vec<import::KeyOrField>,
    bytes: usize,
}

impl Writes {
    /// Returns whether the step certainly has a write of a client.
    pub(super) fn add(&mut self, operation: &Operation) -> bool {
        match operation {
            _ if self.has_other_writes => {}
            Operation::Write { db, spec, args } => match (spec.name, &args[..]) {
                ("del" | "unlink", [key]) => self.delete(*db, key, None),
                ("hdel", [key, fields @ ..]) => {
                    fields.iter().for_each(|field| self.delete(*db, key, Some(field)));
                }
                _ => self.has_other_writes = true,
            },
            _ => self.has_other_writes = true,
        }
        self.has_other_writes
    }

    fn delete(&mut self, db: DbIndex, key: &[u8], field: Option<&[u8]>) {
        self.bytes += KEY_OVERHEAD_BYTES + key.len() + field.map_or(0, <[u8]>::len);
        self.has_other_writes |= self.bytes > QUERY_BYTES;
        if !self.has_other_writes {
            self.deleted.push((db, key.to_vec(), field.map(<[u8]>::to_vec)));
        }
    }

    /// Returns whether a client may have deleted something. The step must not be applied yet.
    pub(super) fn has_client_deletion(self, cluster: &mut Cluster) -> anyhow::Result<bool> {
        if self.has_other_writes || self.deleted.is_empty() {
            return Ok(false);
        }
        let request = |keys: &[_]| import::lasting(CLOCK_MARGIN_MS, keys);
        Ok(cluster.look_up(&self.deleted, |(_, key, _)| key, request)?.contains(&true))
    }
}
