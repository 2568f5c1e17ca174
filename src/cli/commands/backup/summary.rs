//! Descriptions of a backup, as text and as JSON.

use std::collections::BTreeSet;
use std::path::Path;

use raftkv_archive as archive;
use raftkv_archive::timestamp;
use raftkv_replica::persist::backup::{FORMAT, Summary};
use raftkv_storage::keyspace::ClusterState;
use raftkv_storage::reshard::Phase;
use raftkv_storage::types::NodeId;
use serde_json::{Value, json};

use crate::output::print_note;

pub fn json(file: &Path, summary: &Summary, bytes: u64) -> Value {
    let Summary { origin, keys, preamble, .. } = summary;
    let mut json = json!({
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
    });
    if let Some(record) = preamble.cluster.shard {
        json["shard"] = record.shard.index().into();
        json["shard_count"] = record.shard.count().into();
        json["deployment"] = record.deployment.to_string().into();
    }
    json
}

/// As [`json()`], for one part of a source, whose size is not known.
pub(crate) fn json_of_part(name: &str, summary: &Summary) -> Value {
    let mut json = json(name.as_ref(), summary, 0);
    if let Some(fields) = json.as_object_mut() {
        fields.remove("bytes");
    }
    json
}

pub(crate) fn note_if_shard(state: &ClusterState) {
    if let Some(record) = state.shard {
        print_note(format_args!("note: this is only {}", record.shard));
    }
}

/// Returns one line for each of the space-separated `fields` of a JSON object.
pub fn table(object: &Value, fields: &str) -> String {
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

pub fn names(nodes: &BTreeSet<NodeId>) -> Vec<&str> {
    nodes.iter().map(NodeId::as_str).collect()
}

pub fn warn_if_stale(Summary { origin, .. }: &Summary) {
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
pub fn advise(error: raftkv_storage::Error) -> anyhow::Error {
    if let raftkv_storage::Error::Io { source, .. } = &error
        && let Some(cause) = source.get_ref().and_then(|it| it.downcast_ref::<archive::Error>())
    {
        return cause.clone().into();
    }
    if !error.is_damage() {
        return error.into();
    }
    anyhow::anyhow!(
        "{error}; the file is damaged, truncated or not from 'raftkv backup': use an intact backup"
    )
}

/// Refuses the data of a resharding's target that was still loading, and warns of a source's.
pub(crate) fn check_complete(state: &ClusterState) -> anyhow::Result<()> {
    if state.reshard.as_ref().is_some_and(|it| it.phase == Phase::Loading) {
        anyhow::bail!(
            "this data is from the middle of a resharding; use that of the old deployment"
        );
    } else if state.is_closed() {
        print_note("warning: a resharding has closed this cluster; only a copy of it will serve");
    }
    Ok(())
}
