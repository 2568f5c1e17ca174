//! Pub/sub across nodes.
