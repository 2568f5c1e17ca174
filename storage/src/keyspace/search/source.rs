//! A document as an index sees it: the values of its fields, whether it is a hash or JSON.

use std::borrow::Cow;

use super::definition::Definition;
use super::field::{Field, FieldType, KeyType, Values};
use super::geo;
use super::vector::{Probe, Space};
use crate::keyspace::primitives::float::double;
use crate::keyspace::values::collection::Collection;
use crate::keyspace::values::hash::LiveHash;
use crate::keyspace::values::json::limits::Budget;
use crate::keyspace::values::json::value::Json;
use crate::keyspace::values::value::Value;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Source<'a> {
    Hash(LiveHash<'a>),
    Json(&'a Json),
}

impl<'a> Source<'a> {
    /// Returns the document at a key as it is at `time`, if an index covers it.
    pub(crate) fn of(
        definition: &Definition,
        key: &[u8],
        value: Value<'a>,
        time: u64,
    ) -> Option<Self> {
        let Value::Collection(collection) = value else { return None };
        match (collection, definition.key_type) {
            _ if !definition.covers(key) => None,
            (Collection::Hash(hash), KeyType::Hash) => Some(Self::Hash(hash.live(time))),
            (Collection::Document(document), KeyType::Json) => Some(Self::Json(document.root())),
            _ => None,
        }
    }

    /// Returns the values of a field, or `None` if they do not fit its type.
    pub(crate) fn values(self, field: &Field) -> Option<Values<'a>> {
        match self {
            Self::Hash(hash) => match hash.get(&field.location.identifier) {
                Some(found) => hash_values(found.value(), &field.field_type),
                None => Some(Values::Missing),
            },
            Self::Json(root) => {
                json_values(field.location.path.as_ref()?.select(root).ok()?, &field.field_type)
            }
        }
    }

    /// Returns whether all values fit their fields.
    pub(crate) fn fits(self, definition: &Definition) -> bool {
        definition.fields.iter().all(|field| self.values(field).is_some())
    }

    /// Returns the distance to the nearest vector of a field.
    pub(crate) fn distance(self, field: &Field, probe: &Probe) -> Option<f32> {
        if let Values::Vectors(vectors) = self.values(field)? {
            probe.nearest(&vectors)
        } else {
            None
        }
    }

    /// As [`Source::work`], but in bounded time: it assumes the worst if a field has many values.
    pub(crate) fn work_bound(self, definition: &Definition) -> usize {
        const INSPECTED_VALUES_MAX: usize = 1024;
        let Self::Json(root) = self else { return self.work(definition) };
        let is_long = |field: &Field| {
            let Some(path) = &field.location.path else { return false };
            let length = |node: &&Json| match (node, &field.field_type) {
                (_, FieldType::Vector(..)) => node.weight() / 16,
                (Json::Array(array), _) => array.len(),
                _ => 1,
            };
            let nodes = path.select_within(root, &mut Budget::with_steps(INSPECTED_VALUES_MAX));
            !nodes.is_ok_and(|it| it.iter().map(length).sum::<usize>() <= INSPECTED_VALUES_MAX)
        };
        if root.weight() > INSPECTED_VALUES_MAX && definition.fields.iter().any(is_long) {
            return root.footprint() * definition.fields.len();
        }
        self.work(definition)
    }

    /// Estimates the work of indexing the document, in collection elements. The steps of a build
    /// depend on it, so it must be the same on every node.
    pub(crate) fn work(self, definition: &Definition) -> usize {
        const PER_TERM: usize = 8;
        /// Finding the values of a larger document may itself take long.
        const INSPECTED_BYTES_MAX: usize = 4 << 20;
        if let Self::Json(root) = self
            && root.footprint() > INSPECTED_BYTES_MAX
        {
            return root.footprint();
        }
        let of_field = |field: &Field| match self.values(field) {
            Some(Values::Strings(strings)) => {
                let bytes_per_element = if field.is_searched_text() { 1 } else { 4 };
                strings.iter().map(|text| PER_TERM + text.len() / bytes_per_element).sum()
            }
            Some(Values::Numbers(numbers)) => PER_TERM * numbers.len(),
            Some(Values::Points(points)) => PER_TERM * points.len(),
            Some(Values::Vectors(elements)) => PER_TERM + elements.len() / 16,
            Some(Values::Missing) | None => 1,
        };
        let walk = |field: &Field| match self {
            Self::Json(root) if field.location.is_costly() => root.footprint() / 256,
            _ => 0,
        };
        2 * PER_TERM + definition.fields.iter().map(|it| of_field(it) + walk(it)).sum::<usize>()
    }
}

fn hash_values<'a>(bytes: &'a [u8], field_type: &FieldType) -> Option<Values<'a>> {
    Some(match field_type {
        FieldType::Tag { .. } | FieldType::Text { .. } => Values::Strings(vec![bytes.into()]),
        // Object mappers store an absent value as an empty string.
        _ if bytes.is_empty() => Values::Missing,
        FieldType::Numeric => Values::Numbers(vec![double::parse(bytes)?]),
        FieldType::Geo => Values::Points(vec![geo::point(bytes)?]),
        FieldType::Vector(space, _) => Values::Vectors(space.decode(bytes)?),
    })
}

fn json_values<'a>(mut nodes: Vec<&'a Json>, field_type: &FieldType) -> Option<Values<'a>> {
    nodes.retain(|node| !matches!(node, Json::Null));
    Some(match field_type {
        _ if nodes.is_empty() => Values::Missing,
        FieldType::Vector(space, _) => {
            let mut vectors = Vec::with_capacity(space.dimensions);
            for node in nodes {
                if let Some(Json::Array(_)) = node.children().next() {
                    elements(&[node]).try_for_each(|it| push_vector(it, *space, &mut vectors))?;
                } else {
                    push_vector(node, *space, &mut vectors)?;
                }
            }
            Values::Vectors(vectors)
        }
        _ => scalar_values(elements(&nodes), field_type)?,
    })
}

/// Returns the tags, texts, points or numbers among some [`elements`].
pub(super) fn scalar_values<'a>(
    elements: impl Iterator<Item = &'a Json>,
    field_type: &FieldType,
) -> Option<Values<'a>> {
    Some(match field_type {
        FieldType::Tag { .. } => Values::Strings(elements.filter_map(tag).collect()),
        FieldType::Text { .. } => {
            let texts = elements.filter_map(Json::as_str);
            Values::Strings(texts.map(|text| text.as_bytes().into()).collect())
        }
        FieldType::Geo => {
            let points = elements.map(|node| geo::point(node.as_str()?.as_bytes()));
            Values::Points(points.collect::<Option<_>>()?)
        }
        _ => Values::Numbers(elements.map(Json::as_f64).collect::<Option<_>>()?),
    })
}

/// Returns the nodes, with each array replaced by its elements, and without nulls.
pub(crate) fn elements<'a, 's>(
    nodes: &'s [&'a Json],
) -> impl Iterator<Item = &'a Json> + use<'a, 's> {
    let flat = nodes.iter().copied().flat_map(|node| {
        let array = if let Json::Array(array) = node { Some(array) } else { None };
        array.into_iter().flat_map(|array| array.iter()).chain(array.is_none().then_some(node))
    });
    flat.filter(|node| !matches!(node, Json::Null))
}

fn tag(node: &Json) -> Option<Cow<'_, [u8]>> {
    Some(match node {
        Json::Bool(value) => value.to_string().into_bytes().into(),
        Json::Int(value) => value.to_string().into_bytes().into(),
        _ => node.as_str()?.as_bytes().into(),
    })
}

/// Appends an array of numbers. An empty one adds no vector.
fn push_vector(node: &Json, space: Space, vectors: &mut Vec<f32>) -> Option<()> {
    let Json::Array(array) = node else { return None };
    if ![0, space.dimensions].contains(&array.len()) {
        return None;
    }
    for element in array.iter() {
        vectors.push(Some(element.as_f64()? as f32).filter(|number| number.is_finite())?);
    }
    Some(())
}
