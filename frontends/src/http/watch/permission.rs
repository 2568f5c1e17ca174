//! The ACL check of a watch, repeated whenever the users change.
//!
//! A key needs the permission of `GET /kv/{key}`. A prefix needs that of a listing, and shows only
//! the keys that the user may read.

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::acl::{Denial, User, literal_prefix, matches};
use raftkv_storage::keyspace::feed::Filter;

use crate::http::access::auth::{Requester, authorize_command};
use crate::http::message::error::Failure;
use crate::services::access::Access;

/// A user's permission for a filter.
#[derive(Debug)]
pub(super) struct Permission {
    requester: Requester,
    filter: Filter,
    /// The [`Access::generation`] of the check.
    generation: u64,
    /// The patterns of the keys that the user may read.
    readable: Vec<Vec<u8>>,
}

impl Permission {
    /// Checks a filter against the users that this node has applied.
    pub(super) fn check(
        requester: &Requester,
        filter: &Filter,
        access: &Access,
    ) -> Result<Self, Failure> {
        let generation = access.generation();
        let requester = requester.refreshed(access);
        requester.authorize(access, |user| authorize(user, filter))?;
        let readable = requester.caller()?.user().readable().into_iter().map(Vec::from).collect();
        Ok(Self { requester, filter: filter.clone(), generation, readable })
    }

    /// Checks again if the users have changed.
    pub(super) fn refresh(&mut self, access: &Access) -> Result<(), Failure> {
        if self.generation != access.generation() {
            *self = Self::check(&self.requester, &self.filter, access)?;
        }
        Ok(())
    }

    pub(super) fn user_name(&self) -> Result<&[u8], Failure> {
        Ok(self.requester.caller()?.name())
    }

    pub(super) fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Returns whether the user may see a key that matches the filter.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.readable.iter().any(|pattern| matches(pattern, key))
    }
}

fn authorize(user: &User, Filter { db, key, is_prefix }: &Filter) -> Result<(), Denial> {
    if *db != DbIndex::ZERO {
        authorize_command(user, "select", &[db.to_string().as_bytes()])?;
    }
    if !is_prefix {
        return authorize_command(user, "get", &[key]);
    }
    authorize_command(user, "scan", &[])?;
    // A watch that can never show a key is a mistake that would otherwise go unnoticed.
    let overlaps = |literal: &[u8]| literal.starts_with(key) || key.starts_with(literal);
    if user.readable().into_iter().map(literal_prefix).any(overlaps) {
        return Ok(());
    }
    authorize_command(user, "get", &[key])
}
