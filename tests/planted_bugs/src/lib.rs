//! Edits to functions in a copy of the sources, for the planted bugs and the lab's exercises.

#![allow(missing_docs, reason = "items are public only so that the two tools can import them")]

pub mod bug;
pub mod mutate;
pub mod tokens;
