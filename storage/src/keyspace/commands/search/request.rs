//! The parsed arguments of FT.SEARCH.

use std::ops::Range;

use super::options::{QueryOptions, field};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::definition::Definition;
use crate::keyspace::search::field::{FieldType, KeyType, Location};
use crate::keyspace::search::query::{Node, Query, geo_filter, numeric_filter};
use crate::keyspace::search::stem::Analyser;
use crate::keyspace::search::words::{Words, check_limit, shown, unsupported};
use crate::keyspace::spec::args::{at, from};

/// The name of the key in RETURN.
pub(super) const KEY: &[u8] = b"__key";
/// The most results that LIMIT may skip and return together: Redis' `MAXSEARCHRESULTS`.
const RESULTS_MAX: usize = 1_000_000;
/// The most fields of RETURN, and the most uses of FILTER.
const LIST_MAX: usize = 1024;
const LEVEL_7_OPTIONS: [&str; 4] = ["WITHSCORES", "SCORER", "LANGUAGE", "GEOFILTER"];

#[derive(Debug)]
pub(super) struct Request {
    pub(super) query: Query,
    pub(super) order: Option<Order>,
    /// The ranks of the results that are returned.
    pub(super) page: Range<usize>,
    pub(super) content: Content,
    pub(super) dialect: usize,
    pub(super) timeout_ms: u64,
    /// Whether the results are ordered by score.
    pub(super) is_ranked: bool,
    /// Whether the reply has the scores.
    pub(super) has_scores: bool,
    /// Whether each score is divided by the highest score among the matches.
    pub(super) normalizes_scores: bool,
}

/// Whether a request needs scores, and for what.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scoring {
    None,
    OrderOnly,
    Returned,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    pub(super) by: Property,
    pub(super) is_descending: bool,
}

/// A position in the schema, or in [`Query::distances`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Property {
    Field(usize),
    Distance(usize),
}

/// The values that a result has beside its key.
#[derive(Debug)]
pub(super) enum Content {
    Nothing,
    Whole,
    /// With their names in the reply.
    Selected(Vec<(Vec<u8>, Returned)>),
}

#[derive(Debug)]
pub(super) enum Returned {
    Stored(Location),
    /// The key, or a hash field that is named [`KEY`].
    Key,
    Distance(usize),
}

impl Returned {
    /// Returns whether evaluating the JSON path may take much longer than reading the document. A
    /// union can repeat an element, so several unions multiply the work.
    pub(super) fn is_costly(&self) -> bool {
        let Self::Stored(at) = self else { return false };
        at.path.is_some() && (at.is_costly() || at.identifier.contains(&b','))
    }

    /// Returns `None` for a name that no JSON document can have.
    pub(super) fn parse(
        definition: &Definition,
        query: &Query,
        identifier: &[u8],
    ) -> Result<Option<Self>, Reply> {
        Ok(Some(match property(definition, query, identifier) {
            Some(Property::Distance(at)) => Self::Distance(at),
            Some(Property::Field(at)) => Self::Stored(definition.fields[at].location.clone()),
            None if identifier == KEY => Self::Key,
            None if definition.key_type == KeyType::Json && !identifier.starts_with(b"$") => {
                return Ok(None);
            }
            None => Self::Stored(Location::parse(identifier, definition.key_type)?),
        }))
    }
}

/// The options, before their names are looked up in the query.
struct SearchOptions<'s, 'a> {
    shared: QueryOptions<'s, 'a>,
    filters: Vec<Node>,
    sort: Option<(&'a [u8], bool)>,
    page: Range<usize>,
    returned: Option<&'s [&'a [u8]]>,
    has_content: bool,
    has_scores: bool,
}

impl Request {
    /// Parses `index query option...`.
    pub(super) fn parse(
        definition: &Definition,
        level: FeatureLevel,
        args: &[&[u8]],
    ) -> Result<Self, Reply> {
        let mut options = SearchOptions {
            shared: QueryOptions::new(level),
            filters: Vec::new(),
            sort: None,
            page: 0..10,
            returned: None,
            has_content: true,
            has_scores: false,
        };
        let mut words = Words(from(args, 2));
        while let Some(option) = words.keyword() {
            options.parse(definition, &option, &mut words)?;
        }
        let SearchOptions { shared, mut filters, sort, page, returned, has_content, has_scores } =
            options;
        let mut query = shared.query(definition, at(args, 1))?;
        if !filters.is_empty() {
            query.conditions += filters.len();
            filters.push(query.filter);
            query.filter = Node::And(filters);
        }
        let ranks = definition.analyser != Analyser::Plain || has_scores || shared.scorer.is_some();
        let is_ranked = ranks && sort.is_none() && query.nearest.is_none() && !page.is_empty();
        if is_ranked || has_scores {
            shared.check_scorer()?;
        }
        let order = sort.map(|(name, is_descending)| {
            let unknown = || format!("Property `{}` not loaded nor in schema", shown(name));
            let by = property(definition, &query, name).ok_or_else(|| Reply::error(unknown()))?;
            if let Property::Field(at) = by
                && matches!(definition.fields[at].field_type, FieldType::Geo)
            {
                return Err(unsupported("SORTBY on a GEO field"));
            }
            Ok(Order { by, is_descending })
        });
        let content = match returned {
            _ if !has_content => Content::Nothing,
            Some([]) => Content::Nothing,
            Some(names) => Content::Selected(selection(definition, &query, Words(names))?),
            None => Content::Whole,
        };
        let (order, dialect) = (order.transpose()?, shared.dialect);
        let (timeout_ms, normalizes_scores) = (shared.timeout_ms, shared.normalizes_scores());
        Ok(Self {
            query,
            order,
            page,
            content,
            dialect,
            timeout_ms,
            is_ranked,
            has_scores,
            normalizes_scores,
        })
    }

    pub(super) fn scoring(&self) -> Scoring {
        match (self.has_scores, self.is_ranked) {
            (true, _) => Scoring::Returned,
            (false, true) => Scoring::OrderOnly,
            (false, false) => Scoring::None,
        }
    }
}

impl<'s, 'a> SearchOptions<'s, 'a> {
    fn parse(
        &mut self,
        definition: &Definition,
        option: &str,
        words: &mut Words<'s, 'a>,
    ) -> Result<(), Reply> {
        match option {
            // Older releases log such a call, and record this error as its reply.
            _ if !self.shared.level.has_ranked_search() && LEVEL_7_OPTIONS.contains(&option) => {
                return Err(unsupported(&format!("the FT.SEARCH option {option}")));
            }
            "NOCONTENT" => self.has_content = false,
            "RETURN" => self.returned = Some(words.list(option)?),
            "WITHSCORES" => self.has_scores = true,
            "SORTBY" => {
                let name = words.value(option)?;
                self.sort = Some((name, !words.accept("ASC") && words.accept("DESC")));
            }
            "LIMIT" => {
                let (offset, count) = (words.count(option)?, words.count(option)?);
                self.page = offset..offset.saturating_add(count);
                check_limit("the sum of LIMIT's offset and count", self.page.end, RESULTS_MAX)?;
            }
            "INKEYS" => {
                let keys = words.list(option)?.iter().map(|key| key.to_vec());
                self.filters.push(Node::Keys(keys.collect()));
            }
            "FILTER" => {
                let field = field(definition, words.value(option)?, "NUMERIC")?;
                let (low, high) = (words.value(option)?, words.value(option)?);
                self.filters.push(numeric_filter(field, low, high)?);
            }
            "GEOFILTER" => {
                let field = field(definition, words.value(option)?, "GEO")?;
                let mut value = || words.value(option);
                self.filters.push(geo_filter(field, [value()?, value()?, value()?, value()?])?);
            }
            _ => self.shared.parse("FT.SEARCH", option, words)?,
        }
        check_limit("the number of filters", self.filters.len(), LIST_MAX)
    }
}

pub(super) fn property(definition: &Definition, query: &Query, name: &[u8]) -> Option<Property> {
    let name = name.strip_prefix(b"@").unwrap_or(name);
    let distance = query.distances.iter().position(|(other, _)| other == name);
    distance.map(Property::Distance).or_else(|| definition.field(name).map(Property::Field))
}

/// Parses the list of RETURN: `(identifier [AS name])...`.
fn selection(
    definition: &Definition,
    query: &Query,
    mut words: Words<'_, '_>,
) -> Result<Vec<(Vec<u8>, Returned)>, Reply> {
    let mut selected: Vec<(Vec<u8>, Returned)> = Vec::new();
    while let Some(identifier) = words.next() {
        let name = if words.accept("AS") { words.value("RETURN")? } else { identifier };
        if selected.iter().any(|(other, _)| other == name) {
            continue;
        }
        let Some(returned) = Returned::parse(definition, query, identifier)? else { continue };
        selected.push((name.to_vec(), returned));
        check_limit("the number of returned fields", selected.len(), LIST_MAX)?;
    }
    Ok(selected)
}
