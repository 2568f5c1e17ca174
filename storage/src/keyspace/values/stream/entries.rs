//! The entries of a stream, packed densely in memory.
//!
//! ```text
//! entry  = number(ms − base) | number(sequence) | 0              | (length | text)*
//!        | number(ms − base) | number(sequence) | varint(at + 1) | (length | value)* | last value
//! number = count of further bytes u4 | the value, big-endian     sorts like the value
//! ```
//!
//! Most streams repeat a few lists of field names. Each such *shape* is stored once, and an entry
//! has only its position `at` and the values. Once the table of shapes is full, entries of other
//! shapes keep their names, as in the first form.
//!
//! This layout depends on the stream's history, so it must not show. Snapshots, digests and the
//! memory limit use the *canonical* form of an entry, which the parent module describes.

use std::cmp::Ordering;
use std::io::{self, Read, Write};
use std::ops::Range;

use bytes::Bytes;
use triomphe::Arc;

use super::id::{ID_BYTES, Id};
use crate::keyspace::primitives::encoding::corrupt;
use crate::keyspace::primitives::varint;
use crate::keyspace::values::footprint;
use crate::keyspace::values::relocation::{self, Relocation};
use crate::keyspace::values::sequence::{Piece, Ranges, Sequence, Sharer};

/// The size limit of the table of shapes, which each append searches.
const SHAPES_BYTES_MAX: usize = 1024;
/// Short texts are joined into writes of up to this size. Longer ones are written without a copy.
const COPIED_BYTES_MAX: usize = 256;
/// The longest encoded number.
const NUMBER_BYTES_MAX: usize = 9;

/// Entries in the order of their IDs. A clone is an O(1) snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entries {
    packed: Sequence,
    layout: Arc<Layout>,
}

/// The state that all entries share. It is reset when the last entry is removed.
#[derive(Clone, Debug, Default)]
struct Layout {
    /// The time in the ID of the first entry that was added.
    base_ms: u64,
    /// `(length | (length | name)*)*`
    shapes: Bytes,
    /// The size that a sequence of the canonical entries would have.
    canonical_bytes: usize,
}

/// An entry, borrowed from its stream.
#[derive(Clone, Debug)]
pub(crate) struct Entry<'a> {
    piece: Piece<'a>,
    layout: &'a Layout,
}

/// An iterator over the field names and values of an entry, in turn.
#[derive(Clone, Debug)]
pub(crate) struct Texts<'a> {
    /// The remaining names of the entry's shape.
    names: &'a [u8],
    /// The remaining bytes of the entry.
    rest: &'a [u8],
    next: Next,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// The entry has no shape.
    Inline,
    Name,
    Value,
}

impl Entries {
    pub(crate) fn len(&self) -> usize {
        self.packed.len()
    }

    /// Returns the bytes that count toward the memory limit.
    pub(super) fn footprint(&self) -> usize {
        footprint::sequence(self.len(), self.layout.canonical_bytes)
    }

    pub(super) fn get(&self, place: usize) -> Option<Entry<'_>> {
        self.packed.get(place).map(|piece| Entry { piece, layout: &self.layout })
    }

    pub(crate) fn find(&self, id: Id) -> Option<Entry<'_>> {
        self.get(self.place(id).ok()?)
    }

    /// Returns the position of an ID, or the position at which to insert it.
    pub(crate) fn place(&self, id: Id) -> Result<usize, usize> {
        let Some(ms) = id.ms.checked_sub(self.layout.base_ms) else { return Err(0) };
        let (key, length) = encode_id(ms, id.sequence);
        // No encoded ID is the start of another, so the first difference lies within both.
        let shift = 8 * size_of::<u64>().saturating_sub(length);
        let start = u64::from_be_bytes(*key.first_chunk().expect("the buffer is longer")) >> shift;
        let compare_start = |prefix: u64| (prefix >> shift).cmp(&start);
        self.packed.search_by_prefix(compare_start, |entry| {
            let order = entry.first_chunk().map(|it| compare_start(u64::from_be_bytes(*it)));
            order
                .unwrap_or(Ordering::Equal)
                .then_with(|| entry.iter().take(length).cmp(&key[..length]))
        })
    }

    /// Returns the positions in an ID range, which is empty if the IDs are reversed.
    pub(crate) fn places(&self, start: Id, end: Id) -> Range<usize> {
        super::search::between(self.place(start), self.place(end))
    }

    /// Returns the entries from a position on, in order.
    pub(crate) fn iter_from(&self, place: usize) -> impl Iterator<Item = Entry<'_>> {
        self.packed.iter_from(place).map(|piece| Entry { piece, layout: &self.layout })
    }

    /// Returns the entries before a position, in reverse order.
    pub(super) fn iter_back_from(&self, place: usize) -> impl Iterator<Item = Entry<'_>> {
        self.packed.iter_back_from(place).map(|piece| Entry { piece, layout: &self.layout })
    }

    /// Appends an entry with at least one field. Its ID must exceed those of all others.
    pub(super) fn push(&mut self, id: Id, texts: &[&[u8]]) {
        let layout = Arc::make_mut(&mut self.layout);
        if self.packed.is_empty() {
            layout.base_ms = id.ms;
        }
        let canonical_bytes = ID_BYTES + texts.iter().map(|it| framed(it.len())).sum::<usize>();
        layout.canonical_bytes += framed(canonical_bytes);
        let (key, length) = encode_id(id.ms - layout.base_ms, id.sequence);
        let mut entry = Vec::with_capacity(canonical_bytes + 4);
        entry.extend_from_slice(&key[..length]);
        match (layout.shape_of(texts), texts.split_last()) {
            (Some(at), Some((last, others))) => {
                varint::put(&mut entry, at + 1);
                others.iter().skip(1).step_by(2).for_each(|it| varint::put_bytes(&mut entry, it));
                entry.extend_from_slice(last);
            }
            _ => {
                entry.push(0);
                texts.iter().for_each(|text| varint::put_bytes(&mut entry, text));
            }
        }
        self.packed.push(&entry);
    }

    /// Removes the entries at these positions. It visits them or the others, whichever are fewer.
    pub(super) fn remove_range(&mut self, places: Range<usize>) {
        if places.is_empty() {
            return;
        }
        let len = self.len();
        if places.len() == len {
            *self = Self::default();
            return;
        }
        let kept_bytes = match places.len() <= len / 2 {
            true => self.layout.canonical_bytes - self.canonical_bytes(places.clone()),
            false => self.canonical_bytes(0..places.start) + self.canonical_bytes(places.end..len),
        };
        Arc::make_mut(&mut self.layout).canonical_bytes = kept_bytes;
        self.packed.remove_range(places);
        // The memory limit does not count the shapes whose entries are gone, so they must not
        // outweigh the entries that it does count.
        if self.layout.shapes.len() > kept_bytes {
            for entry in std::mem::take(self).iter_from(0) {
                self.push(entry.id(), &Vec::from_iter(entry.texts()));
            }
        }
    }

    fn canonical_bytes(&self, places: Range<usize>) -> usize {
        // A capped stream removes one entry for each that it adds, and an iterator would allocate.
        if places.len() == 1 {
            return self.get(places.start).map_or(0, |entry| framed(entry.canonical_bytes()));
        }
        let mut sum = 0;
        self.packed.iter_from(places.start).visit(places.len(), |entry| {
            sum += framed(self.layout.texts(entry).canonical_entry_bytes());
        });
        sum
    }

    /// Writes the entries as a sequence of their canonical forms.
    pub(super) fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&(self.len() as u64).to_le_bytes())?;
        let mut pending = Vec::new();
        self.iter_from(0).try_for_each(|entry| {
            let length = u32::try_from(entry.canonical_bytes()).map_err(io::Error::other)?;
            pending.clear();
            pending.extend_from_slice(&length.to_le_bytes());
            pending.extend_from_slice(&entry.id().to_bytes());
            for text in entry.texts() {
                varint::put(&mut pending, text.len());
                if pending.len() + text.len() <= COPIED_BYTES_MAX {
                    pending.extend_from_slice(text);
                } else {
                    output.write_all(&pending).and_then(|()| output.write_all(text))?;
                    pending.clear();
                }
            }
            output.write_all(&pending)
        })
    }

    /// Reads and validates the output of [`Entries::write_to`].
    pub(super) fn read_from(input: &mut dyn Read) -> io::Result<Self> {
        let (mut entries, mut top) = (Self::default(), Id::MIN);
        Sequence::read_from(input, |entry| {
            let texts = texts_of(entry).ok_or_else(|| corrupt("stream entry is malformed"))?;
            if Id::of(entry) <= top {
                return Err(corrupt("stream entries are out of order"));
            }
            top = Id::of(entry);
            entries.push(top, &texts);
            Ok(())
        })?;
        Ok(entries)
    }

    /// Moves its allocations; see [`Relocation`].
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) {
        self.packed.relocate(relocation);
        relocation::move_value(&mut self.layout);
        if let Some(layout) = Arc::get_mut(&mut self.layout) {
            layout.shapes = Bytes::copy_from_slice(&layout.shapes);
        }
    }
}

impl Layout {
    /// Returns the position of the shape with the names in `texts`. Adds it if there is space.
    fn shape_of(&mut self, texts: &[&[u8]]) -> Option<usize> {
        let names = || texts.iter().step_by(2).copied();
        let bytes = names().map(|name| framed(name.len())).sum();
        let mut at = 0;
        for range in Ranges::from(&self.shapes, 0) {
            let shape = &self.shapes[range.clone()];
            if shape.len() == bytes && Ranges::from(shape, 0).map(|it| &shape[it]).eq(names()) {
                return Some(at);
            }
            at = range.end;
        }
        if at + framed(bytes) > SHAPES_BYTES_MAX {
            return None;
        }
        let mut shapes = Vec::with_capacity(at + framed(bytes));
        shapes.extend_from_slice(&self.shapes);
        varint::put(&mut shapes, bytes);
        names().for_each(|name| varint::put_bytes(&mut shapes, name));
        self.shapes = shapes.into();
        Some(at)
    }

    #[inline]
    fn texts<'a>(&'a self, entry: &'a [u8]) -> Texts<'a> {
        let after_ms = number_bytes(entry);
        let after_id = &entry[after_ms + number_bytes(&entry[after_ms..])..];
        match varint::take(after_id).expect("an entry has a shape or zero") {
            (0, rest) => Texts { names: &[], rest, next: Next::Inline },
            (at, rest) => {
                let names = take_text(&mut &self.shapes[at - 1..]).expect("the shape exists");
                Texts { names, rest, next: Next::Name }
            }
        }
    }
}

impl<'a> Entry<'a> {
    pub(crate) fn id(&self) -> Id {
        let (ms, rest) = take_number(self.piece.as_bytes());
        Id { ms: self.layout.base_ms + ms, sequence: take_number(rest).0 }
    }

    pub(crate) fn texts(&self) -> Texts<'a> {
        self.layout.texts(self.piece.as_bytes())
    }

    /// Returns the texts as bytes that can outlive the stream, without copying them.
    pub(crate) fn share_texts(&self, sharer: &mut Sharer) -> impl Iterator<Item = Bytes> {
        let (mut texts, entry) = (self.texts(), self.piece.as_bytes());
        std::iter::from_fn(move || {
            let (is_name, text) = (texts.next == Next::Name, texts.next()?);
            if is_name {
                return Some(self.layout.shapes.slice_ref(text));
            }
            let end = entry.len() - texts.rest.len();
            Some(sharer.share(&self.piece, end - text.len()..end))
        })
    }

    /// Returns the size in memory, in O(1). It depends on the layout, so it must not show.
    pub(crate) fn stored_bytes(&self) -> usize {
        self.piece.as_bytes().len()
    }

    /// Returns the size of the canonical form.
    pub(crate) fn canonical_bytes(&self) -> usize {
        self.texts().canonical_entry_bytes()
    }
}

impl Texts<'_> {
    /// Returns the size of a canonical entry with these texts, none of which may be taken yet.
    #[inline]
    fn canonical_entry_bytes(self) -> usize {
        let stored = ID_BYTES + self.names.len() + self.rest.len();
        match self.next {
            Next::Inline => stored,
            // The last value's length is missing. In a short entry, it would take one byte.
            _ if varint::len(self.rest.len()) == 1 => stored + 1,
            _ => stored + self.last().map_or(0, |value| varint::len(value.len())),
        }
    }
}

impl<'a> Iterator for Texts<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        match self.next {
            Next::Inline => take_text(&mut self.rest),
            Next::Name => take_text(&mut self.names).inspect(|_| self.next = Next::Value),
            Next::Value => {
                self.next = Next::Name;
                match self.names {
                    [] => Some(std::mem::take(&mut self.rest)),
                    _ => take_text(&mut self.rest),
                }
            }
        }
    }
}

/// Returns the texts of a canonical entry, if it has an ID and at least one field with its value.
fn texts_of(canonical: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut texts) = (canonical.get(ID_BYTES..)?, Vec::new());
    while !rest.is_empty() {
        texts.push(take_text(&mut rest)?);
    }
    (!texts.is_empty() && texts.len().is_multiple_of(2)).then_some(texts)
}

/// Takes a text that follows its length. Returns `None` at the end, or if it is malformed.
#[inline]
fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = varint::take(bytes).ok()?;
    let text;
    (text, *bytes) = rest.split_at_checked(length)?;
    Some(text)
}

/// Returns the size of a text of this length, together with the length.
fn framed(length: usize) -> usize {
    varint::len(length) + length
}

/// Returns a buffer that begins with the two numbers, and their size.
fn encode_id(ms: u64, sequence: u64) -> ([u8; 2 * NUMBER_BYTES_MAX + 8], usize) {
    let (mut buffer, mut length) = ([0; _], 0);
    for number in [ms, sequence] {
        let further = (u64::BITS - (number >> 4).leading_zeros()).div_ceil(8);
        let bits = u128::from(further) << 124 | u128::from(number) << (120 - 8 * further);
        buffer[length..length + size_of::<u128>()].copy_from_slice(&bits.to_be_bytes());
        length += 1 + further as usize;
    }
    (buffer, length)
}

/// Returns the size of the number at the start of `bytes`.
fn number_bytes(bytes: &[u8]) -> usize {
    1 + usize::from(bytes[0] >> 4)
}

fn take_number(bytes: &[u8]) -> (u64, &[u8]) {
    let (number, rest) = bytes.split_at(number_bytes(bytes));
    let high = u64::from(number[0] & 0xf);
    (number[1..].iter().fold(high, |value, byte| value << 8 | u64::from(*byte)), rest)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Numbers of every encoded length.
    fn number() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..64).prop_map(|(number, shift)| number >> shift)
    }

    /// Names from a small set repeat, and long ones fill the table of shapes.
    fn texts() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let text = || prop_oneof![4 => vec(0..2_u8, 0..2), 1 => vec(any::<u8>(), 120..135)];
        vec([text(), text()], 1..4).prop_map(|fields| fields.concat())
    }

    /// Checks `entries` against the sequence of their canonical forms.
    fn check(entries: &Entries, model: &[(Id, Vec<Vec<u8>>)], absent: &[Id]) {
        let (mut canonical, mut sharer) = (Sequence::default(), Sharer::default());
        for (place, (id, texts)) in model.iter().enumerate() {
            let mut bytes = id.to_bytes().to_vec();
            texts.iter().for_each(|text| varint::put_bytes(&mut bytes, text));
            canonical.push(&bytes);
            assert_eq!(entries.place(*id), Ok(place));
            let entry = entries.get(place).expect("the entry exists");
            assert_eq!((entry.id(), entry.canonical_bytes()), (*id, bytes.len()));
            assert_eq!(Vec::from_iter(entry.share_texts(&mut sharer)), *texts);
        }
        let neighbours = model.iter().filter_map(|(id, _)| id.next());
        for id in neighbours.chain(absent.iter().copied()) {
            assert_eq!(entries.place(id), model.binary_search_by_key(&id, |it| it.0));
        }
        assert_eq!(entries.footprint(), canonical.footprint());
        assert!(entries.layout.shapes.len() <= entries.layout.canonical_bytes);
        let (mut found, mut expected) = (Vec::new(), Vec::new());
        entries.write_to(&mut found).and(canonical.write_to(&mut expected)).expect("it is a Vec");
        assert!(found == expected);
    }

    fn config() -> ProptestConfig {
        let rng_seed = proptest::test_runner::RngSeed::Fixed(1);
        ProptestConfig { failure_persistence: None, rng_seed, ..ProptestConfig::with_cases(64) }
    }

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn layout_does_not_show(
            added in vec((number(), number(), texts()), 0..150),
            removed in vec(any::<[prop::sample::Index; 2]>(), 0..4),
            absent in vec((number(), number()), 20),
        ) {
            let id = |ms, sequence| Id { ms, sequence };
            let absent = Vec::from_iter(absent.into_iter().map(|(ms, it)| id(ms, it)));
            let added = added.into_iter().map(|(ms, it, texts)| (id(ms, it), texts));
            let mut model = Vec::from_iter(BTreeMap::from_iter(added));
            let mut entries = Entries::default();
            for (id, texts) in &model {
                entries.push(*id, &Vec::from_iter(texts.iter().map(Vec::as_slice)));
            }
            let frozen = (entries.clone(), model.clone());
            for ends in removed {
                let mut ends = ends.map(|it| it.index(model.len() + 1));
                ends.sort_unstable();
                entries.remove_range(ends[0]..ends[1]);
                model.drain(ends[0]..ends[1]);
                check(&entries, &model, &absent);
            }
            check(&frozen.0, &frozen.1, &absent);
        }
    }

    #[test]
    fn repeated_names_and_close_ids_take_few_bytes() {
        let mut entries = Entries::default();
        for ms in 1_800_000_000_000..1_800_000_000_002 {
            entries.push(Id { ms, sequence: 0 }, &[b"event", b"done", b"job", b"17"]);
        }
        let last = entries.packed.get(1).expect("there are two");
        assert_eq!(last.as_bytes(), b"\x01\x00\x01\x04done17");
    }

    #[test]
    fn names_of_removed_entries_do_not_outweigh_the_stream() {
        let (mut entries, id) = (Entries::default(), |ms| Id { ms, sequence: 0 });
        entries.push(id(1), &[&[b'n'; 1000], b"1"]);
        entries.push(id(2), &[b"a", b"2"]);
        entries.remove_range(0..1);
        check(&entries, &[(id(2), vec![b"a".to_vec(), b"2".to_vec()])], &[id(1)]);
    }
}
