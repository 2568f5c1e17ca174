//! IDENTITY file: the directory format, node id and cluster id, as checksummed text.

use std::io::Read;
use std::path::Path;

use crate::disk::error::Error;
use crate::disk::fs::{self, FileReader, Place};
use crate::types::{ClusterId, NodeId};

/// The format of a directory at feature level 1. It is recorded in IDENTITY, which is read first,
/// so a version that does not know the format refuses the directory.
pub(super) const FORMAT: u8 = 3;
/// The format for the highest feature level. Each level raises the format by one.
pub(super) const FORMAT_MAX: u8 = 13;
/// The oldest format that is read. Start-up raises it to [`FORMAT`].
const FORMAT_MIN: u8 = 2;
const FORMAT_LINE: &str = "raftkv data directory, format ";

/// The longest identity that is read.
const IDENTITY_BYTES_MAX: u64 = 64 * 1024;

/// The owner and format of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) node: NodeId,
    /// Set once the id is committed, and never changed.
    pub(super) cluster: Option<ClusterId>,
    pub(super) format: u8,
}

impl Identity {
    pub(super) fn load(path: &Place) -> Result<Self, Error> {
        if !path.is_present()? {
            return Err(Error::missing(path, "file is missing from a non-empty data directory"));
        }
        let mut bytes = Vec::new();
        let file = FileReader::new(path.open()?);
        file.take(IDENTITY_BYTES_MAX).read_to_end(&mut bytes).map_err(Error::io("read", path))?;
        let text = String::from_utf8(bytes)
            .map_err(|_| Error::corrupt(path, 0, "contents are not valid UTF-8"))?;
        Self::read(path, &text)
    }

    /// Creates or replaces the file, atomically and durably.
    pub(super) fn store(self, path: &Place) -> Result<(), Error> {
        path.replace(&path.dir().join(format!("IDENTITY{}", fs::TEMPORARY)), &self.to_text())
    }

    /// Returns the text of the file. It is canonical, so a reader verifies a file by encoding it
    /// again.
    fn to_text(self) -> String {
        let cluster = self.cluster.map_or("-".into(), |cluster| cluster.to_string());
        let Self { node, format, .. } = self;
        let text = format!("{FORMAT_LINE}{format}\nnode {node}\ncluster {cluster}\n");
        let crc = crc32fast::hash(text.as_bytes());
        format!("{text}crc32 {crc:08x}\n")
    }

    fn read(path: &Path, text: &str) -> Result<Self, Error> {
        let damaged = || Error::corrupt(path, 0, "checksum mismatch or malformed contents");
        let (body, crc) = text.rsplit_once("crc32 ").ok_or_else(damaged)?;
        if format!("{:08x}\n", crc32fast::hash(body.as_bytes())) != crc {
            return Err(damaged());
        }
        let line = body.lines().next().ok_or_else(damaged)?;
        let format = line.strip_prefix(FORMAT_LINE).and_then(|format| format.parse().ok());
        match format {
            Some(format @ FORMAT_MIN..=FORMAT_MAX) => {
                Self::from_text(text, format).ok_or_else(damaged)
            }
            _ => Err(Error::refused(path, format!("written by another version: \"{line}\""))),
        }
    }

    fn from_text(text: &str, format: u8) -> Option<Self> {
        let mut lines = text.lines().skip(1);
        let node = lines.next()?.strip_prefix("node ")?.parse().ok()?;
        let cluster = match lines.next()?.strip_prefix("cluster ")? {
            "-" => None,
            hex => Some(ClusterId(u128::from_str_radix(hex, 16).ok()?)),
        };
        let identity = Self { node, cluster, format };
        (identity.to_text() == text).then_some(identity)
    }
}
