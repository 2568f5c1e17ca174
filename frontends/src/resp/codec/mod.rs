//! RESP wire format: request parsing and reply encoding, without any I/O.

pub(crate) mod cross_protocol;
pub mod encode;
pub mod scanner;
