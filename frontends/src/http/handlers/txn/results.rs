//! The response of `POST /txn`: pairs the operations that have run with their results.

use base64::Engine;
use raftkv_storage::keyspace::txn::{Action, Branch, Outcome, Step, StepResult};
use raftkv_storage::types::Index;
use serde::Serialize;
use utoipa::ToSchema;

use super::parse::OperationKind;
use crate::http::message::body;
use crate::http::message::error::Failure;
use crate::http::message::response::BASE64;

/// The approximate size of a result in JSON, without its key and value.
const RESULT_BYTES: usize = 64;

/// The result of a transaction.
#[derive(Serialize, ToSchema)]
pub(crate) struct TransactionResult<'a> {
    /// Whether every comparison held.
    succeeded: bool,
    /// The version of the keys that were written. Without a write, the revision that was read.
    #[schema(value_type = u64)]
    revision: Index,
    /// One for each operation of the list that has run.
    results: Vec<OperationResult<'a>>,
}

/// A put has `version`, and a delete has `deleted`. A get has `exists` and `version`.
#[derive(Serialize, ToSchema)]
struct OperationResult<'a> {
    op: OperationKind,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exists: Option<bool>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    type_name: Option<&'a str>,
    /// Only a string has a value.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// True if the transaction has written, and the node lacked the memory to send the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_omitted: Option<bool>,
    /// A missing key has version 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
}

/// Whether a response has the values that were read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Values {
    Included,
    Omitted,
}

/// The operations that have run, and their outcome.
pub(super) struct Results {
    operations: Vec<Step>,
    outcome: Outcome,
}

impl Results {
    pub(super) fn new(mut steps: Vec<Step>, outcome: Outcome) -> Self {
        steps.retain(|step| step.action.branch() == Some(outcome.branch));
        Self { operations: steps, outcome }
    }

    pub(super) fn has_writes(&self) -> bool {
        self.outcome.results.contains(&StepResult::Changed)
    }

    /// Estimates the size of the JSON.
    pub(super) fn bytes(&self) -> usize {
        let values = self.outcome.results.iter().map(|result| match result {
            StepResult::Found { value: Some(value), .. } => value.len(),
            _ => 0,
        });
        self.operations.iter().map(|step| RESULT_BYTES + step.key.len()).chain(values).sum()
    }

    pub(super) fn to_json(&self, values: Values) -> Result<Vec<u8>, Failure> {
        let Outcome { branch, revision, ref results, .. } = self.outcome;
        let pairs = self.operations.iter().zip(results);
        let results =
            pairs.map(|(step, result)| describe(step, result, revision, values)).collect();
        body::text(&TransactionResult { succeeded: branch == Branch::Success, revision, results })
    }
}

fn describe<'a>(
    step: &'a Step,
    result: &'a StepResult,
    revision: Index,
    values: Values,
) -> OperationResult<'a> {
    let (key, key_base64) = text_or_base64(&step.key);
    let base = OperationResult {
        op: OperationKind::Get,
        key,
        key_base64,
        deleted: None,
        exists: None,
        type_name: None,
        value: None,
        value_base64: None,
        value_omitted: None,
        version: None,
        ttl_ms: None,
    };
    match (step.action, result) {
        (Action::Put(_, ttl_ms), _) => {
            OperationResult { op: OperationKind::Put, version: Some(revision), ttl_ms, ..base }
        }
        (Action::Delete(_), _) => {
            let deleted = Some(*result == StepResult::Changed);
            OperationResult { op: OperationKind::Delete, deleted, ..base }
        }
        (_, StepResult::Found { type_name, value, version, ttl_ms }) => {
            let included = value.as_deref().filter(|_| values == Values::Included);
            let value_omitted = (value.is_some() && included.is_none()).then_some(true);
            let (value, value_base64) = included.map(text_or_base64).unwrap_or_default();
            OperationResult {
                exists: Some(true),
                type_name: str::from_utf8(type_name).ok(),
                value,
                value_base64,
                value_omitted,
                version: Some(*version),
                ttl_ms: *ttl_ms,
                ..base
            }
        }
        _ => OperationResult { exists: Some(false), version: Some(0), ..base },
    }
}

fn text_or_base64(bytes: &[u8]) -> (Option<&str>, Option<String>) {
    let text = str::from_utf8(bytes).ok();
    (text, text.is_none().then(|| BASE64.encode(bytes)))
}
