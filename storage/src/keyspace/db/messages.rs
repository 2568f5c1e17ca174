//! Pub/sub messages and keyspace notifications, as applying the log produces them.
//!
//! Every replica produces the same messages in the same order, and delivers them to its own
//! subscribers. They are output, not state: a replica without subscribers records none.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::event_classes::{EventClasses, SubkeyChannels};

/// The most bytes that are recorded until they are taken, and the overhead of one message.
const BYTES_MAX: usize = 128 << 20;
const MESSAGE_BYTES: usize = 96;

/// The namespace of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChannelKind {
    /// PUBLISH and keyspace notifications. Patterns match these channels.
    Plain,
    /// SPUBLISH.
    Shard,
}

/// A committed message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The namespace of the channel.
    pub kind: ChannelKind,
    /// The name of the channel.
    pub channel: Bytes,
    /// The published bytes.
    pub payload: Bytes,
}

impl Message {
    /// Returns the key that a keyspace notification names, or `None` for any other message. With an
    /// empty payload, it returns the key that the name of a channel contains.
    #[must_use]
    pub fn notified_key<'a>(channel: &'a [u8], payload: &'a [u8]) -> Option<&'a [u8]> {
        let split = |text: &'a [u8], separator: u8| {
            let at = text.iter().position(|byte| *byte == separator)?;
            Some((&text[..at], &text[at + 1..]))
        };
        let (kind, rest) = split(channel.strip_prefix(b"__")?, b'@')?;
        let (_, suffix) = split(rest, b':').filter(|(db, _)| db.ends_with(b"__"))?;
        match kind {
            b"keyspace" | b"subkeyspace" => Some(suffix),
            b"keyevent" => Some(payload).filter(|key| !key.is_empty()),
            b"subkeyspaceitem" => Some(split(suffix, b'\n')?.0),
            b"subkeyspaceevent" => Some(split(suffix, b'|')?.1),
            b"subkeyevent" => {
                let (length, rest) = split(payload, b':')?;
                rest.get(..std::str::from_utf8(length).ok()?.parse::<usize>().ok()?)
            }
            _ => None,
        }
    }
}

/// The messages of consecutive log entries.
#[derive(Debug, Default)]
pub struct Messages {
    /// In log order.
    pub list: Vec<Message>,
    /// Whether messages may be missing, because of a snapshot or an overflow. Subscribers must then
    /// be disconnected, which is how Redis signals a loss.
    pub has_gap: bool,
}

/// The subscribers, as one node knows them. They affect replies, never the replicated state.
pub trait Audience: fmt::Debug + Send + Sync {
    /// Returns whether this node has subscribers.
    fn is_listening(&self) -> bool;

    /// Returns whether messages are wanted even without subscribers.
    fn keeps_history(&self) -> bool {
        false
    }

    /// Returns the reply to PUBLISH or SPUBLISH on a channel. It must not block.
    fn receivers(&self, kind: ChannelKind, channel: &[u8]) -> usize;

    /// Returns an upper bound on the pattern matching steps of [`Audience::receivers`].
    fn matching_steps(&self, _channel: &[u8]) -> usize {
        0
    }
}

/// The messages that have not been taken yet.
#[derive(Debug, Default)]
pub struct MessageLog {
    audience: Option<Arc<dyn Audience>>,
    /// Set on a speculative fork, whose messages are produced again after the commit.
    is_muted: bool,
    messages: Messages,
    bytes: usize,
    /// The messages of PUBLISH, if other shards need them. The size of an entry bounds them.
    relayed: Option<Vec<Message>>,
}

impl MessageLog {
    /// Starts recording for an audience.
    pub fn set_audience(&mut self, audience: Arc<dyn Audience>) {
        self.audience = Some(audience);
    }

    /// Appends the recorded messages to `output`.
    #[inline]
    pub fn drain_into(&mut self, output: &mut Messages) {
        if !self.messages.list.is_empty() {
            output.list.extend(std::mem::take(&mut self.messages.list));
        }
        output.has_gap |= std::mem::take(&mut self.messages.has_gap);
        self.bytes = 0;
    }

    /// Returns the number of recorded messages.
    #[inline]
    #[must_use]
    pub fn count(&self) -> usize {
        self.messages.list.len()
    }

    /// Starts recording the messages of PUBLISH separately, with or without subscribers.
    pub fn record_relayed(&mut self) {
        self.relayed.get_or_insert_default();
    }

    /// Takes the messages recorded for other shards, if there are any. Call it after each entry.
    #[inline]
    pub fn take_relayed(&mut self) -> Option<Vec<Message>> {
        self.relayed.as_mut().filter(|list| !list.is_empty()).map(std::mem::take)
    }

    /// Records that entries were skipped.
    pub fn note_gap(&mut self) {
        self.messages.has_gap = true;
    }

    pub(crate) fn fork(&self, is_muted: bool) -> Self {
        let relayed = (self.relayed.is_some() && !is_muted).then(Vec::new);
        Self { audience: self.audience.clone(), is_muted, relayed, ..Self::default() }
    }

    pub(crate) fn lengths(&self) -> [usize; 2] {
        [self.messages.list.len(), self.relayed.as_ref().map_or(0, Vec::len)]
    }

    /// Drops the messages of commands that were rolled back.
    pub(crate) fn truncate(&mut self, [local, relayed]: [usize; 2]) {
        self.messages.list.truncate(local);
        if let Some(list) = &mut self.relayed {
            list.truncate(relayed);
        }
    }

    /// Estimates the work of [`MessageLog::publish`], in elements.
    pub(crate) fn publish_cost(&self, channel: &[u8]) -> usize {
        const STEPS_PER_ELEMENT: usize = 64;
        let steps = self.audience.as_ref().map_or(0, |audience| audience.matching_steps(channel));
        steps / STEPS_PER_ELEMENT
    }

    /// Records a message, and returns the number of its receivers.
    pub(crate) fn publish(&mut self, kind: ChannelKind, channel: &[u8], payload: &[u8]) -> usize {
        if self.is_recording() {
            self.add(kind, channel.to_vec(), payload);
        }
        if let Some(list) = self.relayed.as_mut().filter(|_| kind == ChannelKind::Plain) {
            let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
            list.push(Message { kind, channel, payload });
        }
        self.audience.as_ref().map_or(0, |audience| audience.receivers(kind, channel))
    }

    /// Records a keyspace notification on the channels that `enabled` selects.
    pub(crate) fn notify(&mut self, enabled: EventClasses, db: DbIndex, event: &str, key: &[u8]) {
        for (class, prefix, suffix, payload) in [
            (EventClasses::KEYSPACE, "keyspace", key, event.as_bytes()),
            (EventClasses::KEYEVENT, "keyevent", event.as_bytes(), key),
        ] {
            if enabled.contains(class) && self.is_recording() {
                let channel = [format!("__{prefix}@{db}__:").as_bytes(), suffix].concat();
                self.add(ChannelKind::Plain, channel, payload);
            }
        }
    }

    /// Records the subkey notifications of a hash event.
    pub(crate) fn notify_fields(
        &mut self,
        enabled: SubkeyChannels,
        (db, key): (DbIndex, &[u8]),
        event: &str,
        fields: &[impl AsRef<[u8]>],
    ) {
        if fields.is_empty() || !self.is_recording() {
            return;
        }
        let counted = |text: &[u8]| [format!("{}:", text.len()).as_bytes(), text].concat();
        let mut list = Vec::new();
        for field in fields {
            list.extend(counted(field.as_ref()));
            list.push(b',');
        }
        list.pop();
        let event = event.as_bytes();
        let channel = |prefix: &str, suffix: &[&[u8]]| {
            [format!("__{prefix}@{db}__:").into_bytes(), suffix.concat()].concat()
        };
        if enabled.contains(SubkeyChannels::BY_KEY) {
            let payload = [event, b"|", &list].concat();
            self.add(ChannelKind::Plain, channel("subkeyspace", &[key]), &payload);
        }
        if enabled.contains(SubkeyChannels::BY_EVENT) {
            let payload = [&counted(key)[..], b"|", &list].concat();
            self.add(ChannelKind::Plain, channel("subkeyevent", &[event]), &payload);
        }
        // A newline separates the key from the field.
        if enabled.contains(SubkeyChannels::BY_FIELD) && !key.contains(&b'\n') {
            for field in fields {
                if self.bytes > BYTES_MAX {
                    return self.note_gap();
                }
                let channel = channel("subkeyspaceitem", &[key, b"\n", field.as_ref()]);
                self.add(ChannelKind::Plain, channel, event);
            }
        }
        if enabled.contains(SubkeyChannels::BY_EVENT_AND_KEY) {
            self.add(ChannelKind::Plain, channel("subkeyspaceevent", &[event, b"|", key]), &list);
        }
    }

    /// Subscribers come and go on other threads. Recording continues until the messages are taken,
    /// so that a new subscriber sees no gap in them.
    fn is_recording(&self) -> bool {
        let is_wanted = |it: &Arc<dyn Audience>| it.is_listening() || it.keeps_history();
        !self.is_muted
            && (!self.messages.list.is_empty() || self.audience.as_ref().is_some_and(is_wanted))
    }

    fn add(&mut self, kind: ChannelKind, channel: Vec<u8>, payload: &[u8]) {
        if self.bytes > BYTES_MAX {
            return self.note_gap();
        }
        self.bytes += MESSAGE_BYTES + channel.len() + payload.len();
        let (channel, payload) = (channel.into(), Bytes::copy_from_slice(payload));
        self.messages.list.push(Message { kind, channel, payload });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    impl Audience for AtomicBool {
        fn is_listening(&self) -> bool {
            self.load(Ordering::Relaxed)
        }

        fn receivers(&self, _: ChannelKind, _: &[u8]) -> usize {
            0
        }
    }

    #[test]
    fn only_publish_that_is_not_rolled_back_is_relayed() {
        let mut log = MessageLog::default();
        log.record_relayed();
        let mut log = log.fork(false);
        log.publish(ChannelKind::Plain, b"c", b"kept");
        log.publish(ChannelKind::Shard, b"c", b"local");
        let savepoint = log.lengths();
        log.publish(ChannelKind::Plain, b"c", b"undone");
        log.truncate(savepoint);
        assert!(log.take_relayed().unwrap().iter().map(|message| &message.payload).eq(&["kept"]));
        assert_eq!(log.take_relayed(), None);
    }

    #[test]
    fn change_of_subscribers_leaves_no_gap() {
        let (audience, mut log) = (Arc::new(AtomicBool::new(false)), MessageLog::default());
        log.set_audience(audience.clone());
        for (payload, is_listening) in [(b"0", false), (b"1", true), (b"2", false), (b"3", true)] {
            audience.store(is_listening, Ordering::Relaxed);
            log.publish(ChannelKind::Plain, b"c", payload);
        }
        assert!(log.messages.list.iter().map(|message| &message.payload).eq(&["1", "2", "3"]));
    }
}
