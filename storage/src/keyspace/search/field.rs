//! A field of an index's schema, and its syntax in FT.CREATE.

use std::borrow::Cow;

use super::vector::{ELEMENTS, METRICS, Space};
use super::words::{Words, bad_arguments, check_limit, shown, unsupported};
use crate::keyspace::primitives::geohash::Point;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::json::path::Path;

const DIMENSIONS_MAX: usize = 32_768;
/// The largest weight of a field or of a part of a query. It keeps scores finite.
pub(crate) const WEIGHT_MAX: f64 = 1e9;

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyType {
    Hash,
    Json,
}

/// The place of a value in a document.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    /// The name of a hash field, or the text of a path.
    pub(crate) identifier: Vec<u8>,
    /// Present in a JSON index.
    pub(crate) path: Option<Path>,
}

impl Location {
    pub(crate) fn parse(identifier: &[u8], key_type: KeyType) -> Result<Self, Reply> {
        let path = (key_type == KeyType::Json).then(|| Path::parse(identifier)).transpose()?;
        if path.as_ref().is_some_and(Path::has_regex) {
            return Err(unsupported("a regular expression in the path of a search field"));
        }
        Ok(Self { identifier: identifier.to_vec(), path })
    }

    /// Returns whether finding the values may visit the whole document: by a descent or a filter.
    pub(crate) fn is_costly(&self) -> bool {
        self.identifier.contains(&b'?') || self.identifier.windows(2).any(|pair| pair == b"..")
    }
}

#[derive(Clone, Debug)]
pub(crate) enum FieldType {
    Tag { separator: Option<u8> },
    Text { weight: f64 },
    Numeric,
    Geo,
    Vector(Space, VectorOptions),
}

/// The options of a vector field that only FT.INFO uses.
#[derive(Clone, Debug)]
pub(crate) struct VectorOptions {
    pub(crate) is_hnsw: bool,
    pub(crate) edges: usize,
    pub(crate) ef_construction: usize,
}

impl FieldType {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Tag { .. } => "TAG",
            Self::Text { .. } => "TEXT",
            Self::Numeric => "NUMERIC",
            Self::Geo => "GEO",
            Self::Vector(..) => "VECTOR",
        }
    }
}

bitflags::bitflags! {
    /// The options of a field that have no value. Their names are the keywords.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct Options: u8 {
        const CASESENSITIVE = 1;
        const SORTABLE = 1 << 1;
        const UNF = 1 << 2;
        const NOSTEM = 1 << 3;
        const NOINDEX = 1 << 4;
        const WITHSUFFIXTRIE = 1 << 5;
        const INDEXEMPTY = 1 << 6;
        const INDEXMISSING = 1 << 7;
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Field {
    /// The name in queries.
    pub(crate) name: Vec<u8>,
    pub(crate) location: Location,
    pub(crate) field_type: FieldType,
    pub(crate) options: Options,
}

impl Field {
    /// Parses `identifier [AS name] type option...`.
    pub(super) fn parse(words: &mut Words<'_, '_>, key_type: KeyType) -> Result<Self, Reply> {
        let identifier = words.value("SCHEMA")?;
        let name = if words.accept("AS") { words.value("AS")? } else { identifier };
        let field_type = match words.keyword().as_deref() {
            Some("TAG") => {
                FieldType::Tag { separator: (key_type == KeyType::Hash).then_some(b',') }
            }
            Some("TEXT") => FieldType::Text { weight: 1.0 },
            Some("NUMERIC") => FieldType::Numeric,
            Some("VECTOR") => parse_vector(words)?,
            Some("GEO") => FieldType::Geo,
            Some("GEOSHAPE") => return Err(unsupported("the field type GEOSHAPE")),
            Some(_) => {
                return Err(Reply::error(format!(
                    "Invalid field type for field `{}`",
                    shown(name)
                )));
            }
            None => {
                return Err(Reply::error(format!("Field `{}` does not have a type", shown(name))));
            }
        };
        let location = Location::parse(identifier, key_type)?;
        let mut field =
            Self { name: name.to_vec(), location, field_type, options: Options::empty() };
        while field.parse_option(words)? {}
        Ok(field)
    }

    /// Parses one option. Returns false if the next field begins instead.
    fn parse_option(&mut self, words: &mut Words<'_, '_>) -> Result<bool, Reply> {
        let allowed = match &mut self.field_type {
            FieldType::Tag { separator } if words.accept("SEPARATOR") => {
                let &[byte] = words.value("SEPARATOR")? else {
                    return Err(bad_arguments("SEPARATOR", "Tag separator must be one character"));
                };
                *separator = Some(byte);
                return Ok(true);
            }
            FieldType::Text { weight } if words.accept("WEIGHT") => {
                *weight = words.number("WEIGHT")?;
                return Ok(true);
            }
            FieldType::Text { .. } if words.accept("PHONETIC") => {
                return Err(unsupported("PHONETIC"));
            }
            FieldType::Tag { .. } => Options::all() - Options::NOSTEM,
            FieldType::Text { .. } => Options::all() - Options::CASESENSITIVE,
            FieldType::Numeric | FieldType::Geo => {
                Options::SORTABLE | Options::UNF | Options::NOINDEX | Options::INDEXMISSING
            }
            FieldType::Vector(..) => Options::INDEXMISSING,
        };
        let found = allowed.iter_names().find(|(keyword, _)| words.accept(keyword));
        self.options.extend(found.map(|(_, option)| option));
        Ok(found.is_some())
    }

    pub(crate) fn has(&self, option: Options) -> bool {
        self.options.contains(option)
    }

    pub(crate) fn is_indexed(&self) -> bool {
        !self.has(Options::NOINDEX)
    }

    pub(crate) fn is_searched_text(&self) -> bool {
        matches!(self.field_type, FieldType::Text { .. }) && self.is_indexed()
    }

    pub(crate) fn ignores_case_in_order(&self) -> bool {
        self.has(Options::SORTABLE)
            && !self.options.intersects(Options::UNF | Options::CASESENSITIVE)
    }

    /// Returns the factor of its words in a score.
    pub(crate) fn weight(&self) -> f64 {
        match self.field_type {
            FieldType::Text { weight } => weight.clamp(0.0, WEIGHT_MAX),
            _ => 0.0,
        }
    }
}

/// The values of one field. Only JSON can have more than one.
#[derive(Debug, Default, PartialEq)]
pub(crate) enum Values<'a> {
    #[default]
    Missing,
    Strings(Vec<Cow<'a, [u8]>>),
    Numbers(Vec<f64>),
    Points(Vec<Point>),
    /// Concatenated.
    Vectors(Vec<f32>),
}

impl Values<'_> {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Strings(strings) => strings.iter().map(|text| 1 + text.len()).sum(),
            Self::Numbers(numbers) => size_of_val(&numbers[..]),
            Self::Points(points) => size_of_val(&points[..]),
            Self::Vectors(elements) => size_of_val(&elements[..]),
        }
    }
}

/// Parses `algorithm count (name value)...`.
fn parse_vector(words: &mut Words<'_, '_>) -> Result<FieldType, Reply> {
    let is_hnsw = match words.keyword().unwrap_or_default().as_str() {
        "FLAT" => false,
        "HNSW" => true,
        "SVS-VAMANA" => return Err(unsupported("the vector algorithm SVS-VAMANA")),
        _ => return Err(bad_arguments("vector similarity algorithm", "Expected FLAT or HNSW")),
    };
    let mut words = Words(words.list("vector similarity number of parameters")?);
    let (mut element, mut dimensions, mut metric) = (None, None, None);
    let mut options = VectorOptions { is_hnsw, edges: 16, ef_construction: 200 };
    while let Some(name) = words.keyword() {
        match name.as_str() {
            "TYPE" => element = Some(choose(&ELEMENTS, "TYPE", &mut words)?),
            "DISTANCE_METRIC" => metric = Some(choose(&METRICS, "DISTANCE_METRIC", &mut words)?),
            "DIM" => dimensions = Some(words.count("DIM")?),
            "M" => options.edges = words.count("M")?,
            "EF_CONSTRUCTION" => options.ef_construction = words.count("EF_CONSTRUCTION")?,
            // These tune Redis' vector indexes. An exact search has no use for them.
            "INITIAL_CAP" | "BLOCK_SIZE" | "EF_RUNTIME" | "EPSILON" => drop(words.number(&name)?),
            _ => return Err(unsupported(&format!("the vector parameter {name}"))),
        }
    }
    let (Some(element), Some(dimensions @ 1..), Some(metric)) = (element, dimensions, metric)
    else {
        return Err(Reply::error(
            "Missing mandatory parameter: a vector field needs TYPE, DISTANCE_METRIC and a \
             positive DIM",
        ));
    };
    check_limit("DIM", dimensions, DIMENSIONS_MAX)?;
    Ok(FieldType::Vector(Space { element, dimensions, metric }, options))
}

fn choose<T: Copy>(
    choices: &[(&str, T)],
    option: &str,
    words: &mut Words<'_, '_>,
) -> Result<T, Reply> {
    let chosen = choices.iter().find(|(name, _)| words.accept(name));
    chosen.map(|(_, choice)| *choice).ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        bad_arguments(option, &format!("Expected one of {}", names.join(", ")))
    })
}
