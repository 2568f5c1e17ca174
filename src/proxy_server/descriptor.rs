//! File descriptors that pass from one program of a process to the next.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use raftkv_storage::platform;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

/// Serializing it lets it survive an `exec`, and the next program adopts it by deserializing it.
#[derive(Debug)]
pub(crate) struct Descriptor(pub(crate) OwnedFd);

impl Descriptor {
    /// Takes a descriptor that this program has inherited. Each must be adopted only once.
    #[expect(unsafe_code, reason = "an inherited descriptor is only a number")]
    pub(crate) fn adopt(number: RawFd) -> io::Result<Self> {
        if number < 0 {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        // SAFETY: The call fails if the number is not open. If it is, the previous program or the
        // service manager has passed it on, so nothing else in this program owns it.
        unsafe {
            platform::process().set_inheritable(BorrowedFd::borrow_raw(number), false)?;
            Ok(Self(OwnedFd::from_raw_fd(number)))
        }
    }

    /// Returns its number, and keeps it open in the next program.
    pub(crate) fn pass_on(&self) -> io::Result<RawFd> {
        platform::process().set_inheritable(self.0.as_fd(), true)?;
        Ok(self.0.as_raw_fd())
    }
}

impl Serialize for Descriptor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.pass_on().map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Descriptor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::adopt(RawFd::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
