//! Subscription table: the subscribers of each name, and the names of each subscriber.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;

use crate::resp::shared::registry::Client;
use crate::services::subscriptions::{Directory, Topic};

/// The memory of one subscription here and in the directory, without the two copies of its name.
const SUBSCRIPTION_COST_BYTES: usize = 512;

/// The subscribers of one name, by client ID.
pub(super) type Receivers = BTreeMap<u64, Arc<Client>>;
type ByTopic<T> = [BTreeMap<Bytes, T>; Topic::ALL.len()];

/// All subscriptions of this node. It keeps the directory and CLIENT LIST up to date.
#[derive(Debug)]
pub(crate) struct Table {
    directory: Arc<Directory>,
    names: ByTopic<Receivers>,
    subscribers: BTreeMap<u64, Subscriber>,
    bytes: usize,
    /// The limit for all clients. One client may use half of it.
    bytes_max: usize,
}

#[derive(Debug)]
struct Subscriber {
    client: Arc<Client>,
    /// Each name, and whether it has been confirmed to the client.
    names: ByTopic<bool>,
    bytes: usize,
}

impl Table {
    pub(super) fn new(directory: Arc<Directory>, bytes_max: usize) -> Self {
        let (names, subscribers) = Default::default();
        Self { directory, names, subscribers, bytes: 0, bytes_max }
    }

    /// Starts delivery to a client, and returns whether the subscription is new.
    pub(crate) fn add(
        &mut self,
        client: &Arc<Client>,
        topic: Topic,
        name: &[u8],
    ) -> Result<bool, Reply> {
        let known = self.subscribers.get(&client.id);
        if known.is_some_and(|known| known.names[topic as usize].contains_key(name)) {
            return Ok(false);
        }
        for (owner, bytes, limit) in [
            ("client", known.map_or(0, |known| known.bytes), self.bytes_max / 2),
            ("node", self.bytes, self.bytes_max),
        ] {
            if bytes + cost(name) > limit {
                return Err(Reply::error(format!(
                    "ERR too many subscriptions: the limit per {owner} is {limit} bytes (grows \
                     with --node-memory)"
                )));
            }
        }
        let new = || Subscriber { client: Arc::clone(client), names: ByTopic::default(), bytes: 0 };
        let subscriber = self.subscribers.entry(client.id).or_insert_with(new);
        let entry = self.names[topic as usize].entry(Bytes::copy_from_slice(name));
        subscriber.names[topic as usize].insert(entry.key().clone(), false);
        entry.or_default().insert(client.id, Arc::clone(client));
        subscriber.bytes += cost(name);
        self.bytes += cost(name);
        self.directory.add(topic, name);
        Ok(true)
    }

    /// Includes an added subscription in the counts that its client sees.
    pub(crate) fn confirm(&mut self, client: u64, topic: Topic, name: &[u8]) {
        if let Some(subscriber) = self.subscribers.get_mut(&client)
            && let Some(is_confirmed @ false) = subscriber.names[topic as usize].get_mut(name)
        {
            *is_confirmed = true;
            subscriber.client.info().subscriptions[topic as usize] += 1;
        }
    }

    /// Ends a subscription, if it exists.
    pub(crate) fn remove(&mut self, client: u64, topic: Topic, name: &[u8]) {
        let Some(subscriber) = self.subscribers.get_mut(&client) else { return };
        let Some(was_confirmed) = subscriber.names[topic as usize].remove(name) else { return };
        subscriber.client.info().subscriptions[topic as usize] -= usize::from(was_confirmed);
        subscriber.bytes -= cost(name);
        self.bytes -= cost(name);
        if subscriber.bytes == 0 {
            self.subscribers.remove(&client);
        }
        let names = &mut self.names[topic as usize];
        if let Some(receivers) = names.get_mut(name) {
            receivers.remove(&client);
            if receivers.is_empty() {
                names.remove(name);
            }
        }
        self.directory.remove(topic, name);
    }

    /// Ends one of a client's subscriptions. Returns false if it has none.
    pub(crate) fn remove_any(&mut self, client: u64) -> bool {
        let Some(subscriber) = self.subscribers.get(&client) else { return false };
        let first = |topic| Some((topic, subscriber.names[topic as usize].keys().next()?.clone()));
        let Some((topic, name)) = Topic::ALL.into_iter().find_map(first) else { return false };
        self.remove(client, topic, &name);
        true
    }

    /// Returns a client's confirmed subscriptions of one kind.
    pub(crate) fn names_of(&self, client: u64, topic: Topic) -> Vec<Bytes> {
        let subscriber = self.subscribers.get(&client).into_iter();
        let names = subscriber.flat_map(|subscriber| &subscriber.names[topic as usize]);
        names.filter(|(_, is_confirmed)| **is_confirmed).map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn names(&self, topic: Topic) -> &BTreeMap<Bytes, Receivers> {
        &self.names[topic as usize]
    }

    pub(super) fn clients(&self) -> impl ExactSizeIterator<Item = &Client> {
        self.subscribers.values().map(|subscriber| &*subscriber.client)
    }
}

fn cost(name: &[u8]) -> usize {
    SUBSCRIPTION_COST_BYTES + 2 * name.len()
}
