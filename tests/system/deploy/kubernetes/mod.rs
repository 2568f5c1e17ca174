//! The Helm chart and the plain manifest, against a real API server and its controllers.
//!
//! There is no scheduler, kubelet or kube-proxy: [`kubelet`] takes their place, and runs each pod
//! in namespaces. The cases use the real `helm` and `kubectl`, mostly as the manual does.

pub(super) mod archive;
mod container;
mod control_plane;
mod kubelet;
pub(super) mod manifest;
pub(super) mod options;
mod pod;
pub(super) mod release;
pub(super) mod runbooks;
pub(super) mod shards;
pub(super) mod sidecar;
pub(super) mod sites;
mod volumes;
mod workstation;
