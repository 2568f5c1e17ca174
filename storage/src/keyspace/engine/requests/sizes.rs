//! The request for the key counts of all databases, from feature level 6.

use crate::keyspace::engine::batch::Batch;
use crate::keyspace::primitives::reply::Reply;
use crate::types::DatabaseSize;

/// Builds the batch that counts the keys.
#[must_use]
pub fn count() -> Batch {
    Batch::of_name("db.sizes", &[])
}

/// Decodes the reply to [`count`]: each non-empty database, with its number of hashes that have
/// field TTLs. Returns `None` for any other reply.
#[must_use]
pub fn counted(reply: &Reply) -> Option<Vec<(DatabaseSize, usize)>> {
    let Reply::Array(numbers) = reply else { return None };
    let number = |reply: &Reply| match reply {
        Reply::Integer(number) => usize::try_from(*number).ok(),
        _ => None,
    };
    let database = |[db, keys, expiring, hashes]: &[Reply; 4]| {
        let (db, keys, expiring) = (number(db)?.try_into().ok()?, number(keys)?, number(expiring)?);
        Some((DatabaseSize { db, keys, expiring }, number(hashes)?))
    };
    numbers.as_chunks().0.iter().map(database).collect()
}
