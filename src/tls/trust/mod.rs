//! TLS algorithms and certificate verifiers, shared by nodes, the importer and the S3 client.

pub mod external;
pub(crate) mod provider;
pub(crate) mod verifier;
