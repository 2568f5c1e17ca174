//! Database numbers, as in SELECT.

use std::fmt;

use super::number::integer;
use super::reply::Reply;

/// The number of one of the sixteen databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DbIndex(u8);

impl DbIndex {
    /// The number of databases.
    pub const COUNT: u8 = 16;
    /// The default database, and the only one below feature level 3.
    pub const ZERO: Self = Self(0);

    /// Returns the database with this number, if there is one.
    #[must_use]
    pub fn new(number: impl TryInto<u8>) -> Option<Self> {
        number.try_into().ok().filter(|number| *number < Self::COUNT).map(Self)
    }

    /// Parses the argument of SELECT.
    ///
    /// # Errors
    ///
    /// The reply for the client.
    pub fn parse(text: &[u8]) -> Result<Self, Reply> {
        let number = i32::try_from(integer(text)?).map_err(|_| Reply::beyond_32_bits())?;
        Self::new(number).ok_or(Reply::error("ERR DB index is out of range"))
    }

    /// Returns all databases in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT).map(Self)
    }

    /// Returns the number.
    #[must_use]
    pub fn get(self) -> u8 {
        self.0
    }
}

impl fmt::Display for DbIndex {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}
