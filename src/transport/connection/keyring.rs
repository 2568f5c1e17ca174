//! The keyring: the secrets by which nodes without TLS recognise each other, and the rule for
//! admitting a peer. The handshake finds out whether two nodes share a secret.
//!
//! A secret is the hash of an administrator's password, or a *member key*. Member keys are random.
//! Nodes that admit each other exchange theirs, and keep them in their data directories. A member
//! therefore stays one when the password is set or changed, even if it is down at that time, and
//! only a node with an empty directory needs the password.

use std::collections::BTreeSet;
use std::io;

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::acl::Hash;
use raftkv_storage::types::NodeId;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::watch;

/// Every node keeps the smallest member keys, so that all nodes keep the same ones.
const MEMBER_KEYS_MAX: usize = 8;
/// The most secrets that a handshake tries.
const SECRETS_MAX: usize = 128;

const CLOSED: &str = "closed";
const HANDSHAKE_REQUIRED: &str = "handshake-required";

pub(super) type Key = [u8; 32];

/// A peer's standing on one connection. The listener attaches it to each request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The nodes have admitted each other.
    Member,
    /// The peer may only exchange reports, so that neither node takes the other for dead and starts
    /// a second cluster.
    Stranger,
}

/// The part of a keyring that survives a restart.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Stored {
    member_keys: BTreeSet<Key>,
    /// Whether the cluster's users require a password.
    is_closed: bool,
    /// Whether the feature level rules out members that lack the handshake. Only release 0.2.0
    /// uses it: after a rollback, that release would admit such peers until it has read its log.
    requires_handshake: bool,
}

impl Stored {
    fn parse(text: &str) -> Self {
        let key = |line: &str| Hash::from_hex(line.as_bytes()).map(Hash::to_bytes);
        let has = |word| text.lines().any(|line| line == word);
        Self {
            member_keys: text.lines().filter_map(key).take(MEMBER_KEYS_MAX).collect(),
            is_closed: has(CLOSED),
            requires_handshake: has(HANDSHAKE_REQUIRED),
        }
    }

    /// Returns the text of the `KEYRING` file.
    pub fn encode(&self) -> String {
        let words = [(self.is_closed, CLOSED), (self.requires_handshake, HANDSHAKE_REQUIRED)];
        let words = words.into_iter().filter(|it| it.0).map(|it| it.1.to_owned());
        let keys = self.member_keys.iter().map(|key| Hash::from_bytes(*key).to_hex());
        words.chain(keys).map(|line| line + "\n").collect()
    }
}

/// What a node knows of its cluster's password from other sources than the `KEYRING` file.
#[derive(Clone, Default)]
struct Current {
    user_secrets: Vec<Hash>,
    /// Whether the node has reason to expect a password, although it has not seen one applied.
    expects_password: bool,
    has_log: bool,
}

/// One node's secrets.
pub struct Keyring {
    pub(super) node: NodeId,
    flag_secrets: Vec<Hash>,
    stored: watch::Sender<Stored>,
    current: watch::Sender<Current>,
}

impl Keyring {
    /// Creates a keyring from the text of the `KEYRING` file, which is empty for a new node.
    pub fn new(
        node: NodeId,
        text: &str,
        flag_secrets: Vec<Hash>,
        expects_password: bool,
    ) -> io::Result<Self> {
        let mut stored = Stored::parse(text);
        if stored.member_keys.is_empty() {
            stored.member_keys.insert(random()?);
        }
        let current = watch::Sender::new(Current { expects_password, ..Current::default() });
        Ok(Self { node, flag_secrets, stored: watch::Sender::new(stored), current })
    }

    /// Returns a receiver of the changes that must be written to the `KEYRING` file.
    pub fn subscribe(&self) -> watch::Receiver<Stored> {
        self.stored.subscribe()
    }

    /// Sets the secrets of the cluster's users, and whether those users require a password.
    pub fn set_users(&self, secrets: Vec<Hash>, is_closed: bool) {
        self.current.send_modify(|it| it.user_secrets = secrets);
        self.stored
            .send_if_modified(|it| std::mem::replace(&mut it.is_closed, is_closed) != is_closed);
    }

    /// Records that the cluster has turned out to need no password.
    pub fn expect_no_password(&self) {
        self.current.send_modify(|it| it.expects_password = false);
    }

    /// Records that the node has log entries, and the feature level that it has applied.
    pub fn note_log(&self, level: FeatureLevel) {
        self.current.send_modify(|it| it.has_log = true);
        if level.authenticates_peers() {
            self.stored.send_if_modified(|it| !std::mem::replace(&mut it.requires_handshake, true));
        }
    }

    /// Returns whether the cluster's users require a password. A stranger's reports then have no
    /// effect on this node, unless they say that its cluster was replaced.
    pub fn is_closed(&self) -> bool {
        self.stored.borrow().is_closed
    }

    pub(super) fn has_log(&self) -> bool {
        self.current.borrow().has_log
    }

    /// Returns whether to admit a peer that shares no secret with this node. A node that expects a
    /// password may be bringing the first one to a running cluster, so it admits a peer with a log.
    pub(super) fn admits_without_secret(&self, peer_has_log: bool) -> bool {
        !self.is_closed() && (peer_has_log || !self.current.borrow().expects_password)
    }

    /// Returns the trust in a peer that lacks the handshake, and so proves no secret.
    pub(super) fn trust_without_handshake(&self) -> Trust {
        if self.admits_without_secret(false) { Trust::Member } else { Trust::Stranger }
    }

    pub(super) fn secrets(&self) -> Vec<Key> {
        let (members, current) = (self.member_keys(), self.current.borrow());
        let hashes = self.flag_secrets.iter().chain(&current.user_secrets);
        members.into_iter().chain(hashes.map(|it| it.to_bytes())).take(SECRETS_MAX).collect()
    }

    pub(super) fn member_keys(&self) -> Vec<Key> {
        self.stored.borrow().member_keys.iter().copied().collect()
    }

    pub(super) fn add_member_keys(&self, keys: Vec<Key>) {
        self.stored.send_if_modified(|stored| {
            let all = BTreeSet::from_iter(stored.member_keys.iter().copied().chain(keys));
            let kept = all.into_iter().take(MEMBER_KEYS_MAX).collect();
            std::mem::replace(&mut stored.member_keys, kept) != stored.member_keys
        });
    }
}

impl std::fmt::Debug for Keyring {
    /// Omits the secrets.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Keyring").field("node", &self.node).finish_non_exhaustive()
    }
}

pub(super) fn random() -> io::Result<Key> {
    let mut key = Key::default();
    let filled = SystemRandom::new().fill(&mut key);
    filled.map_err(|_| io::Error::other("the operating system provides no random bytes"))?;
    Ok(key)
}
