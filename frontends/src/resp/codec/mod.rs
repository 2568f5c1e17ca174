//! RESP wire format: request parsing and reply encoding, without any I/O.

pub mod encode;
pub mod inline;
pub mod scanner;
