//! Typed responses of the HTTP API. A field that a node may omit is optional, and unknown fields
//! are ignored.
//!
//! serde's generic code is compiled in the calling crate. These functions keep it in this crate,
//! which can be built with less optimisation.

use anyhow::Context;
use raftkv_frontends::console::NodeState;
use raftkv_frontends::http::ShardMap;
use raftkv_storage::members::{ClusterStatus, MemberStatus};
use serde::Deserialize;
use serde_json::Value;

/// The answer to `GET /status`.
#[derive(Debug, Default, Deserialize)]
pub struct NodeStatus {
    pub id: Option<String>,
    pub used_memory_dataset: Option<u64>,
}

/// The answer to a `POST /cluster/…`. Each route sets only some of the fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ChangeResult {
    pub changed: bool,
    pub cluster: Option<String>,
    pub leader: Option<String>,
    pub feature_level: u32,
    pub moved_back_ms: i64,
}

/// The part of `GET /livez` in which an empty node says whether it agrees to found a cluster.
#[derive(Debug, Deserialize)]
pub struct EmptyNode {
    pub id: String,
    pub may_found: bool,
}

/// The parsed [`MemberStatus::health`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    Healthy,
    CatchingUp,
    Degraded,
    Unreachable,
    /// A value that a later release has added.
    Unknown,
}

impl Health {
    pub fn of(member: &MemberStatus) -> Self {
        match member.health.as_str() {
            "healthy" => Self::Healthy,
            "catching_up" => Self::CatchingUp,
            "degraded" => Self::Degraded,
            "unreachable" => Self::Unreachable,
            _ => Self::Unknown,
        }
    }
}

pub fn is_leader(member: &MemberStatus) -> bool {
    member.role == "leader"
}

pub fn decode_status(answer: Value) -> NodeStatus {
    NodeStatus::deserialize(&answer).unwrap_or_default()
}

pub fn decode_change(answer: &Value) -> anyhow::Result<ChangeResult> {
    ChangeResult::deserialize(answer).context("the change was made, but the answer is malformed")
}

pub fn decode_empty_node(answer: &Value) -> Option<EmptyNode> {
    EmptyNode::deserialize(answer.get("empty")?).ok()
}

pub fn decode_shards(answer: &Value) -> Option<ShardMap> {
    ShardMap::deserialize(answer).ok()
}

pub fn encode_cluster(status: &ClusterStatus) -> serde_json::Result<String> {
    serde_json::to_string(status)
}

pub fn decode_cluster(json: &str) -> Option<ClusterStatus> {
    serde_json::from_str(json).ok()
}

pub fn encode_node(state: Option<&NodeState>) -> serde_json::Result<String> {
    serde_json::to_string(&state)
}

pub fn decode_node(json: &str) -> Option<NodeState> {
    serde_json::from_str(json).ok()
}
