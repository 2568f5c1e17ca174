//! What a connection answers by itself, whatever the state of the cluster: a session command never
//! fails because there is no leader.

pub(super) mod caching;
pub(super) mod command_queue;
pub(super) mod transaction;

use raftkv_storage::keyspace::command::{self as table, Spec};

use caching::Caching;
use transaction::Transaction;

use super::codec::encode::Protocol;
use super::shared::registry::Client;

/// What one connection has agreed on with its client.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) protocol: Protocol,
    pub(super) reply_mode: ReplyMode,
    pub(super) caching: Caching,
    pub(super) transaction: Transaction,
    /// How many commands EXEC is answering now, if it is.
    pub(super) in_exec: Option<usize>,
    /// Whether READONLY was said.
    pub(super) is_readonly: bool,
    /// What CLIENT LIST shows as `cmd`.
    pub(super) last_command: &'static Spec,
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
            protocol: Protocol::default(),
            reply_mode: ReplyMode::On,
            caching: Caching::default(),
            transaction: Transaction::default(),
            in_exec: None,
            is_readonly: false,
            last_command,
        }
    }
}

impl Session {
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

    /// Returns whether a follower may answer reads: of keys if READONLY was said, and others
    /// always, since for them there is no slot to be sent to. Not to those who keep what they have
    /// read: a follower hears of a change when it is made, and they have to know before.
    pub(super) fn allows_follower_reads(&self, has_keys: bool) -> bool {
        (self.is_readonly || !has_keys) && !self.caching.is_on()
    }

    /// Makes what happened visible to CLIENT LIST.
    pub(super) fn publish(&self, client: &Client) {
        let mut info = client.info();
        info.last_command = self.last_command.name;
        info.last_active = std::time::Instant::now();
        info.protocol = self.protocol;
        info.queued = self.transaction.queued().or(self.in_exec);
        info.watched = self.transaction.watched();
        info.is_readonly = self.is_readonly;
    }
}
