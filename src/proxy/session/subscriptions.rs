//! A client's subscriptions, and its position in the stream of all messages.

use std::collections::BTreeSet;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::protocol::{MessagePosition, put_command};
use crate::values::strings;

/// For each kind of subscription, the commands that start and end one.
const VERBS: [[&str; 2]; 3] =
    [["subscribe", "unsubscribe"], ["psubscribe", "punsubscribe"], ["ssubscribe", "sunsubscribe"]];
/// The channel on which a RESP2 client gets the invalidations of its other connections.
const INVALIDATIONS: &[u8] = b"__redis__:invalidate";
const NAMES_PER_COMMAND: usize = 1000;
const NAME_COST_BYTES: usize = 64;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Subscriptions {
    names: [BTreeSet<Box<[u8]>>; VERBS.len()],
    pub(crate) bytes: usize,
    /// The client has all messages before this one.
    position: MessagePosition,
    /// The copies of that message that it has: one for its channel, and one for each pattern.
    copies: u32,
    /// The copies that the current node is yet to repeat.
    repeats: u32,
}

impl Subscriptions {
    pub(crate) fn len(&self) -> usize {
        self.names.iter().map(BTreeSet::len).sum()
    }

    pub(crate) fn gets_invalidations(&self) -> bool {
        self.names[0].contains(INVALIDATIONS)
    }

    /// Follows a value, if it confirms a subscription or its end.
    pub(crate) fn note_confirmation(&mut self, value: &[u8]) {
        let mut words = strings(value);
        let Some((verb, name)) = words.next().zip(words.next()) else { return };
        for (names, [start, end]) in self.names.iter_mut().zip(VERBS) {
            if verb == start.as_bytes() && names.insert(name.into()) {
                self.bytes += name.len() + NAME_COST_BYTES;
            } else if verb == end.as_bytes() && names.remove(name) {
                self.bytes -= name.len() + NAME_COST_BYTES;
            }
        }
    }

    pub(crate) fn advance_to(&mut self, position: MessagePosition) {
        if position > self.position {
            (self.position, self.copies, self.repeats) = (position, 0, 0);
        }
    }

    /// Counts a message. Returns false if the client has it already.
    pub(crate) fn admit(&mut self, position: MessagePosition) -> bool {
        self.advance_to(position);
        if position < self.position {
            return false;
        }
        let is_new = self.repeats == 0;
        self.repeats -= u32::from(!is_new);
        self.copies += u32::from(is_new);
        is_new
    }

    /// Writes the commands that repeat the subscriptions. Returns their number, and the position
    /// at which the messages must continue.
    pub(crate) fn restore(&mut self, output: &mut BytesMut) -> (usize, Option<MessagePosition>) {
        let mut commands = 0;
        for (names, [start, _]) in self.names.iter().zip(VERBS) {
            let names = Vec::from_iter(names.iter().map(|name| &**name));
            for names in names.chunks(NAMES_PER_COMMAND) {
                put_command(output, &[&[start.as_bytes()], names].concat());
                commands += 1;
            }
        }
        self.repeats = self.copies;
        (commands, (commands > 0).then_some(self.position))
    }
}
