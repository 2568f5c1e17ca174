//! Connection context: the references that every part of a connection needs.

use std::sync::Arc;

use crate::resp::shared::Shared;
use crate::resp::shared::registry::Client;

/// The server-wide state, and this connection's entry in the client registry.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) shared: &'a Shared,
    pub(super) client: &'a Arc<Client>,
}
