//! Trie item: a key's hash, and a pointer to its [record](super::record).
//!
//! A small key is one allocation, so reading it costs one memory access after the trie look-up.
//! Views and replies share records. A write updates a record in place, unless it is shared or its
//! layout changes.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::level::FeatureLevel;
use super::record::{Content, Exclusive, Form, Record, SHORT_BYTES_MAX};
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::values::collection::{Collection, Kind};
use crate::keyspace::values::content::Content as _;
use crate::keyspace::values::footprint;
use crate::keyspace::values::long_str::LongStr;
use crate::keyspace::values::patched_str::PatchedStr;
use crate::keyspace::values::relocation::Relocation;
use crate::keyspace::values::value::{InlineStr, Owned, Str, Value};
use crate::types::Index;

/// A value with this many elements is slow to free.
const LARGE_ENTRIES: usize = 8 * 1024;
/// A value of this size is slow to free, because its memory is unmapped.
const LARGE_BYTES: usize = 32 << 20;
/// Replies copy a key or value up to this length, and share the record for a longer one. Thousands
/// of replies to a slow client must not hold thousands of copies. Sharing costs about this much
/// memory.
const COPIED_BYTES_MAX: usize = 64;

/// The value and metadata that a write gives a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Written<'a> {
    /// The value.
    pub(crate) value: Value<'a>,
    /// The index of the entry that writes it.
    pub(crate) version: Index,
    /// When the key expires.
    pub(crate) deadline: Option<Deadline>,
}

/// A key with its value and metadata. A clone shares the record.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    /// The key's position; see [`hash`](crate::keyspace::primitives::hash).
    pub(crate) position: u64,
    record: Record,
}

impl Item {
    pub(crate) fn new(position: u64, key: &[u8], written: Written<'_>) -> Self {
        Self { position, record: record(key, written) }
    }

    /// Prefetches the start and the end of the record into the CPU cache.
    pub(crate) fn touch(&self) -> u64 {
        self.version() ^ self.record.bytes().last().map_or(0, |byte| u64::from(*byte))
    }

    /// Returns whether both share one record, which then cannot change.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.record.is_same(&other.record)
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.record.bytes()[..self.record.ends().0]
    }

    pub(crate) fn key_bytes(&self) -> Bytes {
        self.share(0..self.record.ends().0)
    }

    fn share(&self, range: Range<usize>) -> Bytes {
        if range.len() <= COPIED_BYTES_MAX {
            return Bytes::copy_from_slice(&self.record.bytes()[range]);
        }
        Bytes::from_owner(RecordSlice { record: self.record.clone(), range })
    }

    pub(crate) fn value(&self) -> Value<'_> {
        match self.record.boxed() {
            None => Value::Str(Str::Short(self)),
            Some(boxed) => boxed.as_value(),
        }
    }

    /// Returns the value, if it is a string that is stored apart from the key.
    pub(crate) fn long_str(&self) -> Option<&LongStr> {
        if let Owned::Str(string) = self.record.boxed()? { Some(string) } else { None }
    }

    /// Returns [`LongStr::in_place_capacity`], or zero if the record is shared.
    pub(super) fn in_place_capacity(&self) -> usize {
        self.long_str().filter(|_| !self.record.is_shared()).map_or(0, LongStr::in_place_capacity)
    }

    /// Returns the value if it is large enough to be freed off the event loop.
    pub(crate) fn large(&self) -> Option<Collection> {
        let Owned::Collection(collection) = self.record.boxed()? else { return None };
        let content = collection.content();
        let is_large = content.len() >= LARGE_ENTRIES || content.footprint() >= LARGE_BYTES;
        is_large.then(|| collection.clone())
    }

    /// Returns a copy with [less to hold](crate::keyspace::values::zset::Zset::for_encoding) while
    /// it is encoded, if the value is a large sorted set.
    pub(super) fn for_encoding(&self) -> Option<Self> {
        let Owned::Collection(Collection::Zset(zset)) = self.record.boxed()? else { return None };
        let light = (zset.len() >= LARGE_ENTRIES).then(|| Collection::Zset(zset.for_encoding()))?;
        let value = Value::Collection(&light);
        let (version, deadline) = (self.version(), self.stored_deadline());
        Some(Self::new(self.position, self.key(), Written { value, version, deadline }))
    }

    /// Returns the bytes that count toward the memory limit.
    pub(crate) fn footprint(&self) -> usize {
        let (key_end, value_end) = self.record.ends();
        let value = match self.record.boxed() {
            None => footprint::string(value_end - key_end),
            Some(Owned::Str(string)) => footprint::string(string.bytes().len()),
            Some(Owned::Patched(string)) => footprint::string(string.len()),
            Some(Owned::Collection(value)) => {
                let index = self.field_deadline().map_or(0, |_| footprint::deadline(key_end));
                footprint::BOXED + value.content().footprint() + index
            }
        };
        footprint::key(key_end, self.record.form().has_deadline) + value
    }

    /// Returns the approximate size in bytes, in O(1) from feature level 11 on.
    pub(crate) fn memory_bytes(&self, level: FeatureLevel) -> usize {
        let content = |value: &Owned| match value {
            Owned::Collection(collection) if level.reports_footprints() => {
                collection.content().footprint()
            }
            // A document takes several times its encoded size.
            Owned::Collection(Collection::Document(document)) => document.root().footprint(),
            other => other.as_value().content_bytes(),
        };
        let value = self.record.boxed().map_or(0, |value| size_of::<Owned>() + content(value));
        size_of::<Self>() + self.record.memory_bytes() + value
    }

    /// Returns the index of the entry that wrote the value.
    pub(crate) fn version(&self) -> Index {
        self.record.version()
    }

    /// Returns the log time at which the key expires.
    pub(crate) fn deadline(&self) -> Option<u64> {
        self.stored_deadline().map(Deadline::ms)
    }

    /// Returns the deadline in the form that a copy or a rewrite of the key must keep.
    pub(crate) fn stored_deadline(&self) -> Option<Deadline> {
        self.record.deadline().map(Deadline::from_bits)
    }

    /// Returns the earliest deadline of a hash's fields.
    pub(crate) fn field_deadline(&self) -> Option<u64> {
        self.record.boxed()?.as_value().field_deadline()
    }

    /// Returns whether the key is visible at a time. It expires at its deadline, or with the last
    /// of its hash fields.
    pub(crate) fn is_live(&self, now: u64) -> bool {
        self.is_before_deadline(now)
            && !self.record.boxed().is_some_and(|value| value.as_value().has_expired(now))
    }

    /// As [`Item::is_live`], but ignores hash fields.
    pub(crate) fn is_before_deadline(&self, now: u64) -> bool {
        self.deadline().is_none_or(|deadline| now < deadline)
    }

    /// Replaces the value and metadata.
    pub(crate) fn write(&mut self, written: Written<'_>) {
        if !self.write_in_place(&written) {
            self.record = record(self.key(), written);
        }
    }

    /// As [`Item::write`], but returns false instead if it would allocate or change the footprint.
    pub(super) fn write_inline(&mut self, written: &Written<'_>) -> bool {
        self.record.boxed().is_none() && self.write_in_place(written)
    }

    /// Overwrites the record if it is unshared and has the right layout. Returns whether it did.
    #[inline(always)]
    fn write_in_place(&mut self, written: &Written<'_>) -> bool {
        let short = short(written.value);
        let has_deadline = written.deadline.is_some();
        if self.record.form() != (Form { short_len: short.map(<[u8]>::len), has_deadline }) {
            return false;
        }
        let (start, end) = self.record.ends();
        let Some(mut record) = self.record.get_mut() else { return false };
        match (short, record.boxed()) {
            (None, Some(boxed)) => *boxed = written.value.to_owned(),
            (Some(value), None) => record.bytes()[start..end].copy_from_slice(value),
            _ => unreachable!("record contents match the record's form"),
        }
        if let Some(deadline) = written.deadline {
            record.set_deadline(deadline.bits());
        }
        record.set_version(written.version);
        true
    }

    /// Sets or clears the deadline. Changing an existing one, as session renewals do, needs no new
    /// record.
    pub(crate) fn set_deadline(&mut self, deadline: Option<Deadline>) {
        if let (Some(_), Some(deadline)) = (self.deadline(), deadline)
            && let Some(mut record) = self.record.get_mut()
        {
            record.set_deadline(deadline.bits());
        } else if self.stored_deadline() != deadline {
            let written = Written { value: self.value(), version: self.version(), deadline };
            self.record = record(self.key(), written);
        }
    }

    /// Edits a string. A long one is edited in place unless it is shared.
    pub(crate) fn edit_str(&mut self, version: Index, change: impl FnOnce(&mut BytesMut)) {
        match self.value() {
            Value::Str(Str::Borrowed(_)) => unreachable!("a stored string is never borrowed"),
            Value::Str(string @ (Str::Short(_) | Str::Patched(_))) => {
                let mut bytes = BytesMut::from(string.as_bytes());
                change(&mut bytes);
                let bytes = bytes.freeze();
                let (value, deadline) = (Value::Str(Str::Long(&bytes)), self.stored_deadline());
                self.write(Written { value, version, deadline });
            }
            Value::Str(Str::Long(_)) => {
                let mut record = self.exclusive();
                record.set_version(version);
                match record.boxed() {
                    Some(Owned::Str(string)) => string.edit(change),
                    _ => unreachable!("a long string is boxed"),
                }
            }
            Value::Collection(_) => unreachable!("the caller checked that the value is a string"),
        }
    }

    /// Changes a long string without copying it; see [`PatchedStr`].
    pub(crate) fn patch_str(&mut self, version: Index, change: impl FnOnce(&mut PatchedStr)) {
        let mut record = self.exclusive();
        record.set_version(version);
        let Some(value) = record.boxed() else { unreachable!("a long string is boxed") };
        if let Owned::Str(string) = value {
            *value = Owned::Patched(Arc::new(string.bytes().clone().into()));
        }
        let Owned::Patched(string) = value else { unreachable!("the caller checked the type") };
        change(Arc::make_mut(string));
    }

    /// Edits a collection, in place unless it is shared. The version changes if `change` reports a
    /// modification.
    pub(crate) fn edit_kind<T: Kind, R>(
        &mut self,
        version: Index,
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> R {
        let mut record = self.exclusive();
        let Some(Owned::Collection(collection)) = record.boxed() else {
            unreachable!("a collection is boxed");
        };
        let value = T::of_mut(collection).expect("the caller checked the type");
        let (result, has_changed) = change(value);
        if has_changed {
            record.set_version(version);
        }
        result
    }

    /// Returns mutable access to the record, after copying it if it is shared.
    fn exclusive(&mut self) -> Exclusive<'_> {
        if self.record.is_shared() {
            self.record = self.record.copy();
        }
        self.record.get_mut().expect("the record was just made unique")
    }

    /// Moves its allocations; see [`Relocation`].
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) {
        if !self.record.is_shared() && relocation.is_caught_up() {
            self.record = self.record.copy();
        }
        if let Some(mut record) = self.record.get_mut() {
            match record.boxed() {
                Some(Owned::Str(string)) => string.relocate(relocation),
                Some(Owned::Collection(collection)) => collection.relocate(relocation),
                Some(Owned::Patched(_)) | None => {}
            }
        }
        relocation.charge(self.record.memory_bytes());
    }
}

impl InlineStr for Item {
    #[inline]
    fn short(&self) -> &[u8] {
        let (start, end) = self.record.ends();
        &self.record.bytes()[start..end]
    }

    #[inline]
    fn share_short(&self, range: Range<usize>) -> Bytes {
        let (start, _) = self.record.ends();
        self.share(start + range.start..start + range.end)
    }
}

/// A slice of a record, which keeps the whole record alive.
struct RecordSlice {
    record: Record,
    range: Range<usize>,
}

impl AsRef<[u8]> for RecordSlice {
    fn as_ref(&self) -> &[u8] {
        &self.record.bytes()[self.range.clone()]
    }
}

fn record(key: &[u8], written: Written<'_>) -> Record {
    let content = match short(written.value) {
        Some(bytes) => Content::Short(bytes),
        None => Content::Boxed(Box::new(written.value.to_owned())),
    };
    Record::new(key, content, written.version, written.deadline.map(Deadline::bits))
}

/// Returns the bytes of a value that is stored inline in the record.
fn short(value: Value<'_>) -> Option<&[u8]> {
    match value {
        Value::Str(string) => (string.len() <= SHORT_BYTES_MAX).then(|| string.as_bytes()),
        Value::Collection(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string(item: &Item) -> &[u8] {
        match item.value() {
            Value::Str(string) => string.as_bytes(),
            Value::Collection(_) => panic!("not a string"),
        }
    }

    fn written(value: &[u8], version: Index) -> Written<'_> {
        Written { value: Value::from(value), version, deadline: None }
    }

    /// The overhead of a key with a short value is the item and the record's head.
    #[test]
    fn a_small_item_has_32_bytes_of_overhead() {
        let item = Item::new(0, b"key", written(b"value", 1));
        assert_eq!(item.memory_bytes(FeatureLevel::LATEST), 32 + b"keyvalue".len());
    }

    #[test]
    fn view_is_isolated_from_later_writes() {
        for length in [0, 1, SHORT_BYTES_MAX, SHORT_BYTES_MAX + 1] {
            let old = vec![b'o'; length];
            let mut item = Item::new(7, b"key", written(&old, 1));
            let view = item.clone();
            item.set_deadline(Some(Deadline::relative(5)));
            assert_eq!((item.deadline(), view.deadline()), (Some(5), None));
            let view = item.clone();
            item.write(Written {
                deadline: Some(Deadline::relative(5)),
                ..written(&vec![b'n'; length], 2)
            });
            assert_eq!((string(&view), view.version()), (&old[..], 1));
            assert_eq!((string(&item), item.version()), (&vec![b'n'; length][..], 2));
            assert_eq!((item.deadline(), view.deadline()), (Some(5), Some(5)));
            let view = item.clone();
            item.edit_str(3, |bytes| bytes.extend_from_slice(b"+"));
            assert_eq!((string(&view).len(), view.version()), (length, 2));
            assert_eq!((string(&item).len(), item.version()), (length + 1, 3));
            assert_eq!((item.key(), item.deadline()), (&b"key"[..], Some(5)));
        }
    }

    #[test]
    fn strings_change_from_short_to_long_and_back() {
        let mut item = Item::new(0, b"", written(b"short", 1));
        for length in [2000, 3, 3, SHORT_BYTES_MAX, SHORT_BYTES_MAX + 1, 0] {
            let bytes = Bytes::from(vec![b'x'; length]);
            item.write(written(&bytes, 2));
            assert_eq!(string(&item), bytes);
            let is_short = matches!(item.value(), Value::Str(Str::Short(_)));
            assert_eq!(is_short, length <= SHORT_BYTES_MAX);
        }
    }

    /// A write with the same layout reuses the record, unless it is shared.
    #[test]
    fn a_record_is_written_in_place_unless_it_is_shared() {
        for length in [0, 64, SHORT_BYTES_MAX, SHORT_BYTES_MAX + 1] {
            let bytes = vec![b'x'; length];
            for deadline in [None, Some(Deadline::new(9, true))] {
                let written = |version| Written { deadline, ..written(&bytes, version) };
                let mut item = Item::new(0, b"k", written(1));
                let at = item.key().as_ptr();
                item.write(written(2));
                assert_eq!((item.key().as_ptr(), item.version()), (at, 2));
                let view = item.clone();
                item.write(written(3));
                assert_ne!(item.key().as_ptr(), at);
                assert_eq!((view.key().as_ptr(), view.version()), (at, 2));
                assert_eq!((item.stored_deadline(), string(&item)), (deadline, &bytes[..]));
                item.set_deadline(Some(Deadline::relative(10)));
                let at = item.key().as_ptr();
                item.set_deadline(Some(Deadline::relative(11)));
                assert_eq!((item.key().as_ptr(), item.deadline()), (at, Some(11)));
                let view = item.clone();
                item.set_deadline(Some(Deadline::relative(12)));
                assert_eq!((view.deadline(), item.deadline()), (Some(11), Some(12)));
            }
        }
    }

    /// Replies with a long key or value share it instead of copying it.
    #[test]
    fn replies_share_the_record_unless_they_are_small() {
        let key = [b'k'; COPIED_BYTES_MAX + 1];
        for length in [COPIED_BYTES_MAX + 1, SHORT_BYTES_MAX, SHORT_BYTES_MAX + 1] {
            let bytes = vec![b'x'; length];
            let mut item = Item::new(0, &key, written(&bytes, 1));
            let kept = || {
                let Value::Str(string) = item.value() else { panic!("a string") };
                (item.key_bytes(), string.to_bytes(), string.slice(1..length))
            };
            let (first, second) = (kept(), kept());
            assert_eq!(first.0.as_ptr(), second.0.as_ptr());
            assert_eq!(first.1.as_ptr(), second.1.as_ptr());
            item.write(written(b"new", 2));
            assert_eq!((&first.0[..], &first.1[..]), (&key[..], &bytes[..]));
            assert_eq!(second.2, bytes[1..]);
        }
    }

    /// Repeated appends do not copy a long value each time.
    #[test]
    fn a_long_string_is_edited_in_place() {
        let mut item = Item::new(0, b"k", written(&[b'x'; 4096], 1));
        item.edit_str(2, |bytes| bytes.reserve(100));
        let at = string(&item).as_ptr();
        item.edit_str(3, |bytes| bytes.extend_from_slice(b"end"));
        assert_eq!((string(&item).as_ptr(), string(&item).len()), (at, 4099));
    }
}
