//! Transactions of the HTTP API: builds the batch of `POST /txn`, and decodes its reply.

use bytes::Bytes;

use crate::keyspace::commands::internal::txn::{
    Action, Branch, READ_ONLY, Step, WITH_PUTS, WITHOUT_PUTS,
};
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::primitives::reply::Reply;
use crate::types::Index;

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The list that has run.
    pub branch: Branch,
    /// The version of the keys that it has written. Without a write, the revision that it saw.
    pub revision: Index,
    /// One for each operation of the list.
    pub results: Vec<StepResult>,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepResult {
    /// A get or a delete has found no key.
    Missing,
    /// A put or a delete has changed the key.
    Changed,
    /// A get has found the key.
    Found {
        /// The name that TYPE returns.
        type_name: Bytes,
        /// The value, if it is a string.
        value: Option<Bytes>,
        /// The index of the entry that last wrote the key.
        version: Index,
        /// The remaining time to live.
        ttl_ms: Option<u64>,
    },
}

/// Builds the batch of a transaction, whose comparisons should come first. It is a read if no step
/// is a put or a delete, and needs feature level 5.
#[must_use]
pub fn batch(steps: &[Step]) -> Batch {
    let id = steps.iter().fold(READ_ONLY, |id, step| match step.action {
        Action::Put(..) => WITH_PUTS,
        Action::Delete(_) if id == READ_ONLY => WITHOUT_PUTS,
        _ => id,
    });
    let actions: Vec<_> = steps.iter().map(|step| step.action.encode()).collect();
    let mut args = Vec::with_capacity(3 * steps.len());
    for (step, (action, length)) in steps.iter().zip(&actions) {
        args.extend([&action[..*length], &step.key, &step.value]);
    }
    Batch::of_id(id, &args)
}

/// Decodes the reply to [`batch`]. Returns `None` for an error or the reply to anything else.
#[must_use]
pub fn outcome(reply: &Reply) -> Option<Outcome> {
    let Reply::Array(items) = reply else { return None };
    let ([branch, revision], results) = items.split_first_chunk()?;
    Some(Outcome {
        branch: if unsigned(branch)? == 0 { Branch::Failure } else { Branch::Success },
        revision: unsigned(revision)?,
        results: results.iter().map(step_result).collect::<Option<_>>()?,
    })
}

fn step_result(reply: &Reply) -> Option<StepResult> {
    match reply {
        Reply::Null => Some(StepResult::Missing),
        Reply::Ok => Some(StepResult::Changed),
        Reply::Array(fields) if let [type_name, value, version, ttl_ms] = &fields[..] => {
            Some(StepResult::Found {
                type_name: bulk(type_name)?,
                value: bulk(value),
                version: unsigned(version)?,
                ttl_ms: unsigned(ttl_ms),
            })
        }
        _ => None,
    }
}

fn bulk(reply: &Reply) -> Option<Bytes> {
    if let Reply::Bulk(bytes) = reply { Some(bytes.clone()) } else { None }
}

fn unsigned(reply: &Reply) -> Option<u64> {
    if let Reply::Integer(value) = reply { u64::try_from(*value).ok() } else { None }
}
