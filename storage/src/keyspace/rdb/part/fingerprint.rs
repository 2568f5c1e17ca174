//! Fingerprints of parts, for comparing the data of two servers.
//!
//! Each element is hashed alone, and the hashes are summed. The sum therefore ignores the order of
//! elements and the cuts between parts. An element of a list is hashed with its index, and a
//! value in a JSON document with its place.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

use super::element::{Element, Elements, Type};
use super::fragment::Fragment;
use crate::keyspace::rdb::value::FIELD_DEADLINE_MAX;
use crate::keyspace::values::hyperloglog::{Registers, View};
use crate::keyspace::values::json::limits::DOCUMENT_BYTES_MAX;
use crate::keyspace::values::json::precision::Precision;
use crate::keyspace::values::json::value::Json;

/// Implements [`Part::fingerprint`](super::Part::fingerprint).
pub(super) fn of(value_type: Type, payload: &[u8], start: u64, now_ms: u64) -> Option<u128> {
    if value_type == Type::String {
        return Some(of_string(payload));
    }
    if value_type == Type::Document {
        return Some(of_fragment(payload));
    }
    let (mut group, mut consumer) = ([0; 16], None);
    let mut sum = None;
    for (index, element) in (start..).zip(Elements(payload)) {
        let term = match element {
            Element::Member(name) if value_type == Type::List => {
                hash(b'l', &[&index.to_le_bytes(), name])
            }
            Element::Member(name) => hash(b's', &[name]),
            // Adding zero turns −0 into 0, as small sorted sets do.
            Element::Scored(name, score) => hash(b'z', &[name, &(score + 0.0).to_le_bytes()]),
            Element::Field { deadline: Some(deadline), .. } if deadline <= now_ms => continue,
            Element::Field { name, value, deadline } => {
                // An export caps deadlines.
                let deadline = deadline.unwrap_or(0).min(FIELD_DEADLINE_MAX);
                hash(b'h', &[name, value, &deadline.to_le_bytes()])
            }
            Element::Entry { id, texts } => hash(b'e', &[&id.to_bytes(), texts]),
            Element::Counters { last_id, .. } => hash(b'x', &[&last_id.to_bytes()]),
            Element::Group(it) => {
                let term = hash(b'g', &[it.name, &it.last_id.to_bytes()]);
                group = term.to_le_bytes();
                if it.is_repeated { 0 } else { term }
            }
            // Redis does not replicate the delivery count of an entry that is read again.
            Element::Pending { id, .. } => hash(b'p', &[&group, &id.to_bytes()]),
            Element::Consumer(it) => {
                // Only the owner of an entry counts: Redis does not replicate every other consumer.
                // An export has the entries that XNACK has released under the empty name.
                consumer = (!it.name.is_empty()).then(|| hash(b'c', &[&group, it.name]));
                0
            }
            Element::Owned(id) => {
                consumer.map_or(0, |owner| hash(b'o', &[&owner.to_le_bytes(), &id.to_bytes()]))
            }
            Element::OwnersEnd | Element::Released(_) => 0,
            // Each server expires receipts by its own clock, and duplicates are not replicated.
            Element::Window(_) | Element::Receipt(_) | Element::ReceiptCounters { .. } => 0,
        };
        sum = Some(term.wrapping_add(sum.unwrap_or(0)));
    }
    sum
}

/// A HyperLogLog counts by its registers: its cached count and its form can differ on a replica.
fn of_string(string: &[u8]) -> u128 {
    if string.starts_with(b"HYLL")
        && let Ok(view) = View::of(string)
    {
        let mut registers = Registers::default();
        if registers.join(&view).is_ok() {
            return hash(b'y', &[&registers.iter().collect::<Vec<_>>()]);
        }
    }
    hash(b'$', &[string])
}

/// The order of members does not count, because servers need not keep it through a deletion.
fn of_fragment(payload: &[u8]) -> u128 {
    let Ok(fragment) = Fragment::parse(payload, DOCUMENT_BYTES_MAX) else { return 0 };
    if fragment.is_root() {
        return of_json(0, &fragment.value);
    }
    of_children(fragment.place.fold(0, child_place), fragment.start, &fragment.value)
}

fn child_place(parent: u128, step: &[u8]) -> u128 {
    hash(b'/', &[&parent.to_le_bytes(), step])
}

fn of_json(place: u128, value: &Json) -> u128 {
    let of = |kind, content: &[u8]| hash(kind, &[&place.to_le_bytes(), content]);
    match value {
        Json::Null => of(b'N', &[]),
        Json::Bool(value) => of(b'B', &[(*value).into()]),
        Json::Int(number) => of(b'I', &number.to_le_bytes()),
        Json::Uint(number) => of(b'U', &number.to_le_bytes()),
        Json::Float(number) => {
            // FPHA stores the shortest decimal of a 32-bit float, and a snapshot its exact value.
            let is_narrow = f64::from(*number as f32).to_bits() == number.to_bits();
            let shortest = is_narrow.then(|| Precision::Fp32.round(*number)).flatten();
            of(b'F', &shortest.unwrap_or(*number).to_le_bytes())
        }
        Json::Str(text) => of(b'S', text.as_bytes()),
        Json::Array(_) => of(b'A', &[]).wrapping_add(of_children(place, 0, value)),
        Json::Object(_) => of(b'O', &[]).wrapping_add(of_children(place, 0, value)),
    }
}

/// Sums the children of a container. Those of an array have the indexes from `start` on.
fn of_children(place: u128, start: u64, container: &Json) -> u128 {
    let of = |step: &str, child| of_json(child_place(place, step.as_bytes()), child);
    if let Json::Object(object) = container {
        return object.iter().map(|(name, child)| of(name, child)).fold(0, u128::wrapping_add);
    }
    let elements = (u128::from(start)..).zip(container.children());
    elements.map(|(index, child)| of(&index.to_string(), child)).fold(0, u128::wrapping_add)
}

fn hash(kind: u8, fields: &[&[u8]]) -> u128 {
    let mut hasher = SipHasher13::new_with_keys(kind.into(), 0);
    for field in fields {
        hasher.write(&(field.len() as u64).to_le_bytes());
        hasher.write(field);
    }
    hasher.finish128().as_u128()
}
