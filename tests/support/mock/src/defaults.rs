//! The trait methods that both mock stores implement alike, and the types that those methods name.

pub(crate) use raftkv_frontends::backend::{Download, FlushList, PeerOutcome, SiteState};
pub(crate) use raftkv_frontends::console::NodeState;
pub(crate) use raftkv_storage::health::{AdminAction, NotReady};
pub(crate) use raftkv_storage::keyspace::acl::{Caller, Change};
pub(crate) use raftkv_storage::keyspace::rdb_file::ExportOptions;
pub(crate) use raftkv_storage::members::ClusterStatus;
pub(crate) use raftkv_storage::reshard::Request;

/// Methods of `Store` for a store that ignores withdrawals and has no threads of its own.
macro_rules! store_defaults {
    () => {
        fn execute_in<'a>(&'a self, batch: Batch, _slot: &'a Slot) -> Pending<'a, Vec<Reply>> {
            self.execute(batch)
        }

        fn is_delayed_by_script(&self) -> bool {
            false
        }

        fn connection_runtime(&self) -> Option<tokio::runtime::Handle> {
            None
        }
    };
}
pub(crate) use store_defaults;

/// Methods of `Admin` for a store that has no other members and refuses every request.
macro_rules! admin_defaults {
    () => {
        fn save_status(&self) -> SaveStatus {
            SaveStatus::default()
        }

        fn inspect(&self, _member: NodeId) -> Pending<'_, Option<defaults::NodeState>> {
            Box::pin(async { Ok(None) })
        }

        fn cluster_status(&self) -> Pending<'_, defaults::ClusterStatus> {
            Box::pin(async { Ok(defaults::ClusterStatus::default()) })
        }

        fn leader_users_revision(&self) -> Pending<'_, Option<u64>> {
            Box::pin(async { Ok(self.cluster_status().await?.users_revision) })
        }

        fn playground_url(&self) -> Option<String> {
            None
        }

        fn may_found(&self) -> Option<bool> {
            None
        }

        fn start_up_wait(&self) -> Option<defaults::NotReady> {
            None
        }

        fn administer(&self, _action: defaults::AdminAction) -> Pending<'_, Reply> {
            Box::pin(async { Ok(Reply::error("ERR this store cannot be administered")) })
        }

        fn site_state(&self) -> Pending<'_, defaults::SiteState> {
            Box::pin(async { Ok(defaults::SiteState::default()) })
        }

        fn promote_site(&self, _cluster: String, _candidate: NodeId) -> Pending<'_, Reply> {
            Box::pin(async { Ok(Reply::error("ERR this store has no sites")) })
        }

        fn give_up_promotion(&self, _cluster: String) -> Pending<'_, Reply> {
            Box::pin(async { Ok(Reply::error("ERR this store has no sites")) })
        }

        fn change_sharded_users(
            &self,
            _change: defaults::Change,
            _caller: defaults::Caller,
        ) -> Pending<'_, Reply> {
            Box::pin(async { Ok(Reply::error("ERR this store has no shards")) })
        }

        fn reshard<'a>(
            &'a self,
            _request: defaults::Request,
            _chunk: &'a [u8],
        ) -> Pending<'a, Vec<Reply>> {
            Box::pin(async { Ok(vec![Reply::error("this store cannot be resharded")]) })
        }

        fn control_peer_clients(
            &self,
            _words: Vec<bytes::Bytes>,
            _needs_all: bool,
        ) -> Pending<'_, defaults::PeerOutcome> {
            Box::pin(async { Ok(defaults::PeerOutcome::default()) })
        }

        fn query_member(
            &self,
            _member: raftkv_storage::types::NodeId,
            _words: Vec<bytes::Bytes>,
        ) -> Pending<'_, Option<Reply>> {
            Box::pin(async { Ok(None) })
        }

        fn query_peers(
            &self,
            _words: Vec<bytes::Bytes>,
        ) -> Pending<'_, Vec<(raftkv_storage::types::NodeId, Option<Reply>)>> {
            Box::pin(async { Ok(Vec::new()) })
        }

        fn backup(&self, _allows_stale: bool) -> Pending<'_, defaults::Download> {
            Box::pin(async { Ok(Err("this store cannot be backed up".to_owned())) })
        }

        fn flushes(&self) -> Pending<'_, Result<defaults::FlushList, String>> {
            Box::pin(async { Ok(Ok(defaults::FlushList::default())) })
        }

        fn backup_before_flush(
            &self,
            _index: u64,
            _db: Option<u8>,
        ) -> Pending<'_, Option<defaults::Download>> {
            Box::pin(async { Ok(None) })
        }

        fn export(
            &self,
            _options: defaults::ExportOptions,
            _with_length: bool,
        ) -> Pending<'_, defaults::Download> {
            Box::pin(async { Ok(Err("this store cannot be exported".to_owned())) })
        }

        fn save(&self) -> Pending<'_, Reply> {
            Box::pin(async { Ok(Reply::error("ERR this store takes no snapshots")) })
        }

        fn save_in_background(&self) -> Pending<'_, Reply> {
            self.save()
        }

        fn shut_down(&self) -> bool {
            false
        }
    };
}
pub(crate) use admin_defaults;
