//! The `notify-keyspace-events` setting: a set of event classes and channel types.

use std::fmt::{self, Write};

bitflags::bitflags! {
    /// A value of `notify-keyspace-events`. The bits are stored in snapshots.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct EventClasses: u16 {
        /// `g`: commands for any type, such as DEL and EXPIRE.
        const GENERIC = 1 << 0;
        /// `$`
        const STRING = 1 << 1;
        /// `l`
        const LIST = 1 << 2;
        /// `s`
        const SET = 1 << 3;
        /// `h`
        const HASH = 1 << 4;
        /// `z`
        const ZSET = 1 << 5;
        /// `x`
        const EXPIRED = 1 << 6;
        /// `e`: never occurs, since keys are not evicted.
        const EVICTED = 1 << 7;
        /// `t`
        const STREAM = 1 << 8;
        /// `d`: never occurs, since there are no modules.
        const MODULE = 1 << 9;
        /// `A`: all of the above.
        const ALL = (1 << 10) - 1;
        /// `n`: a key is created.
        const NEW = 1 << 10;
        /// `K`: publish the event on the key's channel.
        const KEYSPACE = 1 << 11;
        /// `E`: publish the key on the event's channel.
        const KEYEVENT = 1 << 12;
        /// `m`: a read finds no key.
        const KEY_MISS = 1 << 13;
    }
}

/// The letters of the flags, in the order of their bits.
const LETTERS: &str = "g$lshzxetdnKEm";

impl EventClasses {
    fn letters() -> impl Iterator<Item = (char, Self)> {
        let single = LETTERS.chars().zip((0..).map(|bit| Self::from_bits_retain(1 << bit)));
        std::iter::once(('A', Self::ALL)).chain(single)
    }

    /// Parses the setting. Returns `None` for an unknown letter.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let find = |byte: &u8| Self::letters().find(|(letter, _)| *letter == char::from(*byte));
        text.iter().map(|byte| Some(find(byte)?.1)).collect()
    }

    /// Returns whether events of one of these classes are published on any channel.
    #[must_use]
    pub fn publishes(self, classes: Self) -> bool {
        self.intersects(classes) && self.intersects(Self::KEYSPACE | Self::KEYEVENT)
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut left = *self;
        for (letter, flags) in Self::letters() {
            if left.contains(flags) {
                left -= flags;
                formatter.write_char(letter)?;
            }
        }
        Ok(())
    }
}
