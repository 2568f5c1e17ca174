//! Scripts on a cluster.
