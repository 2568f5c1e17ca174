//! The reply of FT.SEARCH: the values of each result, in the shapes of RESP2 and RESP3.

use bytes::Bytes;

use super::find::{Finder, Found};
use super::request::{Content, KEY, Order, Property, Request, Returned};
use crate::keyspace::db::scratch::PART;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::{Reply, significant_text};
use crate::keyspace::search::field::{Location, Options};
use crate::keyspace::search::source::{self, Source};
use crate::keyspace::values::json::text::to_text;
use crate::keyspace::values::json::value::Json;
use crate::keyspace::values::sequence::Sharer;

/// The parts of both shapes for one result, and for one of its values.
const RESULT_BYTES: usize = 12 * PART;
const VALUE_BYTES: usize = 4 * PART;

pub(super) fn results(
    finder: &Finder<'_>,
    request: &Request,
    found: Found<'_>,
) -> Result<Reply, Reply> {
    let (mut flat, mut maps) = (vec![number::reply(found.total)], Vec::new());
    let mut row = Row { finder, request, values: Vec::new(), bytes: 0 };
    for key in found.keys {
        row.charge(RESULT_BYTES + key.len())?;
        let id = Reply::bulk(key);
        let mut map = vec![(Reply::Simple("id"), id.clone())];
        flat.push(id);
        if !matches!(request.content, Content::Nothing) {
            row.fill(key, finder.load(key).expect("a result is an unexpired document"))?;
            let values = std::mem::take(&mut row.values);
            flat.push(Reply::Map(values.clone()));
            map.push((Reply::Simple("extra_attributes"), Reply::Map(values)));
        }
        map.push((Reply::Simple("values"), Reply::Array(Vec::new())));
        maps.push(Reply::Map(map));
    }
    let resp3 = named([
        ("attributes", Reply::Array(Vec::new())),
        ("format", Reply::Simple("STRING")),
        ("results", Reply::Array(maps)),
        ("total_results", number::reply(found.total)),
        ("warning", Reply::Array(Vec::new())),
    ]);
    Ok(Reply::by_protocol(Reply::Array(flat), resp3))
}

pub(super) fn named(pairs: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(pairs.into_iter().map(|(name, value)| (Reply::Simple(name), value)).collect())
}

/// The values of the current result, and the working memory of all results so far.
struct Row<'r, 'a> {
    finder: &'r Finder<'a>,
    request: &'r Request,
    values: Vec<(Reply, Reply)>,
    bytes: usize,
}

impl Row<'_, '_> {
    fn fill(&mut self, key: &[u8], source: Source<'_>) -> Result<(), Reply> {
        let Request { query, order, content, .. } = self.request;
        if let Content::Selected(selected) = content {
            return selected.iter().try_for_each(|(name, returned)| match returned {
                Returned::Stored(location) => self.add_stored(name, source, location),
                Returned::Key => self.add_key(name, key, source),
                Returned::Distance(at) => self.add_distance(name, source, *at),
            });
        }
        for (at, (name, _)) in query.distances.iter().enumerate() {
            self.add_distance(name, source, at)?;
        }
        let mut sorted_by = None;
        if let Some(Order { by: Property::Field(at), .. }) = order {
            let field = &self.finder.index.definition.fields[*at];
            self.add_stored(&field.name, source, &field.location)?;
            self.values.pop_if(|(_, value)| *value == Reply::Null && field.has(Options::SORTABLE));
            sorted_by = Some(&field.name[..]).filter(|_| !self.values.is_empty());
        }
        let is_taken = |name: &[u8]| {
            sorted_by == Some(name) || query.distances.iter().any(|(other, _)| other == name)
        };
        match source {
            Source::Json(root) => self.add_json(b"$", &[root]),
            Source::Hash(hash) => {
                let mut sharer = Sharer::default();
                let mut fields = hash.iter().filter(|field| !is_taken(field.name()));
                fields.try_for_each(|field| self.add(field.name(), field.share_value(&mut sharer)))
            }
        }
    }

    fn add_key(&mut self, name: &[u8], key: &[u8], source: Source<'_>) -> Result<(), Reply> {
        let field = if let Source::Hash(hash) = source { hash.get(KEY) } else { None };
        self.add(name, Bytes::copy_from_slice(field.map_or(key, |field| field.value())))
    }

    fn add_distance(&mut self, name: &[u8], source: Source<'_>, at: usize) -> Result<(), Reply> {
        const DIGITS: i32 = 12;
        match self.finder.distance(source, &self.request.query.distances[at].1) {
            Some(distance) => self.add(name, significant_text(distance.into(), DIGITS).into()),
            None => Ok(()),
        }
    }

    fn add_stored(&mut self, name: &[u8], source: Source<'_>, at: &Location) -> Result<(), Reply> {
        match source {
            Source::Json(root) => self.add_json(name, &source::select(root, at)?),
            Source::Hash(hash) => match hash.get(&at.identifier) {
                Some(field) => self.add(name, field.share_value(&mut Sharer::default())),
                None => Ok(()),
            },
        }
    }

    /// Adds the first node, with a string unquoted. From dialect 3 on, adds an array of all.
    fn add_json(&mut self, name: &[u8], nodes: &[&Json]) -> Result<(), Reply> {
        let text = match nodes {
            [] => return Ok(()),
            _ if self.request.dialect >= 3 => {
                let bytes: usize = nodes.iter().map(|node| node.footprint()).sum();
                self.finder.reader.check_memory(self.bytes + bytes)?;
                to_text(&Json::Array(nodes.iter().copied().cloned().collect()))
            }
            [Json::Null, ..] => return self.add_reply(name, Reply::Null, 0),
            [Json::Bool(value), ..] => vec![b'0' + u8::from(*value)],
            [node, ..] => node.as_str().map_or_else(|| to_text(node), |text| text.into()),
        };
        self.add(name, text.into())
    }

    fn add(&mut self, name: &[u8], value: Bytes) -> Result<(), Reply> {
        let bytes = value.len();
        self.add_reply(name, Reply::Bulk(value), bytes)
    }

    fn add_reply(&mut self, name: &[u8], value: Reply, bytes: usize) -> Result<(), Reply> {
        self.charge(VALUE_BYTES + name.len() + bytes)?;
        self.values.push((Reply::bulk(name), value));
        Ok(())
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Reply> {
        self.bytes += bytes;
        self.finder.reader.check_memory(self.bytes)
    }
}
