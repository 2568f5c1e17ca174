//! Builds the reply of a read that returns many elements.
//!
//! For a RESP client, elements are copied straight into their encoding. For a script, an HTTP
//! client or another node, each becomes a [`Reply`] that shares the stored bytes. A command is
//! written once for both.
//!
//! The estimates of working memory allow [`PART`] bytes for each part of a reply. Once copies would
//! exceed that by the [`ALWAYS_ALLOWED`] bytes of a command, the remaining elements are shared for
//! a RESP client too.

use bytes::BytesMut;

use crate::keyspace::db::item::Item;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::{ALWAYS_ALLOWED, PART};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::resp::{self, Encoded, Protocol};
use crate::keyspace::values::sequence::{Piece, Sharer};
use crate::keyspace::values::set::Member;
use crate::keyspace::values::stream::entries::Entry;

/// The usual bytes that RESP adds to a string.
const FRAME_BYTES: usize = 7;

/// Something that a reply lists.
pub(super) trait Element {
    /// Its form in a reply that is not encoded.
    type Shared;

    /// Returns the number of parts of its shared form, and about the length of its encoding.
    fn size(&self) -> (usize, usize);

    fn encode(&self, protocol: Protocol, out: &mut BytesMut);

    fn share(&self, sharer: &mut Sharer) -> Self::Shared;
}

/// The elements of an array, a set, a map or a list of pairs.
pub(super) struct Elements<T> {
    /// `None` if no further element may be encoded.
    protocol: Option<Protocol>,
    encoded: BytesMut,
    encoded_count: usize,
    /// The most bytes that the elements so far may take.
    allowed_bytes: usize,
    expected_count: usize,
    shared: Vec<T>,
    sharer: Sharer,
}

impl<T> Elements<T> {
    /// Starts a reply that will have at least `expected_count` elements.
    pub(super) fn new(reader: &Reader<'_>, expected_count: usize) -> Self {
        const BYTES_MIN: usize = 256;
        // A smaller buffer could double to more than the estimate allows.
        let bytes = (expected_count * PART).max(BYTES_MIN);
        Self {
            protocol: reader.protocol,
            encoded: BytesMut::with_capacity(reader.protocol.map_or(0, |_| bytes)),
            encoded_count: 0,
            allowed_bytes: ALWAYS_ALLOWED,
            expected_count,
            shared: Vec::new(),
            sharer: Sharer::default(),
        }
    }

    /// Lists all elements of an iterator.
    pub(super) fn of(
        reader: &Reader<'_>,
        elements: impl Iterator<Item: Element<Shared = T>>,
    ) -> Self {
        let mut all = Self::new(reader, elements.size_hint().0);
        all.extend(elements);
        all
    }

    #[inline]
    pub(super) fn extend(&mut self, elements: impl Iterator<Item: Element<Shared = T>>) {
        elements.for_each(|element| self.push(&element));
    }

    #[inline]
    pub(super) fn push(&mut self, element: &impl Element<Shared = T>) {
        if let Some(protocol) = self.protocol {
            let (parts, bytes) = element.size();
            self.allowed_bytes += parts * PART;
            if self.encoded.len() + bytes <= self.allowed_bytes {
                self.encoded_count += 1;
                return element.encode(protocol, &mut self.encoded);
            }
        }
        if self.shared.is_empty() {
            self.stop_encoding();
        }
        self.shared.push(element.share(&mut self.sharer));
    }

    #[inline(never)]
    fn stop_encoding(&mut self) {
        if self.protocol.take().is_some() {
            // The capacity was meant for the elements that are now shared.
            self.encoded = self.encoded[..].into();
        }
        self.shared.reserve_exact(self.expected_count.saturating_sub(self.encoded_count));
    }

    /// Returns the reply. `aggregate` is its variant, such as [`Reply::Array`].
    pub(super) fn finish(self, aggregate: fn(Vec<T>) -> Reply) -> Reply {
        let (count, bytes, rest) = (self.encoded_count, self.encoded, aggregate(self.shared));
        if count == 0 { rest } else { Reply::Encoded(Box::new(Encoded { count, bytes, rest })) }
    }
}

impl Element for Piece<'_> {
    type Shared = Reply;

    #[inline]
    fn size(&self) -> (usize, usize) {
        self.as_bytes().size()
    }

    #[inline]
    fn encode(&self, _: Protocol, out: &mut BytesMut) {
        resp::bulk(self.as_bytes(), out);
    }

    #[inline]
    fn share(&self, sharer: &mut Sharer) -> Reply {
        Reply::Bulk(sharer.share(self, 0..self.as_bytes().len()))
    }
}

/// A short text that is not stored, and so is copied in either form.
impl Element for &[u8] {
    type Shared = Reply;

    #[inline]
    fn size(&self) -> (usize, usize) {
        (1, self.len() + FRAME_BYTES)
    }

    fn encode(&self, _: Protocol, out: &mut BytesMut) {
        resp::bulk(self, out);
    }

    fn share(&self, _: &mut Sharer) -> Reply {
        Reply::bulk(self)
    }
}

/// A simple string.
impl Element for &'static str {
    type Shared = Reply;

    fn size(&self) -> (usize, usize) {
        self.as_bytes().size()
    }

    fn encode(&self, _: Protocol, out: &mut BytesMut) {
        resp::line(b'+', self.as_bytes(), out);
    }

    fn share(&self, _: &mut Sharer) -> Reply {
        Reply::Simple(self)
    }
}

/// The name of a key.
impl Element for &Item {
    type Shared = Reply;

    fn size(&self) -> (usize, usize) {
        self.key().size()
    }

    fn encode(&self, _: Protocol, out: &mut BytesMut) {
        resp::bulk(self.key(), out);
    }

    fn share(&self, _: &mut Sharer) -> Reply {
        Reply::Bulk(self.key_bytes())
    }
}

/// A score.
impl Element for f64 {
    type Shared = Reply;

    #[inline]
    fn size(&self) -> (usize, usize) {
        (1, PART)
    }

    #[inline]
    fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        resp::double(*self, protocol, out);
    }

    #[inline]
    fn share(&self, _: &mut Sharer) -> Reply {
        Reply::Double(*self)
    }
}

impl Element for Member<'_> {
    type Shared = Reply;

    #[inline]
    fn size(&self) -> (usize, usize) {
        if let Self::Entry(entry) = self { entry.size() } else { (1, PART) }
    }

    #[inline]
    fn encode(&self, _: Protocol, out: &mut BytesMut) {
        match self {
            Self::Integer(number) => {
                resp::bulk(itoa::Buffer::new().format(*number).as_bytes(), out)
            }
            Self::Entry(_) => resp::bulk(&self.name(), out),
        }
    }

    #[inline]
    fn share(&self, sharer: &mut Sharer) -> Reply {
        Reply::Bulk(Member::share(self, sharer))
    }
}

/// A stream entry: its ID, then an array of its fields and values.
impl Element for Entry<'_> {
    type Shared = Reply;

    fn size(&self) -> (usize, usize) {
        let add = |(parts, bytes), text: &[u8]| (parts + 1, bytes + text.len() + FRAME_BYTES);
        self.texts().fold((3, 2 * PART), add)
    }

    fn encode(&self, _: Protocol, out: &mut BytesMut) {
        resp::length(b'*', 2, out);
        resp::bulk(self.id().digits().as_bytes(), out);
        resp::length(b'*', self.texts().count(), out);
        self.texts().for_each(|text| resp::bulk(text, out));
    }

    fn share(&self, sharer: &mut Sharer) -> Reply {
        let texts = self.share_texts(sharer).map(Reply::Bulk).collect();
        Reply::Array(vec![self.id().reply(), Reply::Array(texts)])
    }
}

/// A key and its value in a [`Reply::Map`].
impl<A: Element<Shared = Reply>, B: Element<Shared = Reply>> Element for (A, B) {
    type Shared = (Reply, Reply);

    #[inline]
    fn size(&self) -> (usize, usize) {
        let (first, second) = (self.0.size(), self.1.size());
        (first.0 + second.0, first.1 + second.1)
    }

    #[inline]
    fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        self.0.encode(protocol, out);
        self.1.encode(protocol, out);
    }

    #[inline]
    fn share(&self, sharer: &mut Sharer) -> (Reply, Reply) {
        (self.0.share(sharer), self.1.share(sharer))
    }
}

/// A pair in a [`Reply::Pairs`], which in RESP3 is an array of its own.
pub(super) struct Pair<T>(pub(super) T);

impl<T: Element<Shared = (Reply, Reply)>> Element for Pair<T> {
    type Shared = (Reply, Reply);

    #[inline]
    fn size(&self) -> (usize, usize) {
        self.0.size()
    }

    #[inline]
    fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        if protocol == Protocol::Resp3 {
            resp::length(b'*', 2, out);
        }
        self.0.encode(protocol, out);
    }

    #[inline]
    fn share(&self, sharer: &mut Sharer) -> (Reply, Reply) {
        self.0.share(sharer)
    }
}
