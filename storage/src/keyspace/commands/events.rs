//! Changes that several command families share, with their keyspace notifications.
//!
//! Event names and their order are those of Redis 8.4, or 7.0 below feature level 4. While a class
//! is disabled, its events cost one flag test and no key look-up.

use crate::keyspace::db::item::Item;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::collection::Kind;
use crate::keyspace::values::value::Value;

/// Deletes a key and returns it. Publishes `del` if it existed.
pub(super) fn delete(writer: &mut Writer<'_>, key: &[u8]) -> Option<Item> {
    let item = writer.remove(key)?;
    writer.notify(EventClasses::GENERIC, "del", key);
    Some(item)
}

/// The deadline of a string or hash field that is being written.
#[derive(Clone, Copy)]
pub(super) enum Expiry {
    Keep,
    Replace(Option<Deadline>),
}

/// Stores an argument as a string. Publishes `set`, and `expire` if there is a deadline.
pub(super) fn set(writer: &mut Writer<'_>, key: &[u8], value: &[u8], deadline: Option<Deadline>) {
    set_with(writer, key, value, Expiry::Replace(deadline));
}

/// Like [`set`], and can keep the key's deadline.
pub(super) fn set_with(writer: &mut Writer<'_>, key: &[u8], value: &[u8], expiry: Expiry) {
    let replaced = Replaced::at(writer, key, "string");
    match expiry {
        Expiry::Keep => writer.put_keeping_deadline(key, value.into()),
        Expiry::Replace(Some(deadline)) if deadline.ms() <= writer.expiry_time => {
            return set_expired(writer, key);
        }
        Expiry::Replace(deadline) => writer.put_argument(key, value, deadline),
    }
    replaced.notify(writer, key);
    writer.notify(EventClasses::STRING, "set", key);
    if let Expiry::Replace(Some(_)) = expiry {
        writer.notify(EventClasses::GENERIC, "expire", key);
    }
}

/// Writes a string whose deadline has passed, which leaves no key.
fn set_expired(writer: &mut Writer<'_>, key: &[u8]) {
    if writer.database.cluster().level.follows_redis_8_4() {
        delete(writer, key);
        return;
    }
    // Subscribers of Redis 7.0 see the key created and then expired.
    if writer.remove(key).is_none() {
        writer.notify(EventClasses::NEW, "new", key);
    }
    writer.notify(EventClasses::STRING, "set", key);
    writer.notify(EventClasses::GENERIC, "expire", key);
    writer.notify(EventClasses::EXPIRED, "expired", key);
}

/// The events `overwritten` and `type_changed` of a write that replaces a whole value.
#[derive(Clone, Copy)]
pub(super) struct Replaced(EventClasses);

impl Replaced {
    /// Looks at a key before a value of the named type is written to it.
    pub(super) fn at(writer: &Writer<'_>, key: &[u8], new_type: &str) -> Self {
        let both = EventClasses::OVERWRITTEN | EventClasses::TYPE_CHANGED;
        Self(match writer.notifies(both).then(|| writer.get(key)).flatten() {
            None => EventClasses::empty(),
            Some(old) if old.value().type_name() == new_type => EventClasses::OVERWRITTEN,
            Some(_) => both,
        })
    }

    pub(super) fn notify(self, writer: &mut Writer<'_>, key: &[u8]) {
        writer.notify(self.0 & EventClasses::OVERWRITTEN, "overwritten", key);
        writer.notify(self.0 & EventClasses::TYPE_CHANGED, "type_changed", key);
    }
}

/// Writes a key without a deadline, and publishes the events of [`Replaced`].
pub(super) fn replace(writer: &mut Writer<'_>, key: &[u8], value: Value<'_>) {
    let replaced = Replaced::at(writer, key, value.type_name());
    writer.put(key, value, None);
    replaced.notify(writer, key);
}

/// Sets the deadline of an existing key. Publishes `expire`, or `del` if the deadline has passed.
pub(super) fn expire(writer: &mut Writer<'_>, key: &[u8], deadline: Deadline) {
    writer.set_deadline(key, Some(deadline));
    let event = if deadline.ms() > writer.expiry_time { "expire" } else { "del" };
    writer.notify(EventClasses::GENERIC, event, key);
}

/// Writes the destination of RENAME, COPY or RESTORE, which is `new` even if it replaces a key.
/// The caller publishes the result after its own events.
pub(super) fn recreate(
    writer: &mut Writer<'_>,
    key: &[u8],
    value: Value<'_>,
    deadline: Option<Deadline>,
) -> Replaced {
    let replaced = Replaced::at(writer, key, value.type_name());
    if writer.notifies(EventClasses::NEW) && writer.get(key).is_some() {
        writer.notify(EventClasses::NEW, "new", key);
    }
    writer.put(key, value, deadline);
    replaced
}

/// Stores the result of a STORE command, and returns its size. An empty result deletes the key.
pub(super) fn store(
    writer: &mut Writer<'_>,
    class: EventClasses,
    event: &str,
    key: &[u8],
    result: impl Kind,
) -> Reply {
    let size = number::reply(result.len());
    if result.should_delete() {
        delete(writer, key);
    } else {
        replace(writer, key, Value::Collection(&result.into_collection()));
        writer.notify(class, event, key);
    }
    size
}

/// Publishes the removal of elements, followed by `del` if the collection became empty.
pub(super) fn notify_removal(
    writer: &mut Writer<'_>,
    class: EventClasses,
    event: &str,
    key: &[u8],
) {
    writer.notify(class, event, key);
    if writer.notifies(EventClasses::GENERIC) && writer.get(key).is_none() {
        writer.notify(EventClasses::GENERIC, "del", key);
    }
}
