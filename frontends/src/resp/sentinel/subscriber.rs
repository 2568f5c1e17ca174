//! One connection's subscriptions to Sentinel events.

use std::collections::BTreeSet;

use raftkv_storage::keyspace::{Reply, glob};

use super::events::SentinelEvent;
use crate::services::subscriptions::Topic;

/// Redis Sentinel has about fifty channels, and the longest name has less than 40 bytes.
const SUBSCRIPTIONS_MAX: usize = 128;
const NAME_BYTES_MAX: usize = 128;

/// The elements of a pub/sub message.
pub(super) type Push = Vec<Reply>;

#[derive(Debug, Default)]
pub(super) struct Subscriber {
    subscriptions: BTreeSet<(Topic, Vec<u8>)>,
}

impl Subscriber {
    pub(super) fn is_subscribed(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    pub(super) fn count(&self, kind: Topic) -> usize {
        self.subscriptions.iter().filter(|(of, _)| *of == kind).count()
    }

    /// Subscribes to all names, or to none if that would exceed a limit.
    pub(super) fn subscribe(&mut self, kind: Topic, names: &[&[u8]]) -> Result<Vec<Push>, Reply> {
        let wanted = names.iter().map(|name| (kind, name.to_vec())).collect();
        if self.subscriptions.union(&wanted).count() > SUBSCRIPTIONS_MAX
            || names.iter().any(|name| name.len() > NAME_BYTES_MAX)
        {
            return Err(Reply::error(format!(
                "ERR a Sentinel connection is limited to {SUBSCRIPTIONS_MAX} subscriptions of \
                 {NAME_BYTES_MAX} bytes each"
            )));
        }
        let add = |name: &&[u8]| {
            self.subscriptions.insert((kind, name.to_vec()));
            self.confirmation(kind, "subscribe", Reply::bulk(name))
        };
        Ok(names.iter().map(add).collect())
    }

    /// Unsubscribes from the names, or from all of this kind if none is given.
    pub(super) fn unsubscribe(&mut self, kind: Topic, names: &[&[u8]]) -> Vec<Push> {
        let ending: Vec<_> = match names {
            [] => self.subscriptions.iter().filter(|(of, _)| *of == kind).cloned().collect(),
            names => names.iter().map(|name| (kind, name.to_vec())).collect(),
        };
        if ending.is_empty() {
            return vec![self.confirmation(kind, "unsubscribe", Reply::Null)];
        }
        let remove = |subscription: (Topic, Vec<u8>)| {
            self.subscriptions.remove(&subscription);
            self.confirmation(kind, "unsubscribe", Reply::bulk(subscription.1))
        };
        ending.into_iter().map(remove).collect()
    }

    /// Returns one message for each subscription that matches an event.
    pub(super) fn messages(&self, event: &SentinelEvent) -> impl Iterator<Item = Push> {
        let (channel, text) = (event.channel.as_bytes(), event.text.as_bytes());
        let mut steps = glob::STEPS_MAX;
        self.subscriptions.iter().filter_map(move |(kind, name)| {
            let parts: &[&[u8]] = match kind {
                Topic::Channel if name == channel => &[b"message", channel, text],
                Topic::Pattern if glob::matches(name, channel, &mut steps) => {
                    &[b"pmessage", name, channel, text]
                }
                _ => return None,
            };
            Some(parts.iter().map(Reply::bulk).collect())
        })
    }

    fn confirmation(&self, kind: Topic, verb: &str, name: Reply) -> Push {
        let prefix = if kind == Topic::Pattern { "p" } else { "" };
        let count = Reply::Integer(self.subscriptions.len() as i64);
        vec![Reply::bulk(format!("{prefix}{verb}")), name, count]
    }
}
