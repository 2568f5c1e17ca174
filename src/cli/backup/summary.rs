//! Descriptions of a backup, as text and as JSON.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use raftkv_storage::types::NodeId;
use serde_json::{Value, json};

use crate::cli::output::print_note;
use crate::persist::backup::{FORMAT, Summary};

/// The end of the year 9999, after which RFC 3339 has no dates.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

pub(crate) fn json(file: &Path, summary: &Summary, bytes: u64) -> Value {
    let Summary { origin, keys, preamble } = summary;
    json!({
        "file": file.to_string_lossy(),
        "bytes": bytes,
        "format": FORMAT,
        "created": timestamp(origin.created_ms),
        "cluster": origin.meta.configuration.cluster.map(|id| id.to_string()),
        "members": names(&origin.meta.configuration.members()),
        "index": origin.meta.last.index,
        "term": origin.meta.last.term,
        "log_time": timestamp(preamble.time_ms),
        "feature_level": preamble.cluster.level.0,
        "stale": origin.is_stale,
        "keys": keys,
    })
}

/// Returns one line for each of the space-separated `fields` of a JSON object.
pub(crate) fn table(object: &Value, fields: &str) -> String {
    let line = |field: &str| format!("{:<15}{}", field.replace('_', " "), plain(&object[field]));
    fields.split(' ').map(line).collect::<Vec<_>>().join("\n")
}

fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) if !items.is_empty() => {
            items.iter().map(plain).collect::<Vec<_>>().join(", ")
        }
        Value::Array(_) | Value::Null => "none".to_owned(),
        other => other.to_string(),
    }
}

pub(crate) fn names(nodes: &BTreeSet<NodeId>) -> Vec<&str> {
    nodes.iter().map(NodeId::as_str).collect()
}

fn timestamp(unix_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(TIME_MS_MAX));
    humantime::format_rfc3339_millis(time).to_string()
}

pub(crate) fn warn_if_stale(Summary { origin, .. }: &Summary) {
    if !origin.is_stale {
        return;
    }
    print_note("warning: this backup was taken with --stale, and may lack acknowledged writes");
    if origin.unapplied > 0 {
        print_note(format_args!(
            "warning: it lacks {} entries that the node had logged but not applied; 'raftkv \
             recover' on that node keeps them",
            origin.unapplied
        ));
    }
}

/// Adds the next step to an error that shows a damaged backup.
pub(crate) fn advise(error: raftkv_storage::Error) -> anyhow::Error {
    if !error.is_damage() {
        return error.into();
    }
    anyhow::anyhow!(
        "{error}; the file is damaged, truncated, compressed or not from 'raftkv backup': use an \
         intact, uncompressed backup"
    )
}
