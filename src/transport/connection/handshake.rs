//! The handshake of a connection without TLS: a mutual challenge and response with HMAC-SHA256,
//! over the secrets of the two [keyrings](super::keyring). It precedes the HTTP/2 preface, and
//! takes one round trip. It does not protect the traffic that follows.
//!
//! ```text
//! dialer:   hello | list of offers    an offer is a MAC of the dialer's nonce under one secret
//! listener: hello | answer            under a secret that was offered, or else under zeros
//! dialer:   answer
//!
//! hello  = GREETING | nonce | has_log u8
//! answer = MAC of both nonces | list of the sender's member keys, encrypted; empty to refuse
//! list   = count u8 | 32 bytes each
//! ```
//!
//! Every MAC covers the listener's node ID, so a process at the address of one node cannot pass a
//! handshake on to another node. Releases before 0.2.0 close the connection after the greeting.

use std::io;

use raftkv_storage::keyspace::acl::Hash;
use raftkv_storage::types::NodeId;
use ring::hmac;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::keyring::{Key, Keyring, Trust, random};

/// It has the length of the HTTP/2 preface, in whose place it is sent.
pub(super) const GREETING: &[u8; 24] = b"raftkv peer keys, v1\r\n\0\0";
/// The explanation for the log, when two nodes do not admit each other.
pub(super) const NO_SHARED_SECRET: &str = "one of the two nodes does not know the cluster's \
    password, or the address leads to another node; start a node whose data directory is empty \
    with the current password in --requirepass, or with the cluster's --aclfile";

const NO_SECRET: Key = [0; 32];
const OFFER: u8 = 0;
const LISTENER: u8 = 1;
const DIALER: u8 = 2;

/// The values that make the MACs of one handshake useless in any other.
struct Transcript {
    listener: NodeId,
    /// The dialer's nonce, and then the listener's. The latter is zero for the offers.
    nonces: [Key; 2],
}

impl Transcript {
    /// Position 0 is the proof of a role. The following ones encrypt its member keys.
    fn mac(&self, secret: &Key, role: u8, position: u8) -> Key {
        let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
        mac.update(&[role, position]);
        mac.update(self.nonces.as_flattened());
        mac.update(self.listener.as_str().as_bytes());
        mac.sign().as_ref().try_into().expect("a SHA-256 MAC has 32 bytes")
    }

    /// Compares in constant time.
    fn proves(&self, proof: &Key, secret: &Key, role: u8) -> bool {
        Hash::from_bytes(*proof) == Hash::from_bytes(self.mac(secret, role, 0))
    }

    /// Encrypts or decrypts member keys.
    fn mask(&self, secret: &Key, role: u8, keys: Vec<Key>) -> Vec<Key> {
        let masks = (1..=u8::MAX).map(|position| self.mac(secret, role, position));
        let pairs = keys.into_iter().zip(masks);
        pairs.map(|(key, mask)| std::array::from_fn(|at| key[at] ^ mask[at])).collect()
    }

    fn answer(&self, secret: &Key, role: u8, keys: Vec<Key>) -> Vec<u8> {
        [&self.mac(secret, role, 0)[..], &list(&self.mask(secret, role, keys))].concat()
    }
}

/// Runs the dialer's side. Returns `None` if the other side does not answer with the greeting.
pub(super) async fn dial(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    keyring: &Keyring,
    peer: NodeId,
) -> io::Result<Option<Trust>> {
    let (nonce, secrets) = (random()?, keyring.secrets());
    let mut transcript = Transcript { listener: peer, nonces: [nonce, Key::default()] };
    let offers = Vec::from_iter(secrets.iter().map(|it| transcript.mac(it, OFFER, 0)));
    stream.write_all(&[hello(&nonce, keyring), list(&offers)].concat()).await?;
    let mut greeting = [0; GREETING.len()];
    if stream.read_exact(&mut greeting).await.is_err() || greeting != *GREETING {
        return Ok(None);
    }
    transcript.nonces[1] = read_key(stream).await?;
    let has_log = stream.read_u8().await? == 1;
    let (proof, keys) = (read_key(stream).await?, read_list(stream).await?);
    let shared = secrets.into_iter().find(|it| transcript.proves(&proof, it, LISTENER));
    let admits = shared.is_some() || keyring.admits_without_secret(has_log);
    let (secret, is_member) = (shared.unwrap_or(NO_SECRET), admits && !keys.is_empty());
    let own = if is_member { keyring.member_keys() } else { Vec::new() };
    stream.write_all(&transcript.answer(&secret, DIALER, own)).await?;
    if !is_member {
        return Ok(Some(Trust::Stranger));
    }
    keyring.add_member_keys(transcript.mask(&secret, LISTENER, keys));
    Ok(Some(Trust::Member))
}

/// Runs the listener's side, after the greeting has been read.
pub(super) async fn accept(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    keyring: &Keyring,
) -> io::Result<Trust> {
    let nonces = [read_key(stream).await?, Key::default()];
    let mut transcript = Transcript { listener: keyring.node, nonces };
    let (has_log, offers) = (stream.read_u8().await? == 1, read_list(stream).await?);
    // An offer may be a replay, so only the dialer's answer proves that it has the secret.
    let is_offered = |secret: &Key| offers.contains(&transcript.mac(secret, OFFER, 0));
    let shared = keyring.secrets().into_iter().find(is_offered);
    let admits = shared.is_some() || keyring.admits_without_secret(has_log);
    let (secret, nonce) = (shared.unwrap_or(NO_SECRET), random()?);
    transcript.nonces[1] = nonce;
    let own = if admits { keyring.member_keys() } else { Vec::new() };
    let answer = transcript.answer(&secret, LISTENER, own);
    stream.write_all(&[hello(&nonce, keyring), answer].concat()).await?;
    let (proof, keys) = (read_key(stream).await?, read_list(stream).await?);
    let is_proven = shared.is_none() || transcript.proves(&proof, &secret, DIALER);
    if !admits || !is_proven || keys.is_empty() {
        return Ok(Trust::Stranger);
    }
    keyring.add_member_keys(transcript.mask(&secret, DIALER, keys));
    Ok(Trust::Member)
}

fn hello(nonce: &Key, keyring: &Keyring) -> Vec<u8> {
    [&GREETING[..], nonce, &[u8::from(keyring.has_log())]].concat()
}

fn list(keys: &[Key]) -> Vec<u8> {
    let count = u8::try_from(keys.len()).expect("a keyring limits its secrets");
    [&[count], keys.as_flattened()].concat()
}

async fn read_key(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Key> {
    let mut key = Key::default();
    stream.read_exact(&mut key).await?;
    Ok(key)
}

async fn read_list(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<Key>> {
    let mut keys = vec![Key::default(); stream.read_u8().await?.into()];
    stream.read_exact(keys.as_flattened_mut()).await?;
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use raftkv_storage::keyspace::FeatureLevel;

    use super::*;

    /// Returns the keyring of an empty node with this `--requirepass`.
    fn empty(node: &str, password: Option<&str>) -> Keyring {
        let secrets = Vec::from_iter(password.map(|it| Hash::of(it.as_bytes())));
        Keyring::new(node.parse().unwrap(), "", secrets, password.is_some()).unwrap()
    }

    fn apply_password(keyring: &Keyring, password: &str) {
        keyring.note_log(FeatureLevel::LATEST);
        keyring.set_users(vec![Hash::of(password.as_bytes())], true);
    }

    async fn connect(dialer: &Keyring, listener: &Keyring, expected: NodeId) -> Trust {
        let (mut near, mut far) = tokio::io::duplex(1 << 16);
        let accepting = async {
            far.read_exact(&mut [0; GREETING.len()]).await.unwrap();
            accept(&mut far, listener).await.unwrap()
        };
        let (dialed, accepted) = tokio::join!(dial(&mut near, dialer, expected), accepting);
        assert_eq!(dialed.unwrap(), Some(accepted));
        accepted
    }

    /// Returns the trust between two nodes, which must be the same in both directions.
    async fn meet(a: &Keyring, b: &Keyring) -> Trust {
        let trust = connect(a, b, b.node).await;
        assert_eq!(connect(b, a, a.node).await, trust);
        trust
    }

    #[tokio::test]
    async fn empty_node_needs_the_current_password() {
        let member = empty("A", None);
        apply_password(&member, "new");
        for password in [None, Some("old")] {
            let other = empty("B", password);
            other.note_log(FeatureLevel::LATEST);
            assert_eq!(meet(&member, &other).await, Trust::Stranger);
            assert_eq!([member.member_keys().len(), other.member_keys().len()], [1, 1]);
        }
        let other = empty("B", Some("new"));
        assert_eq!(connect(&other, &member, "C".parse().unwrap()).await, Trust::Stranger);
        assert_eq!(meet(&member, &other).await, Trust::Member);
    }

    #[tokio::test]
    async fn member_that_missed_the_first_password_is_admitted_by_its_stored_keys() {
        let [a, away] = ["A", "B"].map(|id| empty(id, None));
        assert_eq!(meet(&a, &away).await, Trust::Member);
        let text = away.subscribe().borrow().encode();
        apply_password(&a, "first");
        let later = empty("C", Some("first"));
        assert_eq!(meet(&a, &later).await, Trust::Member);
        apply_password(&later, "first");
        let restarted = Keyring::new(away.node, &text, Vec::new(), false).unwrap();
        assert_eq!(meet(&later, &restarted).await, Trust::Member);
    }

    #[tokio::test]
    async fn founder_with_a_password_admits_an_open_cluster_but_no_empty_node() {
        let (founder, other) = (empty("A", Some("first")), empty("B", None));
        assert_eq!(meet(&founder, &other).await, Trust::Stranger);
        other.note_log(FeatureLevel::LATEST);
        assert_eq!(meet(&founder, &other).await, Trust::Member);
    }

    #[test]
    fn peer_without_the_handshake_is_admitted_only_without_a_password() {
        assert_eq!(empty("A", Some("secret")).trust_without_handshake(), Trust::Stranger);
        let member = empty("A", None);
        assert_eq!(member.trust_without_handshake(), Trust::Member);
        apply_password(&member, "secret");
        let text = member.subscribe().borrow().encode();
        let restarted = Keyring::new(member.node, &text, Vec::new(), false).unwrap();
        assert_eq!(restarted.trust_without_handshake(), Trust::Stranger);
    }
}
