//! Secondary indexes over hashes and JSON documents, and the query language of FT.SEARCH.
//!
//! A query has two evaluators that must agree: [`query::matcher`] tests one document, and
//! [`index::select`] reads the posting lists. The matcher covers the documents that an index does
//! not reflect, so a result never depends on the progress of a build.
//!
//! An index counts toward the memory limit, so the terms that it derives from a document decide
//! which writes are refused. Changing them needs a new feature level and [`stem::Analyser`].

pub(super) mod catalog;
mod change;
pub(super) mod definition;
pub(super) mod expression;
pub(super) mod field;
pub(super) mod geo;
pub(super) mod index;
pub(super) mod query;
pub(super) mod score;
pub(super) mod source;
pub(super) mod stem;
pub(super) mod terms;
pub(super) mod vector;
pub(super) mod words;
