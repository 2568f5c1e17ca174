//! The JSON form of the status that nodes ask of each other.
//!
//! serde's generic code is compiled in the calling crate. These wrappers keep it in this crate,
//! which can be built with less optimisation.

use raftkv_frontends::console::NodeState;
use raftkv_storage::members::ClusterStatus;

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
