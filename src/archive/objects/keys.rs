//! Encryption keys: the key file, and the wrapping of each object's own key.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use raftkv_support::text::{decode_lines, read_at_most};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};

use crate::error::Error;

const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 8;
const FILE_BYTES_MAX: u64 = 64 << 10;
pub(crate) const TAG_BYTES: usize = 16;
/// The size of a wrapped key: the wrapping key's id, a nonce, the encrypted key and its tag.
pub(crate) const WRAPPED_BYTES: usize = ID_BYTES + NONCE_LEN + KEY_BYTES + TAG_BYTES;

/// The keys of a key file. The first encrypts, and all decrypt. The default has none.
#[derive(Clone, Default)]
pub struct Keys {
    keys: Arc<[Key]>,
    allows_unencrypted: bool,
}

#[derive(Clone)]
struct Key {
    /// A fingerprint, which names the key in objects and in errors.
    id: [u8; ID_BYTES],
    cipher: LessSafeKey,
}

impl Keys {
    /// Reads a key file. An error never quotes its content.
    pub fn read(path: &Path) -> Result<Self, String> {
        let text = path.to_string_lossy();
        let mut words = text.split([':', ',', ' ', '\t', '\r', '\n']);
        if words.any(|word| decode(word).is_some()) && !path.exists() {
            return Err("expected the path of a file, not the key itself".to_owned());
        }
        let bytes = read_at_most(path, FILE_BYTES_MAX + 1)
            .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        Self::parse(&bytes).map_err(|reason| {
            format!("{}: {reason}; create a key with 'openssl rand -hex 32'", path.display())
        })
    }

    /// Parses 32 raw bytes, or lines of `[LABEL:]KEY` in hexadecimal or Base64, and `#` comments.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        if let Ok(raw) = bytes.try_into() {
            return Ok(Self { keys: [Key::new(raw)].into(), allows_unencrypted: false });
        }
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(format!("it is larger than {FILE_BYTES_MAX} bytes"));
        }
        let text = decode_lines(bytes);
        let text = String::from_utf8_lossy(&text);
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
        let keys = (1..).zip(lines).filter(|(_, line)| !line.is_empty()).map(|(number, line)| {
            let mut words = line.rsplit([':', ' ', '\t']).map(decode);
            match words.next().flatten() {
                None => Err(format!("line {number} is not 32 bytes in hex or Base64")),
                Some(_) if words.any(|key| key.is_some()) => {
                    Err(format!("line {number} has several keys, which need a line each"))
                }
                Some(key) => Ok(Key::new(key)),
            }
        });
        let keys = Self { keys: keys.collect::<Result<_, _>>()?, allows_unencrypted: false };
        if keys.is_empty() { Err("it has no key".to_owned()) } else { Ok(keys) }
    }

    /// Returns whether there is no key, so that objects are written unencrypted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Sets whether unencrypted objects are read although there are keys.
    #[must_use]
    pub fn allowing_unencrypted(self, allows_unencrypted: bool) -> Self {
        Self { allows_unencrypted, ..self }
    }

    /// Refuses an unencrypted object if there are keys: anyone who can write to the store could
    /// have made it.
    pub(crate) fn check_unencrypted(&self, object: &str) -> Result<(), Error> {
        let is_allowed = self.is_empty() || self.allows_unencrypted;
        if is_allowed { Ok(()) } else { Err(Error::Unencrypted { object: object.to_owned() }) }
    }

    /// Returns only the key that encrypts.
    pub(crate) fn current(&self) -> Self {
        Self { keys: self.keys.iter().take(1).cloned().collect(), allows_unencrypted: false }
    }

    /// Draws a key for one object, and appends its wrapped form to the `header` that it
    /// authenticates.
    pub(crate) fn wrap_new(&self, header: &mut Vec<u8>) -> io::Result<Option<LessSafeKey>> {
        let Some(key) = self.keys.first() else { return Ok(None) };
        let failed = |_| io::Error::other("cannot create an encryption key");
        let (mut secret, mut nonce) = ([0; KEY_BYTES], [0; NONCE_LEN]);
        SystemRandom::new().fill(&mut secret).map_err(failed)?;
        SystemRandom::new().fill(&mut nonce).map_err(failed)?;
        let (unique, mut wrapped) = (Nonce::assume_unique_for_key(nonce), secret.to_vec());
        key.cipher
            .seal_in_place_append_tag(unique, Aad::from(&header[..]), &mut wrapped)
            .map_err(failed)?;
        header.extend([&key.id[..], &nonce, &wrapped].concat());
        Ok(Some(cipher(secret)))
    }

    /// Recovers an object's key from a `header` that ends with its wrapped form.
    pub(crate) fn unwrap_from(&self, object: &str, header: &[u8]) -> Result<LessSafeKey, Error> {
        let (before, wrapped) = header.split_at(header.len() - WRAPPED_BYTES);
        let (id, wrapped) = wrapped.split_at(ID_BYTES);
        let Some(key) = self.keys.iter().find(|key| key.id == id) else {
            let reason = match self.is_empty() {
                true => "give its file with --archive-key-file".to_owned(),
                false => format!("wrong key, --archive-key-file has only {}", self.ids()),
            };
            return Err(Error::Key { object: object.to_owned(), key: hex(id), reason });
        };
        let (nonce, mut secret) = (&wrapped[..NONCE_LEN], wrapped[NONCE_LEN..].to_vec());
        Nonce::try_assume_unique_for_key(nonce)
            .and_then(|nonce| key.cipher.open_in_place(nonce, Aad::from(before), &mut secret))
            .ok()
            .and_then(|secret| <[u8; KEY_BYTES]>::try_from(&*secret).ok())
            .map(cipher)
            .ok_or_else(|| Error::damaged(object, "its header fails authentication"))
    }

    fn ids(&self) -> String {
        self.keys.iter().map(|key| hex(&key.id)).collect::<Vec<_>>().join(", ")
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keys({})", self.ids())
    }
}

impl Key {
    fn new(secret: [u8; KEY_BYTES]) -> Self {
        let master = hmac::Key::new(hmac::HMAC_SHA256, &secret);
        let derive = |purpose: &str| hmac::sign(&master, purpose.as_bytes());
        let (id, wrapping) = (derive("raftkv key id"), derive("raftkv key wrap"));
        Self {
            id: std::array::from_fn(|at| id.as_ref()[at]),
            cipher: cipher(std::array::from_fn(|at| wrapping.as_ref()[at])),
        }
    }
}

fn cipher(secret: [u8; KEY_BYTES]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &secret).expect("AES-256 takes 32 bytes"))
}

fn decode(text: &str) -> Option<[u8; KEY_BYTES]> {
    let bytes = if text.len() == 2 * KEY_BYTES {
        let digits: Vec<u32> = text.chars().map(|it| it.to_digit(16)).collect::<Option<_>>()?;
        digits.chunks(2).map(|pair| (pair[0] << 4 | pair[1]) as u8).collect()
    } else {
        STANDARD.decode(text).or_else(|_| URL_SAFE.decode(text)).ok()?
    };
    bytes.try_into().ok()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_the_same_in_every_notation() {
        let raw = [0xfb; KEY_BYTES];
        let ids = |text: String| Keys::parse(text.as_bytes()).map(|keys| keys.ids());
        let id = Keys::parse(&raw).unwrap().ids();
        for text in [hex(&raw), hex(&raw).to_uppercase(), STANDARD.encode(raw)] {
            assert_eq!(ids(format!("{text}\n")).unwrap(), id);
            assert_eq!(
                ids(format!("# new\r\n2027:{text}\r\n\n{text}")).unwrap(),
                format!("{id}, {id}")
            );
        }
        for text in ["", "# none\n", "hunter2\n", &hex(&raw)[2..], &"é".repeat(32)] {
            assert!(!ids(text.to_owned()).unwrap_err().contains("hunter2"));
        }
        assert!(Keys::read("/dev/zero".as_ref()).unwrap_err().contains("larger"));
    }
}
