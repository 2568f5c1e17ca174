//! Message history: the latest messages of all channels, from which the subscriber of a proxy
//! continues after it has left another node.

use std::collections::VecDeque;

use raftkv_proxy::protocol::MessagePosition;
use raftkv_storage::keyspace::pubsub::Message;

use super::fanout::memory_bytes;

/// A node keeps a history only once a proxy has probed it.
#[derive(Debug)]
pub(super) struct History {
    messages: VecDeque<(MessagePosition, Message)>,
    /// No message from this position on is missing. `None` before the history has begun.
    start: Option<MessagePosition>,
    /// The position after the last message.
    end: MessagePosition,
    bytes: usize,
    bytes_max: usize,
}

impl History {
    pub(super) fn new(bytes_max: usize) -> Self {
        let (messages, end) = Default::default();
        Self { messages, start: None, end, bytes: 0, bytes_max }
    }

    /// Drops all messages, and keeps those from `start` on.
    pub(super) fn restart(&mut self, start: MessagePosition) {
        *self = Self { start: Some(start), ..Self::new(self.bytes_max) };
    }

    pub(super) fn end(&self) -> MessagePosition {
        self.end
    }

    pub(super) fn push(&mut self, position: MessagePosition, message: &Message) {
        if self.start.is_none() {
            return;
        }
        self.end = after(position);
        self.bytes += memory_bytes(message);
        self.messages.push_back((position, message.clone()));
        while self.bytes > self.bytes_max
            && let Some((position, message)) = self.messages.pop_front()
        {
            self.bytes -= memory_bytes(&message);
            self.start = Some(after(position));
        }
    }

    /// Returns the messages from a position on, or `None` if some of them are missing.
    pub(super) fn since(
        &self,
        from: MessagePosition,
    ) -> Option<impl Iterator<Item = &(MessagePosition, Message)>> {
        let first = self.messages.partition_point(|(position, _)| *position < from);
        (self.start? <= from).then(|| self.messages.range(first..))
    }
}

fn after(position: MessagePosition) -> MessagePosition {
    MessagePosition { ordinal: position.ordinal + 1, ..position }
}

#[cfg(test)]
mod tests {
    use raftkv_storage::keyspace::pubsub::ChannelKind;

    use super::*;

    #[test]
    fn history_refuses_a_position_whose_messages_it_has_dropped() {
        let message =
            Message { kind: ChannelKind::Plain, channel: "c".into(), payload: "p".into() };
        let at = |index, ordinal| MessagePosition { index, ordinal };
        let mut history = History::new(2 * memory_bytes(&message));
        assert!(history.since(at(9, 0)).is_none());
        history.restart(at(5, 0));
        assert!(history.since(at(4, 7)).is_none());
        [at(5, 0), at(5, 1), at(8, 0)].into_iter().for_each(|it| history.push(it, &message));
        let count = |from| history.since(from).map(Iterator::count);
        let counts = [at(5, 0), at(5, 1), at(6, 0), at(8, 1)].map(count);
        assert_eq!(counts, [None, Some(2), Some(1), Some(0)]);
    }
}
