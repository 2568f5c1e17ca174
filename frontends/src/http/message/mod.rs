//! The parts of requests and responses: parameters, bodies and errors.

pub(crate) mod body;
pub(crate) mod error;
pub(crate) mod params;
pub(crate) mod response;
pub(crate) mod unsupported;
