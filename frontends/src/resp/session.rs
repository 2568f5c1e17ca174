//! Per-connection state: login, protocol, database, reply mode, transaction and tracking.

pub(super) mod caching;
pub(super) mod call_kind;
pub(super) mod command_queue;
mod replay;
pub(super) mod transaction;

use std::time::Instant;

use raftkv_storage::keyspace::acl::NO_AUTH;
use raftkv_storage::keyspace::command::{self as table, Spec};
use raftkv_storage::keyspace::rdb_file::ExportOptions;
use raftkv_storage::keyspace::{DbIndex, Reply};

use caching::Caching;
use transaction::Transaction;

use super::codec::encode::Protocol;
use super::errors::Failure;
use super::shared::ServerState;
use super::shared::cursors::Owner;
use super::shared::registry::Client;
use crate::login::{self, Login};

/// The state that commands read and change on one connection.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) login: Login,
    pub(super) protocol: Protocol,
    pub(super) db: DbIndex,
    pub(super) is_subscribed: bool,
    pub(super) is_monitor: bool,
    pub(super) reply_mode: ReplyMode,
    pub(super) caching: Caching,
    pub(super) transaction: Transaction,
    /// The number of commands in the transaction, while EXEC runs them.
    pub(super) in_exec: Option<usize>,
    /// Whether READONLY is in effect.
    pub(super) is_readonly: bool,
    /// Whether the session is served as in forward mode, whatever the node's mode. Set for the web
    /// console, the Upstash routes and the application port of `raftkv dev`.
    pub(super) is_standalone: bool,
    /// The `cmd` field of CLIENT LIST.
    pub(super) last_command: &'static Spec,
    pub(super) sync: SyncRequest,
}

/// The options that REPLCONF has set for SYNC.
#[derive(Debug, Default)]
pub(super) struct SyncRequest {
    /// Whether the client has sent any option.
    pub(super) is_configured: bool,
    /// Whether the client accepts a file that ends with a mark and has no length.
    pub(super) reads_to_mark: bool,
    /// Whether the client expects no stream of writes after the file.
    pub(super) is_rdb_only: bool,
    /// Whether the client has sent the options of a replica.
    pub(super) is_replica: bool,
    pub(super) options: ExportOptions,
}

/// Which commands are answered (CLIENT REPLY).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyMode {
    On,
    Off,
    /// All but the next one.
    SkipNext,
}

impl Default for Session {
    fn default() -> Self {
        let last_command = table::lookup(b"ping").expect("the table has PING");
        Self {
            login: Login::default(),
            protocol: Protocol::default(),
            db: DbIndex::ZERO,
            is_subscribed: false,
            is_monitor: false,
            reply_mode: ReplyMode::On,
            caching: Caching::default(),
            transaction: Transaction::default(),
            in_exec: None,
            is_readonly: false,
            is_standalone: false,
            last_command,
            sync: SyncRequest::default(),
        }
    }
}

impl Session {
    /// Applies changes to the users.
    #[inline]
    pub(super) fn refresh_login(&mut self, shared: &ServerState, client: &Client) {
        if self.login.refresh(&shared.access) {
            self.publish_login(shared, client);
        }
    }

    /// Waits briefly for a node that is loading its users, and fails if it still is.
    pub(super) async fn wait_for_users(
        &mut self,
        shared: &ServerState,
        client: &Client,
    ) -> Result<(), Failure> {
        login::wait_until_unlocked(&shared.access).await;
        self.refresh_login(shared, client);
        if shared.access.is_locked() { Err(Failure::Locked) } else { Ok(()) }
    }

    /// Copies the login to the client registry. Needed after every change, for revocation.
    #[cold]
    pub(super) fn publish_login(&self, shared: &ServerState, client: &Client) {
        // The event loop checks only outdated logins, and may not have reached this one yet.
        shared.enforce_users(client);
        let mut info = client.info();
        (info.caller, info.leader_term) = (self.login.caller().cloned(), self.login.leader_term);
        info.proxied_login = self.login.proxied();
    }

    pub(super) fn cursor_owner(&self, index: &[u8]) -> Result<Owner, Reply> {
        let caller = self.login.caller().cloned().ok_or(NO_AUTH)?;
        Ok(Owner { caller, db: self.db, index: index.to_vec() })
    }

    /// Returns whether the connection is a RESP2 subscriber, which may send only a few commands.
    pub(super) fn is_in_subscribed_mode(&self) -> bool {
        self.is_subscribed && self.protocol == Protocol::Resp2
    }

    /// Returns whether the next command is to go unanswered.
    pub(super) fn is_silent_next(&mut self) -> bool {
        match self.reply_mode {
            ReplyMode::On => false,
            ReplyMode::Off => true,
            ReplyMode::SkipNext => {
                self.reply_mode = ReplyMode::On;
                true
            }
        }
    }

    /// Copies the session's state to the client registry, for CLIENT LIST.
    pub(super) fn publish(&self, client: &Client) {
        self.publish_at(client, Instant::now());
    }

    pub(super) fn publish_at(&self, client: &Client, now: Instant) {
        let mut info = client.info();
        info.last_command = self.last_command.name;
        info.last_active = now;
        info.protocol = self.protocol;
        info.db = self.db;
        info.queued = self.transaction.queued().or(self.in_exec);
        info.watched = self.transaction.watched();
        info.is_readonly = self.is_readonly;
    }
}
