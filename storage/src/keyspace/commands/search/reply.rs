//! The replies of FT.SEARCH and FT.AGGREGATE, in the shapes of RESP2 and RESP3.

use bytes::Bytes;

use super::documents::Finder;
use super::find::Found;
use super::request::{Content, KEY, Order, Property, Request, Returned};
use crate::keyspace::db::scratch::PART;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::{Reply, significant};
use crate::keyspace::search::expression::value::DIGITS;
use crate::keyspace::search::field::{Location, Options};
use crate::keyspace::search::query::Query;
use crate::keyspace::search::source::Source;
use crate::keyspace::values::json::text::to_text;
use crate::keyspace::values::json::value::Json;
use crate::keyspace::values::sequence::Sharer;

/// The memory overhead of one result, and of one value: with RESP2 only, and with RESP3 too.
const RESULT_BYTES: [usize; 2] = [2 * PART, 12 * PART];
const VALUE_BYTES: [usize; 2] = [2 * PART, 4 * PART];

pub(super) fn results(
    finder: &Finder<'_>,
    request: &Request,
    (found, scores): (Found<'_>, Vec<f64>),
) -> Result<Reply, Reply> {
    let mut results = Results::new(finder, &request.query, request.dialect, 0);
    for (at, key) in found.keys.into_iter().enumerate() {
        let has_content = !matches!(request.content, Content::Nothing);
        if has_content {
            results.fill(
                request,
                key,
                finder.load(key).expect("a result is an unexpired document"),
            )?;
        }
        let score = request.has_scores.then(|| scores[at]);
        results.end_result(Some(key), score, has_content)?;
    }
    Ok(results.finish(found.total))
}

/// Returns the value of [`Returned::Key`].
pub(super) fn key_value<'a>(key: &'a [u8], source: Source<'a>) -> &'a [u8] {
    let field = if let Source::Hash(hash) = source { hash.get(KEY) } else { None };
    field.map_or(key, |field| field.value())
}

pub(super) fn named(pairs: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(pairs.into_iter().map(|(name, value)| (Reply::Simple(name), value)).collect())
}

/// Builds a reply in both shapes, within the reader's working memory.
pub(super) struct Results<'r, 'a> {
    finder: &'r Finder<'a>,
    query: &'r Query,
    dialect: usize,
    flat: Vec<Reply>,
    /// The results in RESP3, if that shape is wanted.
    maps: Option<Vec<Reply>>,
    /// The values of the current result.
    values: Vec<(Reply, Reply)>,
    bytes: usize,
}

impl<'r, 'a> Results<'r, 'a> {
    /// The command already holds `bytes` of working memory.
    pub(super) fn new(
        finder: &'r Finder<'a>,
        query: &'r Query,
        dialect: usize,
        bytes: usize,
    ) -> Self {
        let (flat, maps, values) = (vec![Reply::Null], Some(Vec::new()), Vec::new());
        Self { finder, query, dialect, flat, maps, values, bytes }
    }

    /// Builds only the shape of RESP2, which takes a third of the memory.
    pub(super) fn omit_resp3(&mut self) {
        self.maps = None;
    }

    /// Completes a result, with the values that were added since the last one.
    pub(super) fn end_result(
        &mut self,
        key: Option<&[u8]>,
        score: Option<f64>,
        has_content: bool,
    ) -> Result<(), Reply> {
        self.charge(self.parts(RESULT_BYTES) + key.map_or(0, <[u8]>::len))?;
        #[expect(clippy::drain_collect, reason = "the next result reuses the buffer")]
        let content = has_content.then(|| Reply::Map(self.values.drain(..).collect()));
        let parts = [
            ("id", key.map(Reply::bulk)),
            ("score", score.map(Reply::Double)),
            ("extra_attributes", content),
        ];
        let parts = parts.into_iter().filter_map(|(name, part)| Some((name, part?)));
        match &mut self.maps {
            Some(maps) => {
                let parts = parts.inspect(|(_, part)| self.flat.push(part.clone()));
                maps.push(named(parts.chain([("values", Reply::Array(Vec::new()))])));
            }
            None => self.flat.extend(parts.map(|(_, part)| part)),
        }
        Ok(())
    }

    pub(super) fn finish(mut self, total: usize) -> Reply {
        self.flat[0] = number::reply(total);
        let Some(maps) = self.maps else { return Reply::Array(self.flat) };
        let resp3 = named([
            ("attributes", Reply::Array(Vec::new())),
            ("format", Reply::Simple("STRING")),
            ("results", Reply::Array(maps)),
            ("total_results", number::reply(total)),
            ("warning", Reply::Array(Vec::new())),
        ]);
        Reply::by_protocol(Reply::Array(self.flat), resp3)
    }

    fn fill(&mut self, request: &Request, key: &[u8], source: Source<'_>) -> Result<(), Reply> {
        let Request { query, order, content, .. } = request;
        if let Content::Selected(selected) = content {
            return selected
                .iter()
                .try_for_each(|(name, it)| self.add_returned(name, it, key, source));
        }
        for (at, (name, _)) in query.distances.iter().enumerate() {
            self.add_distance(name, source, at)?;
        }
        let mut sorted_by = None;
        if let Some(Order { by: Property::Field(at), .. }) = order {
            let field = &self.finder.index.definition.fields[*at];
            self.add_stored(&field.name, source, &field.location)?;
            self.values.pop_if(|(_, value)| *value == Reply::Null && field.has(Options::SORTABLE));
            sorted_by = (!self.values.is_empty()).then_some(&field.name[..]);
        }
        self.add_whole(source, |name| {
            sorted_by == Some(name) || query.distances.iter().any(|(other, _)| other == name)
        })
    }

    pub(super) fn add_returned(
        &mut self,
        name: &[u8],
        returned: &Returned,
        key: &[u8],
        source: Source<'_>,
    ) -> Result<(), Reply> {
        match returned {
            Returned::Stored(location) => self.add_stored(name, source, location),
            Returned::Key => self.add(name, Bytes::copy_from_slice(key_value(key, source))),
            Returned::Distance(at) => self.add_distance(name, source, *at),
        }
    }

    /// Adds a JSON document, or the fields of a hash whose names are not taken.
    pub(super) fn add_whole(
        &mut self,
        source: Source<'_>,
        is_taken: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Reply> {
        match source {
            Source::Json(root) => self.add_json(b"$", &[root]),
            Source::Hash(hash) => {
                let mut sharer = Sharer::default();
                let mut fields = hash.iter().filter(|field| !is_taken(field.name()));
                fields.try_for_each(|field| self.add(field.name(), field.share_value(&mut sharer)))
            }
        }
    }

    fn add_distance(&mut self, name: &[u8], source: Source<'_>, at: usize) -> Result<(), Reply> {
        match self.finder.distance(source, &self.query.distances[at].1) {
            Some(distance) => {
                self.add(name, significant(distance.into(), DIGITS).to_string().into())
            }
            None => Ok(()),
        }
    }

    fn add_stored(&mut self, name: &[u8], source: Source<'_>, at: &Location) -> Result<(), Reply> {
        match source {
            Source::Json(root) => self.add_json(name, &self.finder.nodes(root, at)?),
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
            _ if self.dialect >= 3 => {
                let bytes: usize = nodes.iter().map(|node| node.footprint()).sum();
                self.finder.check_memory(self.bytes + bytes)?;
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

    pub(super) fn add_reply(
        &mut self,
        name: &[u8],
        value: Reply,
        bytes: usize,
    ) -> Result<(), Reply> {
        self.charge(self.parts(VALUE_BYTES) + name.len() + bytes)?;
        self.values.push((Reply::bulk(name), value));
        Ok(())
    }

    fn parts(&self, bytes: [usize; 2]) -> usize {
        bytes[usize::from(self.maps.is_some())]
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Reply> {
        self.bytes += bytes;
        self.finder.steps.watchdog.tick(bytes);
        self.finder.steps.watchdog.check()?;
        self.finder.check_memory(self.bytes)
    }
}
