//! The node token: a secret in the data directory, which proves access to the node's files.
//!
//! A node without a quorum cannot tell whether a user has been revoked. A client that can read the
//! token can also read the data, so the users that the node knows are enough for it.
//!
//! The token is the HTTP port, a hyphen and 256 random bits in hexadecimal. The port lets a client
//! check that it sends the token to the node that wrote it.

use std::io;
use std::path::{Path, PathBuf};

use raftkv_storage::data_dir::Marker;
use raftkv_storage::keyspace::acl::Hash;
use ring::rand::{SecureRandom, SystemRandom};

/// The name of the token's file in the data directory.
pub const TOKEN_FILE: &str = "TOKEN";
/// The HTTP header that carries the token.
pub const TOKEN_HEADER: &str = "raftkv-node-token";

#[derive(Debug)]
pub(crate) struct Token {
    pub(crate) path: PathBuf,
    hash: Hash,
}

impl Token {
    /// Reads the token, or creates it. An existing one is kept, so that a full disk loses nothing.
    pub(super) fn open(data_dir: &Path, http_port: u16) -> io::Result<Self> {
        let path = std::path::absolute(data_dir.join(TOKEN_FILE))?;
        let mut text = Marker::Token.read(data_dir).ok().flatten().unwrap_or_default();
        if token_port(text.trim()) != Some(http_port) {
            let mut random = [0; 32];
            let filled = SystemRandom::new().fill(&mut random);
            filled
                .map_err(|_| io::Error::other("the operating system provides no random bytes"))?;
            text = format!("{http_port}-{}\n", Hash::of(&random).to_hex());
            Marker::Token.write(data_dir, Some(&text)).map_err(io::Error::other)?;
        }
        Ok(Self { path, hash: Hash::of(text.trim().as_bytes()) })
    }

    pub(crate) fn matches(&self, sent: &[u8]) -> bool {
        Hash::of(sent) == self.hash
    }
}

/// Returns the HTTP port of a token's node, or `None` if the text is not a token.
#[must_use]
pub fn token_port(token: &str) -> Option<u16> {
    let (port, secret) = token.split_once('-')?;
    Hash::from_hex(secret.as_bytes()).and(port.parse().ok())
}
