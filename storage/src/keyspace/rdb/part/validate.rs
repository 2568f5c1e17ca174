//! Validates the payload of a part, which is untrusted. [`merge`](super::merge) relies on it.

use super::element::{Element, Elements, Texts, Type};
use super::fragment::Fragment;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::scratch::SORTED;
use crate::keyspace::values::json::limits::DOCUMENT_BYTES_MAX;
use crate::keyspace::values::stream::id::Id;

/// A name or ID in a vector.
const NAME_BYTES: usize = 16;
const MALFORMED: PartError = PartError::Damaged("the elements are malformed");

/// Why a part cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PartError {
    /// No server writes such a value.
    #[error("{0}")]
    Damaged(&'static str),
    /// The value is valid, but too large.
    #[error("{what} of {bytes} bytes exceeds the limit of {limit} bytes")]
    Oversized {
        /// The key, a string, an element or the whole part.
        what: &'static str,
        /// Its size.
        bytes: usize,
        /// The limit that it exceeds.
        limit: usize,
    },
}

pub(crate) fn size(what: &'static str, bytes: usize, limit: usize) -> Result<(), PartError> {
    if bytes > limit { Err(PartError::Oversized { what, bytes, limit }) } else { Ok(()) }
}

/// Returns the temporary memory that checking and merging a payload takes.
pub(crate) fn working_memory(value_type: Type, payload: &[u8]) -> usize {
    let each = match value_type {
        Type::String | Type::List | Type::Document => return 0,
        Type::Set | Type::Hash | Type::Stream => NAME_BYTES,
        Type::Zset => SORTED,
    };
    let fields = |element| match element {
        Element::Entry { texts, .. } => Texts(texts).count(),
        _ => 0,
    };
    let (count, widest) =
        Elements(payload).fold((0, 0), |(count, widest), it| (count + 1, fields(it).max(widest)));
    (count + widest) * each
}

/// Checks that a payload has elements of one type, none of them twice or longer than `bytes_max`.
pub(crate) fn payload(value_type: Type, payload: &[u8], bytes_max: usize) -> Result<(), PartError> {
    if value_type == Type::String {
        return size("a string", payload.len(), bytes_max);
    }
    if value_type == Type::Document {
        return Fragment::parse(payload, DOCUMENT_BYTES_MAX).map(drop).map_err(PartError::Damaged);
    }
    let (mut elements, mut names) = (Elements(payload), Vec::new());
    let mut stream = StreamOrder::default();
    for element in &mut elements {
        size("an element", element.longest(), bytes_max)?;
        match (value_type, element) {
            (Type::List, Element::Member(_)) => {}
            (Type::Set, Element::Member(name))
            | (Type::Zset, Element::Scored(name, _))
            | (Type::Hash, Element::Field { name, .. }) => names.push(name),
            (Type::Stream, _) => stream.check(element)?,
            _ => return Err(MALFORMED),
        }
    }
    if payload.is_empty() || !elements.0.is_empty() {
        return Err(MALFORMED);
    }
    distinct(&mut names, "a member or field occurs twice")?;
    stream.end_group()?;
    distinct(&mut stream.groups, "a consumer group occurs twice")
}

/// Refuses the elements that a feature level lacks, as the releases of that level do.
pub(crate) fn level(
    value_type: Type,
    payload: &[u8],
    level: FeatureLevel,
) -> Result<(), PartError> {
    let is_new = |it: Element<'_>| matches!(it, Element::Released(_)) || it.is_of_producers();
    let is_refused =
        !level.follows_redis_8_8() && value_type == Type::Stream && Elements(payload).any(is_new);
    if is_refused { Err(MALFORMED) } else { Ok(()) }
}

/// Checks that no item occurs twice, and clears the vector.
fn distinct<T: Ord>(items: &mut Vec<T>, error: &'static str) -> Result<(), PartError> {
    items.sort_unstable();
    if items.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(PartError::Damaged(error));
    }
    items.clear();
    Ok(())
}

/// Checks the order of a stream's elements: entries, counters, each group, and the producers.
#[derive(Default)]
struct StreamOrder<'a> {
    last_id: Id,
    has_counters: bool,
    groups: Vec<&'a [u8]>,
    /// Those of the current group.
    pending: Vec<Id>,
    consumers: Vec<&'a [u8]>,
    has_owners_end: bool,
    has_producers: bool,
}

impl<'a> StreamOrder<'a> {
    fn check(&mut self, element: Element<'a>) -> Result<(), PartError> {
        let is_early = !self.has_counters && self.groups.is_empty();
        let is_in_group = !self.groups.is_empty() && !self.has_owners_end;
        match element {
            _ if element.is_of_producers() => self.has_producers = true,
            _ if self.has_producers => return Err(MALFORMED),
            Element::Entry { id, texts } if is_early && id > self.last_id && are_pairs(texts) => {
                self.last_id = id;
            }
            Element::Counters { last_id, .. } if is_early && last_id >= self.last_id => {
                self.has_counters = true;
            }
            Element::Group(group) => {
                self.end_group()?;
                self.groups.push(group.name);
            }
            Element::Pending { id, .. } if is_in_group && self.consumers.is_empty() => {
                self.pending.push(id);
            }
            Element::Consumer(consumer) if is_in_group => self.consumers.push(consumer.name),
            Element::Owned(_) if is_in_group && !self.consumers.is_empty() => {}
            Element::Released(_) if is_in_group => {}
            Element::OwnersEnd if is_in_group => self.has_owners_end = true,
            _ => return Err(MALFORMED),
        }
        Ok(())
    }

    fn end_group(&mut self) -> Result<(), PartError> {
        self.has_owners_end = false;
        distinct(&mut self.pending, "a pending entry occurs twice")?;
        distinct(&mut self.consumers, "a consumer occurs twice")
    }
}

fn are_pairs(texts: &[u8]) -> bool {
    let mut texts = Texts(texts);
    let count = texts.by_ref().count();
    texts.0.is_empty() && count > 0 && count.is_multiple_of(2)
}
