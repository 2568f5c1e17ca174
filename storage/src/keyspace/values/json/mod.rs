//! The JSON type: values, their text form, and paths.
//!
//! Subtrees are shared by reference count, and containers are B-trees that know their footprint.
//! So an edit takes time in proportion to its path, even while a snapshot shares the document.

pub(crate) mod array;
pub(crate) mod document;
pub(crate) mod error;
pub(crate) mod limits;
pub(crate) mod object;
pub(crate) mod parse;
pub(crate) mod path;
pub(crate) mod precision;
mod string;
pub(crate) mod text;
mod tree;
pub(crate) mod value;
