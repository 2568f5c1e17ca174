//! Mock stores for frontend tests: an in-memory keyspace in place of a replicated node.

pub mod http;
pub mod resp;
