//! Key record: key, value, version and deadline in one reference-counted allocation.
//!
//! ```text
//! count u32 | length u32 | version and form u64 | boxed? | key | short value? | deadline?
//!                                                   └────► a long string or a collection
//! ```
//!
//! This is a specialised `Arc`. A standard `Arc` of a slice would need 16 bytes of counts instead
//! of 8, and space for the value pointer in every record. With 16-byte keys and 64-byte values,
//! that is a tenth of all memory. All of its unsafe code is in this file; check changes with `cargo
//! +nightly miri test -p raftkv-storage keyspace::db::record`.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::fmt;
use std::marker::PhantomData;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicU32, Ordering, fence};

use crate::keyspace::values::value::Owned;
use crate::types::{INDEX_LIMIT, Index};

/// Strings up to this length are inline in the record. Longer ones are boxed.
pub(crate) const SHORT_BYTES_MAX: usize = 1024;

/// A key with its value and metadata. A clone shares the allocation.
pub(crate) struct Record {
    /// The head. The data that it describes follows it in the same allocation.
    head: NonNull<RecordHead>,
    owns: PhantomData<Box<Owned>>,
}

#[repr(C)]
struct RecordHead {
    /// The reference count.
    count: AtomicU32,
    /// The length of the key, a short value and a deadline together.
    len: u32,
    tag: Tag,
}

/// The storage of a record's value.
#[derive(Debug)]
pub(crate) enum Content<'a> {
    /// Inline, after the key: at most [`SHORT_BYTES_MAX`] bytes.
    Short(&'a [u8]),
    Boxed(Box<Owned>),
}

/// The index of the entry that wrote the value, and the record's [`Form`]. They share one word to
/// keep small keys small.
#[derive(Clone, Copy)]
struct Tag(u64);

/// The layout of the data after the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Form {
    /// The length of an inline value, or `None` for a boxed one.
    pub(crate) short_len: Option<usize>,
    pub(crate) has_deadline: bool,
}

const _: () = assert!((INDEX_LIMIT - 1).leading_zeros() >= Tag::FORM_BITS);

impl Tag {
    const LEN_BITS: u32 = (SHORT_BYTES_MAX + 1).next_power_of_two().ilog2();
    const FORM_BITS: u32 = Self::LEN_BITS + 1;
    /// The length that marks a boxed value.
    const BOXED: u64 = SHORT_BYTES_MAX as u64 + 1;

    fn new(version: Index, form: Form) -> Self {
        debug_assert!(version < INDEX_LIMIT, "version exceeds the log index limit");
        let len = form.short_len.map_or(Self::BOXED, |len| len as u64);
        Self(version << Self::FORM_BITS | u64::from(form.has_deadline) << Self::LEN_BITS | len)
    }

    fn version(self) -> Index {
        self.0 >> Self::FORM_BITS
    }

    fn form(self) -> Form {
        let len = self.0 & ((1 << Self::LEN_BITS) - 1);
        Form {
            short_len: (len != Self::BOXED).then_some(len as usize),
            has_deadline: self.0 >> Self::LEN_BITS & 1 == 1,
        }
    }
}

impl Form {
    fn pointer_bytes(self) -> usize {
        if self.short_len.is_none() { size_of::<Box<Owned>>() } else { 0 }
    }

    fn deadline_bytes(self) -> usize {
        if self.has_deadline { size_of::<u64>() } else { 0 }
    }

    /// Returns the layout of a record with `len` bytes after the head and the box pointer.
    fn layout(self, len: usize) -> Layout {
        let size = size_of::<RecordHead>() + self.pointer_bytes() + len;
        Layout::from_size_align(size, align_of::<RecordHead>()).expect("record size fits in isize")
    }
}

// SAFETY: A record shares its contents as an `Arc` does, and they are `Send` and `Sync`.
unsafe impl Send for Record where Owned: Send + Sync {}
// SAFETY: As above.
unsafe impl Sync for Record where Owned: Send + Sync {}

impl Record {
    /// Creates an unshared record.
    pub(crate) fn new(
        key: &[u8],
        content: Content<'_>,
        version: Index,
        deadline: Option<u64>,
    ) -> Self {
        let deadline = deadline.map(u64::to_le_bytes);
        let deadline = deadline.as_ref().map_or(&[][..], |bytes| bytes);
        let (short, boxed) = match content {
            Content::Short(bytes) => (bytes, None),
            Content::Boxed(value) => (&[][..], Some(value)),
        };
        assert!(short.len() <= SHORT_BYTES_MAX, "inline value exceeds SHORT_BYTES_MAX");
        let short_len = boxed.is_none().then_some(short.len());
        let form = Form { short_len, has_deadline: !deadline.is_empty() };
        let len = key.len() + short.len() + deadline.len();
        let layout = form.layout(len);
        let len = u32::try_from(len).expect("record length fits in 32 bits");
        let head = RecordHead { count: AtomicU32::new(1), len, tag: Tag::new(version, form) };
        // SAFETY: The layout is not empty and is aligned for the head. It has space for the head,
        // the box pointer, which the end of the head aligns, and then the parts in order.
        unsafe {
            let start = alloc(layout);
            let Some(place) = NonNull::new(start.cast::<RecordHead>()) else {
                handle_alloc_error(layout)
            };
            place.write(head);
            let mut end = start.add(size_of::<RecordHead>());
            if let Some(value) = boxed {
                end.cast::<Box<Owned>>().write(value);
                end = end.add(size_of::<Box<Owned>>());
            }
            for part in [key, short, deadline] {
                ptr::copy_nonoverlapping(part.as_ptr(), end, part.len());
                end = end.add(part.len());
            }
            Self { head: place, owns: PhantomData }
        }
    }

    fn head(&self) -> &RecordHead {
        // SAFETY: The head stays allocated while any reference to the record exists.
        unsafe { self.head.as_ref() }
    }

    pub(crate) fn form(&self) -> Form {
        self.head().tag.form()
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.head == other.head
    }

    /// Returns the index of the entry that wrote the value.
    pub(crate) fn version(&self) -> Index {
        self.head().tag.version()
    }

    /// Returns the address of the box pointer, if the value is boxed.
    fn boxed_ptr(&self) -> Option<NonNull<Box<Owned>>> {
        // SAFETY: The address after the head is inside the allocation or at its end.
        let place = unsafe { self.head.add(1) };
        self.form().short_len.is_none().then_some(place.cast())
    }

    /// Returns a pointer to the bytes from the key on.
    fn bytes_ptr(&self) -> NonNull<[u8]> {
        // SAFETY: The box pointer, if any, follows the head, and the bytes follow that.
        let start = unsafe { self.head.add(1).byte_add(self.form().pointer_bytes()) };
        NonNull::slice_from_raw_parts(start.cast(), self.head().len as usize)
    }

    /// Returns the key, a short value and a deadline, one after the other.
    pub(crate) fn bytes(&self) -> &[u8] {
        // SAFETY: The bytes were initialised at creation, and changing them requires exclusive
        // access.
        unsafe { self.bytes_ptr().as_ref() }
    }

    /// Returns the ends of the key and of an inline value in [`Record::bytes`].
    pub(crate) fn ends(&self) -> (usize, usize) {
        let form = self.form();
        let value_end = self.head().len as usize - form.deadline_bytes();
        (value_end - form.short_len.unwrap_or_default(), value_end)
    }

    /// Returns the value if it is boxed.
    pub(crate) fn boxed(&self) -> Option<&Owned> {
        // SAFETY: As for the bytes.
        self.boxed_ptr().map(|place| unsafe { &**place.as_ref() })
    }

    /// Returns when the key expires.
    pub(crate) fn deadline(&self) -> Option<u64> {
        let bytes = self.bytes().last_chunk().filter(|_| self.form().has_deadline)?;
        Some(u64::from_le_bytes(*bytes))
    }

    /// Returns the size of the allocation, without a boxed value.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.form().layout(self.head().len as usize).size()
    }

    /// Returns whether other references exist.
    pub(crate) fn is_shared(&self) -> bool {
        // Acquire: reads through dropped references must happen before our writes.
        self.head().count.load(Ordering::Acquire) != 1
    }

    /// Returns exclusive access, if the record is unshared.
    pub(crate) fn get_mut(&mut self) -> Option<Exclusive<'_>> {
        // No new reference can appear meanwhile, because cloning needs an existing one.
        (!self.is_shared()).then_some(Exclusive { record: self })
    }

    /// Returns an unshared copy.
    pub(crate) fn copy(&self) -> Self {
        let (key_end, value_end) = self.ends();
        let content = match self.boxed() {
            Some(value) => Content::Boxed(Box::new(value.clone())),
            None => Content::Short(&self.bytes()[key_end..value_end]),
        };
        Self::new(&self.bytes()[..key_end], content, self.version(), self.deadline())
    }
}

/// Exclusive access to a record. Its contents may change, but not its layout.
pub(crate) struct Exclusive<'a> {
    record: &'a mut Record,
}

impl Exclusive<'_> {
    /// Sets the index of the entry that wrote the value.
    pub(crate) fn set_version(&mut self, version: Index) {
        let tag = Tag::new(version, self.record.form());
        // SAFETY: This is the only reference to the record.
        unsafe { self.record.head.as_mut() }.tag = tag;
    }

    /// Changes the deadline. The record must already have one.
    pub(crate) fn set_deadline(&mut self, deadline: u64) {
        let (_, end) = self.record.ends();
        self.bytes()[end..].copy_from_slice(&deadline.to_le_bytes());
    }

    /// Returns the key, a short value and a deadline, one after the other.
    pub(crate) fn bytes(&mut self) -> &mut [u8] {
        // SAFETY: As above.
        unsafe { self.record.bytes_ptr().as_mut() }
    }

    /// Returns the value if it is boxed.
    pub(crate) fn boxed(&mut self) -> Option<&mut Owned> {
        // SAFETY: As above.
        self.record.boxed_ptr().map(|mut place| unsafe { &mut **place.as_mut() })
    }
}

impl Clone for Record {
    fn clone(&self) -> Self {
        // Relaxed is enough: the caller's reference keeps the record alive.
        let count = self.head().count.fetch_add(1, Ordering::Relaxed);
        if count > u32::MAX / 2 {
            // Only leaked references can reach this count. An overflow would free the record while
            // it is in use.
            std::process::abort();
        }
        Self { head: self.head, owns: PhantomData }
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        if self.head().count.fetch_sub(1, Ordering::Release) != 1 {
            return;
        }
        // All uses through other references happen before the deallocation.
        fence(Ordering::Acquire);
        let layout = self.form().layout(self.head().len as usize);
        // SAFETY: This was the last reference. The layout is that of the allocation, because the
        // length and the form never change.
        unsafe {
            if let Some(place) = self.boxed_ptr() {
                place.drop_in_place();
            }
            dealloc(self.head.as_ptr().cast(), layout);
        }
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} by {}, {:?}", self.bytes(), self.version(), self.form())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::thread;

    use bytes::Bytes;

    use super::*;

    /// Bytes with an observable reference count.
    struct Held {
        _count: Arc<()>,
    }

    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            b"held"
        }
    }

    fn boxed(held: &Arc<()>) -> Content<'static> {
        let bytes = Bytes::from_owner(Held { _count: Arc::clone(held) });
        Content::Boxed(Box::new(Owned::Str(bytes.into())))
    }

    #[test]
    fn tag_round_trips_every_version_and_form() {
        for version in [0, 1, INDEX_LIMIT - 1] {
            for short_len in [None, Some(0), Some(1), Some(SHORT_BYTES_MAX)] {
                for has_deadline in [false, true] {
                    let form = Form { short_len, has_deadline };
                    let tag = Tag::new(version, form);
                    assert_eq!((tag.version(), tag.form()), (version, form));
                }
            }
        }
    }

    #[test]
    fn record_returns_its_key_value_and_metadata() {
        for key in [&b""[..], b"k", b"a longer key"] {
            for short in [&b""[..], b"value", &[b'x'; SHORT_BYTES_MAX]] {
                for deadline in [None, Some(0), Some(u64::MAX)] {
                    let record = Record::new(key, Content::Short(short), 3, deadline);
                    for record in [record.clone(), record.copy(), record] {
                        let (key_end, value_end) = record.ends();
                        assert_eq!(&record.bytes()[..key_end], key);
                        assert_eq!(&record.bytes()[key_end..value_end], short);
                        assert_eq!((record.version(), record.deadline()), (3, deadline));
                        assert!(record.boxed().is_none());
                    }
                }
            }
        }
    }

    #[test]
    fn the_last_owner_frees_a_boxed_value_once() {
        for deadline in [None, Some(7)] {
            let held = Arc::new(());
            let record = Record::new(b"key", boxed(&held), 1, deadline);
            assert_eq!((&record.bytes()[..record.ends().0], record.ends().1), (&b"key"[..], 3));
            let shared = [record.clone(), record.clone()];
            drop(record);
            assert_eq!(Arc::strong_count(&held), 2);
            let copy = shared[0].copy();
            assert_eq!(copy.deadline(), deadline);
            drop(shared);
            assert!(matches!(copy.boxed(), Some(Owned::Str(string)) if string.bytes() == "held"));
            drop(copy);
            assert_eq!(Arc::strong_count(&held), 1);
        }
    }

    #[test]
    fn only_a_unique_record_is_mutable() {
        let held = Arc::new(());
        let mut record = Record::new(b"key", boxed(&held), 1, Some(7));
        let shared = record.clone();
        assert!(record.get_mut().is_none());
        drop(shared);
        let mut exclusive = record.get_mut().expect("the record is unique");
        exclusive.set_version(2);
        *exclusive.boxed().expect("the value is boxed") = Owned::Str(Bytes::new().into());
        exclusive.bytes()[0] = b'K';
        assert_eq!((&record.bytes()[..3], record.version()), (&b"Key"[..], 2));
        assert_eq!((record.deadline(), Arc::strong_count(&held)), (Some(7), 1));
    }

    fn read_elsewhere(record: &Record) -> thread::JoinHandle<()> {
        let record = record.clone();
        thread::spawn(move || assert_eq!(record.bytes(), b"key"))
    }

    /// A free or a write must happen after the reads of all other threads. Most hardware would hide
    /// a missing fence, but Miri detects it.
    #[test]
    fn threads_may_drop_a_record_in_any_order() {
        let held = Arc::new(());
        for is_written in [false, true] {
            let mut record = Record::new(b"key", boxed(&held), 1, None);
            let readers = [(); 3].map(|()| read_elsewhere(&record));
            while is_written && record.is_shared() {
                thread::yield_now();
            }
            if let Some(mut exclusive) = record.get_mut() {
                exclusive.bytes()[0] = b'K';
            }
            drop(record);
            for reader in readers {
                reader.join().expect("it has read the key");
            }
            assert_eq!(Arc::strong_count(&held), 1);
        }
    }
}
