//! Splits a large reply into pieces, and joins them again.
//!
//! Neither side holds an encoded copy of the whole reply, and no step takes long.

use std::iter::Peekable;

use bytes::Bytes;
use raftkv_storage::keyspace::{Reply, reply_codec};

use super::codec::decode_replies;
use super::codec::proto::Begin;
use super::codec::proto::piece::Content;

/// A piece ends once it has this size.
const PIECE_BYTES: usize = 128 << 10;
/// A reply with more parts is split. Each element, and each KiB of a string, counts as one part.
const WHOLE_PARTS_MAX: usize = 64;

type Elements = Box<dyn Iterator<Item = Reply> + Send>;

/// The pieces of a reply. It frees the reply as it goes.
pub(super) struct Splitter {
    /// The remaining elements of each aggregate that has begun, the innermost last.
    open: Vec<Peekable<Elements>>,
    /// The rest of a string that has begun.
    text: Bytes,
}

impl Splitter {
    pub(super) fn new(reply: Reply) -> Self {
        let root: Elements = Box::new(std::iter::once(reply));
        Self { open: vec![root.peekable()], text: Bytes::new() }
    }

    fn begin(&mut self, reply: Reply) -> Content {
        let mut reply = reply_codec::to_tagged(reply);
        let (length, elements): (usize, Elements) = match &mut reply {
            Reply::Bulk(text) | Reply::Verbatim(text) => {
                self.text = std::mem::take(text);
                (self.text.len(), Box::new(std::iter::empty()))
            }
            Reply::Array(items) | Reply::Set(items) => {
                (items.len(), Box::new(std::mem::take(items).into_iter()))
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                let length = 2 * pairs.len();
                (length, Box::new(std::mem::take(pairs).into_iter().flat_map(<[Reply; 2]>::from)))
            }
            _ => unreachable!("any other reply has one part"),
        };
        self.open.push(elements.peekable());
        Content::Begin(Begin { empty: reply_codec::encode(&[reply]).into(), length: length as u64 })
    }
}

impl Iterator for Splitter {
    type Item = Content;

    fn next(&mut self) -> Option<Content> {
        if !self.text.is_empty() {
            return Some(Content::Text(self.text.split_to(self.text.len().min(PIECE_BYTES))));
        }
        while self.open.pop_if(|elements| elements.peek().is_none()).is_some() {}
        let (elements, mut whole, mut bytes) = (self.open.last_mut()?, Vec::new(), 0);
        while bytes < PIECE_BYTES
            && let Some(reply) = elements.next_if(|it| !Reply::exceed_parts([it], WHOLE_PARTS_MAX))
        {
            bytes += reply.bytes();
            whole.push(reply);
        }
        if whole.is_empty() {
            let large = elements.next()?;
            return Some(self.begin(large));
        }
        Some(Content::Replies(reply_codec::encode(&whole).into()))
    }
}

/// Builds a reply from its pieces.
pub(super) struct Joiner {
    /// The replies that have begun, the innermost last, each with its missing bytes or elements.
    open: Vec<(Reply, usize)>,
    /// The bytes so far, if the innermost is a string.
    text: Vec<u8>,
    /// How many more bytes may be allocated for the lengths that the pieces announce.
    bytes_left: usize,
    pub(super) complete: Option<Reply>,
}

impl Joiner {
    /// Begins a reply whose content has this size by [`Reply::bytes`].
    pub(super) fn new(bytes: usize) -> Self {
        Self { open: Vec::new(), text: Vec::new(), bytes_left: bytes, complete: None }
    }

    /// Takes the next piece. Returns `None` if it is malformed.
    pub(super) fn push(&mut self, piece: Content) -> Option<()> {
        match piece {
            Content::Replies(encoded) => {
                decode_replies(&encoded)?.into_iter().try_for_each(|reply| self.add(reply))
            }
            Content::Begin(Begin { empty, length }) => {
                let length = usize::try_from(length).ok().filter(|length| *length > 0)?;
                self.begin(decode_replies(&empty)?.pop()?, length)
            }
            Content::Text(part) => {
                let (Reply::Bulk(text) | Reply::Verbatim(text), missing) = self.open.last_mut()?
                else {
                    return None;
                };
                *missing = missing.checked_sub(part.len())?;
                self.text.extend_from_slice(&part);
                if *missing > 0 {
                    return Some(());
                }
                *text = std::mem::take(&mut self.text).into();
                let (string, _) = self.open.pop()?;
                self.add(string)
            }
            Content::Missing(_) => None,
        }
    }

    fn begin(&mut self, mut reply: Reply, length: usize) -> Option<()> {
        let is_string = matches!(reply, Reply::Bulk(_) | Reply::Verbatim(_));
        let bytes = if is_string { length } else { length.checked_mul(size_of::<Reply>())? };
        self.bytes_left = self.bytes_left.checked_sub(bytes)?;
        match &mut reply {
            _ if self.open.len() > reply_codec::DEPTH_MAX + 1 => return None,
            Reply::Bulk(_) | Reply::Verbatim(_) => self.text = Vec::with_capacity(length),
            Reply::Array(items) | Reply::Set(items) => items.reserve_exact(length),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                pairs.reserve_exact(length / 2);
            }
            _ => return None,
        }
        self.open.push((reply, length));
        Some(())
    }

    /// Adds a complete reply to its aggregate, which may complete that too.
    fn add(&mut self, mut reply: Reply) -> Option<()> {
        while let Some((aggregate, missing)) = self.open.last_mut() {
            match aggregate {
                Reply::Array(items) | Reply::Set(items) => items.push(reply),
                Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                    if missing.is_multiple_of(2) {
                        pairs.push((reply, Reply::Null));
                    } else {
                        pairs.last_mut()?.1 = reply;
                    }
                }
                _ => return None,
            }
            *missing -= 1;
            if *missing > 0 {
                return Some(());
            }
            reply = reply_codec::from_tagged(self.open.pop()?.0);
        }
        self.complete.replace(reply).is_none().then_some(())
    }
}
