//! The options that FT.SEARCH and FT.AGGREGATE share: those that affect the query and its scores.

use std::collections::{BTreeMap, BTreeSet};

use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::definition::Definition;
use crate::keyspace::search::query::Query;
use crate::keyspace::search::query::parser::{self, ParseOptions};
use crate::keyspace::search::terms::StopWords;
use crate::keyspace::search::words::{Words, bad_arguments, shown, unknown_argument, unsupported};

/// The options of Redis that are refused.
const UNSUPPORTED: &str = "EXPLAINSCORE WITHPAYLOADS PAYLOAD WITHSORTKEYS SUMMARIZE HIGHLIGHT SLOP \
                           INORDER EXPANDER FORMAT";
/// The scorers of Redis that are refused, if a score is needed. redis-py names TFIDF in every
/// FT.AGGREGATE.
const OTHER_SCORERS: &str = "TFIDF TFIDF.DOCNORM BM25STD.TANH DISMAX DOCSCORE HAMMING";
const NORMALIZED: &str = "BM25STD.NORM";

#[derive(Debug)]
pub(super) struct QueryOptions<'s, 'a> {
    pub(super) parameters: BTreeMap<&'a [u8], &'a [u8]>,
    pub(super) dialect: usize,
    /// Zero means no limit.
    pub(super) timeout_ms: u64,
    /// In upper case.
    pub(super) scorer: Option<String>,
    /// The cluster's feature level. A logged search must get the same reply as on older releases.
    pub(super) level: FeatureLevel,
    has_stop_words: bool,
    is_verbatim: bool,
    in_fields: Option<&'s [&'a [u8]]>,
}

impl<'s, 'a> QueryOptions<'s, 'a> {
    pub(super) fn new(level: FeatureLevel) -> Self {
        Self {
            parameters: BTreeMap::new(),
            dialect: 1,
            timeout_ms: 0,
            scorer: None,
            level,
            has_stop_words: true,
            is_verbatim: false,
            in_fields: None,
        }
    }

    /// Parses an option that is not one of the command's own.
    pub(super) fn parse(
        &mut self,
        command: &str,
        option: &str,
        words: &mut Words<'s, 'a>,
    ) -> Result<(), Reply> {
        match option {
            "NOSTOPWORDS" => self.has_stop_words = false,
            "VERBATIM" => self.is_verbatim = true,
            // The count is always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "TIMEOUT" => self.timeout_ms = words.count(option)? as u64,
            "DIALECT" => match words.count(option)? {
                dialect @ 1..=4 => self.dialect = dialect,
                _ => return Err(bad_arguments(option, "Expected a number from 1 to 4")),
            },
            "PARAMS" => self.add_parameters(words.list(option)?)?,
            "INFIELDS" => self.in_fields = Some(words.list(option)?),
            "LANGUAGE" => words.language()?,
            "SCORER" => {
                let name = shown(words.value(option)?).to_ascii_uppercase();
                let mut known = OTHER_SCORERS.split(' ').chain(["BM25STD", "BM25", NORMALIZED]);
                if !known.any(|it| it == name) {
                    return Err(Reply::error(format!("No such scorer {name}")));
                }
                self.scorer = Some(name);
            }
            _ if UNSUPPORTED.split(' ').any(|name| name == option) => {
                return Err(unsupported(&format!("the {command} option {option}")));
            }
            _ => return Err(unknown_argument(option)),
        }
        Ok(())
    }

    fn add_parameters(&mut self, list: &[&'a [u8]]) -> Result<(), Reply> {
        let (pairs, []) = list.as_chunks() else {
            return Err(bad_arguments(
                "PARAMS",
                "Parameters must be specified in PARAM VALUE pairs",
            ));
        };
        for [name, value] in pairs {
            if self.parameters.insert(name, value).is_some() {
                return Err(Reply::error(format!("Duplicate parameter `{}`", shown(name))));
            }
        }
        Ok(())
    }

    /// Refuses a scorer other than BM25.
    pub(super) fn check_scorer(&self) -> Result<(), Reply> {
        match self.scorer.as_deref() {
            None | Some("BM25STD" | "BM25") => Ok(()),
            Some(NORMALIZED) if self.level.has_normalized_scores() => Ok(()),
            Some(name) => Err(unsupported(&format!("SCORER {name}, unlike BM25STD,"))),
        }
    }

    /// Returns whether each score is divided by the highest score among the matches.
    pub(super) fn normalizes_scores(&self) -> bool {
        self.scorer.as_deref() == Some(NORMALIZED)
    }

    pub(super) fn query(&self, definition: &Definition, text: &[u8]) -> Result<Query, Reply> {
        let text_fields = match self.in_fields {
            Some(names) => {
                let fields = names.iter().map(|name| field(definition, name, "TEXT"));
                Vec::from_iter(fields.collect::<Result<BTreeSet<_>, _>>()?)
            }
            None => definition.text_fields().collect(),
        };
        let context = ParseOptions {
            definition,
            parameters: &self.parameters,
            dialect: self.dialect,
            is_verbatim: self.is_verbatim,
            has_ranked_search: self.level.has_ranked_search(),
            prefers_exact_words: self.level.prefers_exact_words(),
            stop_words: if self.has_stop_words { &definition.stop_words } else { StopWords::NONE },
            text_fields,
        };
        parser::parse(text, &context)
    }
}

/// Returns the position of the indexed field with a name and a type.
pub(super) fn field(definition: &Definition, name: &[u8], type_name: &str) -> Result<usize, Reply> {
    let fits = |at: &usize| {
        let field = &definition.fields[*at];
        field.field_type.name() == type_name && field.is_indexed()
    };
    let unknown = || Reply::error(format!("Unknown {type_name} field `{}`", shown(name)));
    definition.field(name).filter(fits).ok_or_else(unknown)
}
