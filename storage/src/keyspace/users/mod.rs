//! Users and their permissions, in Redis 7's ACL rule language.
//!
//! Rules name commands by text, and are matched against a call only when it is checked. So the
//! replicated state does not depend on which commands a release has. A password is replaced by its
//! SHA-256 hash when its rule is parsed.

pub(crate) mod caller;
pub(crate) mod change;
pub(crate) mod password;
pub(crate) mod rule;
pub(crate) mod selector;
pub(crate) mod table;
pub(crate) mod user;
