//! The payload of a part of a JSON document. It needs feature level 6.
//!
//! ```text
//! payload = place text | start u64 | JSON text
//! place   = text*                      from the root: a member's name, or an index in decimal
//! ```
//!
//! The first fragment is the root. Each later one is an array or object with more children for the
//! container at its place, which must have `start` children by then. A child that is too large for
//! one fragment is empty where it first occurs.

use super::element::Texts;
use crate::keyspace::primitives::number::parse_u64;
use crate::keyspace::primitives::varint;
use crate::keyspace::values::json::document::Document;
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::limits::DEPTH_MAX;
use crate::keyspace::values::json::parse::parse_within;
use crate::keyspace::values::json::text::{to_text, to_text_within};
use crate::keyspace::values::json::value::Json;

const MALFORMED: &str = "the fragment of a JSON document is malformed";

/// A decoded payload.
#[derive(Debug)]
pub(crate) struct Fragment<'a> {
    pub(super) place: Texts<'a>,
    pub(super) start: u64,
    pub(super) value: Json,
}

impl<'a> Fragment<'a> {
    /// Decodes a payload, and checks the depth that it has in its document.
    pub(crate) fn parse(payload: &'a [u8], footprint_max: usize) -> Result<Self, &'static str> {
        let mut input = Texts(payload);
        let place = Texts(input.next().ok_or(MALFORMED)?);
        let (start, text) = input.0.split_first_chunk().ok_or(MALFORMED)?;
        let value = parse_within(text, footprint_max).map_err(|error| match error {
            JsonError::TooLarge(_) => "the JSON takes too much memory",
            _ => MALFORMED,
        })?;
        let mut steps = place.clone();
        if steps.by_ref().count() + value.depth() > DEPTH_MAX || !steps.0.is_empty() {
            return Err(MALFORMED);
        }
        Ok(Self { place, start: u64::from_le_bytes(*start), value })
    }

    pub(super) fn is_root(&self) -> bool {
        self.place.0.is_empty() && self.start == 0
    }

    pub(crate) fn footprint(&self) -> usize {
        self.value.footprint()
    }

    /// Returns the document that a first fragment begins.
    pub(crate) fn into_document(self) -> Result<Document, &'static str> {
        let is_root = self.is_root();
        Document::new(self.value).ok().filter(|_| is_root).ok_or(MALFORMED)
    }

    /// Returns the positions that lead to its container, unless that is missing or has changed.
    pub(crate) fn locate(&self, root: &Json) -> Option<Vec<u32>> {
        let (mut current, mut location) = (root, Vec::new());
        for step in self.place.clone() {
            let position;
            (position, current) = match current {
                Json::Object(object) => object.find(str::from_utf8(step).ok()?)?,
                Json::Array(array) => {
                    let index = parse_u64(step)?.try_into().ok()?;
                    (index, array.get(index)?)
                }
                _ => return None,
            };
            location.push(position.try_into().ok()?);
        }
        let children = match (current, &self.value) {
            (Json::Array(array), Json::Array(_)) => array.len(),
            (Json::Object(object), Json::Object(_)) => object.len(),
            _ => return None,
        };
        (children as u64 == self.start).then_some(location)
    }

    /// Adds its children to the container that [`Fragment::locate`] has found.
    pub(crate) fn append(&self, root: &mut Json, location: &[u32]) {
        root.edit_at(location, &mut |container| match (container, &self.value) {
            (Json::Array(array), Json::Array(more)) => {
                more.iter().for_each(|element| array.push(element.clone()));
            }
            (Json::Object(object), Json::Object(more)) => {
                more.iter().for_each(|(name, value)| object.insert(name, value.clone()));
            }
            _ => unreachable!("the container has the type of the fragment"),
        });
    }
}

/// Cuts a document into payloads with about `bytes` of text. Only a long string makes one larger.
pub(crate) fn cut(root: &Json, bytes: usize) -> Vec<Vec<u8>> {
    let mut payloads = Vec::new();
    match whole_text(root, bytes) {
        Some(text) => payloads.push(encode(&[], 0, &text)),
        None => cut_container(root, &[], bytes, &mut payloads),
    }
    payloads
}

fn encode(place: &[u8], start: usize, text: &[u8]) -> Vec<u8> {
    let mut payload = Vec::new();
    varint::put_bytes(&mut payload, place);
    payload.extend((start as u64).to_le_bytes());
    payload.extend_from_slice(text);
    payload
}

/// Returns the text of a value, or `None` if it is a container that is to be cut.
fn whole_text(value: &Json, bytes: usize) -> Option<Vec<u8>> {
    match value.children().next() {
        Some(_) => to_text_within(value, bytes).ok(),
        None => Some(to_text(value)),
    }
}

fn brackets(container: &Json) -> [u8; 2] {
    if let Json::Object(_) = container { *b"{}" } else { *b"[]" }
}

fn cut_container(container: &Json, place: &[u8], bytes: usize, payloads: &mut Vec<Vec<u8>>) {
    // Each fragment repeats its place, so a long one would make short fragments quadratic.
    let (bytes, [open, close]) = (bytes.max(place.len()), brackets(container));
    // The children from `start` on, each with a comma after it.
    let (mut run, mut start) = (Vec::new(), 0);
    let mut flush = |run: &mut Vec<u8>, end: usize, payloads: &mut Vec<Vec<u8>>| {
        if run.pop().is_some() {
            let text = [&[open][..], &std::mem::take(run), &[close]].concat();
            payloads.push(encode(place, std::mem::replace(&mut start, end), &text));
        }
    };
    let mut names = if let Json::Object(object) = container { Some(object.iter()) } else { None };
    for (position, child) in container.children().enumerate() {
        let name = names.as_mut().and_then(Iterator::next).map(|(name, _)| name);
        let label = name.map_or(Vec::new(), |name| [&to_text(&name.into())[..], b":"].concat());
        let (whole, empty) = (whole_text(child, bytes), brackets(child));
        let text = whole.as_deref().unwrap_or(&empty);
        if run.len() + label.len() + text.len() > bytes {
            flush(&mut run, position, payloads);
        }
        [&label[..], text, b","].into_iter().for_each(|piece| run.extend_from_slice(piece));
        if whole.is_none() {
            flush(&mut run, position + 1, payloads);
            let (mut place, index) = (place.to_vec(), position.to_string());
            varint::put_bytes(&mut place, name.unwrap_or(&index).as_bytes());
            cut_container(child, &place, bytes, payloads);
        }
    }
    flush(&mut run, 0, payloads);
}
