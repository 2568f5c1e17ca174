//! The parsed arguments of FT.SEARCH.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::definition::Definition;
use crate::keyspace::search::field::{KeyType, Location};
use crate::keyspace::search::query::parser::{self, Context};
use crate::keyspace::search::query::{Node, Query, numeric_filter};
use crate::keyspace::search::terms::StopWords;
use crate::keyspace::search::words::{
    Words, bad_arguments, check_limit, shown, unknown_argument, unsupported,
};
use crate::keyspace::spec::args::{at, from};

/// The name of the key in RETURN.
pub(super) const KEY: &[u8] = b"__key";
/// The most results that LIMIT may skip and return together: Redis' `MAXSEARCHRESULTS`.
const RESULTS_MAX: usize = 1_000_000;
/// The most fields of RETURN, and the most uses of FILTER.
const LIST_MAX: usize = 1024;

/// The options of Redis that are refused.
const UNSUPPORTED: &str = "WITHSCORES SCORER EXPLAINSCORE WITHPAYLOADS PAYLOAD WITHSORTKEYS \
                           GEOFILTER SUMMARIZE HIGHLIGHT SLOP INORDER LANGUAGE EXPANDER FORMAT";

#[derive(Debug)]
pub(super) struct Request {
    pub(super) query: Query,
    pub(super) order: Option<Order>,
    /// The ranks of the results that are returned.
    pub(super) page: Range<usize>,
    pub(super) content: Content,
    pub(super) dialect: usize,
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

/// The options, before their names are looked up in the query.
struct Options<'s, 'a> {
    context: Context<'a>,
    filters: Vec<Node>,
    sort: Option<(&'a [u8], bool)>,
    page: Range<usize>,
    returned: Option<&'s [&'a [u8]]>,
    has_content: bool,
}

impl Request {
    /// Parses `index query option...`.
    pub(super) fn parse(definition: &Definition, args: &[&[u8]]) -> Result<Self, Reply> {
        let fields = &definition.fields;
        let context = Context {
            definition,
            parameters: BTreeMap::new(),
            dialect: 1,
            stop_words: &definition.stop_words,
            text_fields: (0..fields.len()).filter(|at| fields[*at].is_searched_text()).collect(),
        };
        let (filters, page) = (Vec::new(), 0..10);
        let mut options =
            Options { context, filters, sort: None, page, returned: None, has_content: true };
        let mut words = Words(from(args, 2));
        while let Some(option) = words.keyword() {
            options.parse(&option, &mut words)?;
        }
        let Options { context, mut filters, sort, page, returned, has_content } = options;
        let mut query = parser::parse(at(args, 1), &context)?;
        if !filters.is_empty() {
            query.conditions += filters.len();
            filters.push(query.filter);
            query.filter = Node::And(filters);
        }
        let order = sort.map(|(name, is_descending)| {
            let unknown = || format!("Property `{}` not loaded nor in schema", shown(name));
            let by = property(definition, &query, name).ok_or_else(|| Reply::error(unknown()))?;
            Ok::<_, Reply>(Order { by, is_descending })
        });
        let content = match returned {
            _ if !has_content => Content::Nothing,
            Some([]) => Content::Nothing,
            Some(names) => Content::Selected(selection(definition, &query, Words(names))?),
            None => Content::Whole,
        };
        Ok(Self { query, order: order.transpose()?, page, content, dialect: context.dialect })
    }
}

impl<'s, 'a> Options<'s, 'a> {
    fn parse(&mut self, option: &str, words: &mut Words<'s, 'a>) -> Result<(), Reply> {
        match option {
            "NOCONTENT" => self.has_content = false,
            "RETURN" => self.returned = Some(words.list(option)?),
            "NOSTOPWORDS" => self.context.stop_words = StopWords::NONE,
            // There is no stemming, and the count is always exact.
            "VERBATIM" | "WITHCOUNT" | "WITHOUTCOUNT" => {}
            // A search never returns a part of its result.
            "TIMEOUT" => drop(words.count(option)?),
            "SORTBY" => {
                let name = words.value(option)?;
                self.sort = Some((name, !words.accept("ASC") && words.accept("DESC")));
            }
            "LIMIT" => {
                let (offset, count) = (words.count(option)?, words.count(option)?);
                self.page = offset..offset.saturating_add(count);
                check_limit("the sum of LIMIT's offset and count", self.page.end, RESULTS_MAX)?;
            }
            "DIALECT" => match words.count(option)? {
                dialect @ 1..=4 => self.context.dialect = dialect,
                _ => return Err(bad_arguments(option, "Expected a number from 1 to 4")),
            },
            "PARAMS" => self.add_parameters(words.list(option)?)?,
            "INKEYS" => {
                let keys = words.list(option)?.iter().map(|key| key.to_vec());
                self.filters.push(Node::Keys(keys.collect()));
            }
            "INFIELDS" => {
                let fields = words.list(option)?.iter().map(|name| self.field(name, "TEXT"));
                self.context.text_fields =
                    Vec::from_iter(fields.collect::<Result<BTreeSet<_>, _>>()?);
            }
            "FILTER" => {
                let field = self.field(words.value(option)?, "NUMERIC")?;
                self.filters.push(numeric_filter(
                    field,
                    words.value(option)?,
                    words.value(option)?,
                )?);
            }
            _ if UNSUPPORTED.split(' ').any(|name| name == option) => {
                return Err(unsupported(&format!("the FT.SEARCH option {option}")));
            }
            _ => return Err(unknown_argument(option)),
        }
        check_limit("the number of filters", self.filters.len(), LIST_MAX)
    }

    fn add_parameters(&mut self, list: &[&'a [u8]]) -> Result<(), Reply> {
        let (pairs, []) = list.as_chunks() else {
            return Err(bad_arguments(
                "PARAMS",
                "Parameters must be specified in PARAM VALUE pairs",
            ));
        };
        for [name, value] in pairs {
            if self.context.parameters.insert(name, value).is_some() {
                return Err(Reply::error(format!("Duplicate parameter `{}`", shown(name))));
            }
        }
        Ok(())
    }

    fn field(&self, name: &[u8], type_name: &str) -> Result<usize, Reply> {
        let definition = self.context.definition;
        let fits = |at: &usize| {
            let field = &definition.fields[*at];
            field.field_type.name() == type_name && field.is_indexed()
        };
        let unknown = || Reply::error(format!("Unknown {type_name} field `{}`", shown(name)));
        definition.field(name).filter(fits).ok_or_else(unknown)
    }
}

fn property(definition: &Definition, query: &Query, name: &[u8]) -> Option<Property> {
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
        let returned = match property(definition, query, identifier) {
            _ if selected.iter().any(|(other, _)| other == name) => continue,
            Some(Property::Distance(at)) => Returned::Distance(at),
            Some(Property::Field(at)) => Returned::Stored(definition.fields[at].location.clone()),
            None if identifier == KEY => Returned::Key,
            None if definition.key_type == KeyType::Json && !identifier.starts_with(b"$") => {
                continue;
            }
            None => Returned::Stored(Location::parse(identifier, definition.key_type)?),
        };
        selected.push((name.to_vec(), returned));
        check_limit("the number of returned fields", selected.len(), LIST_MAX)?;
    }
    Ok(selected)
}
