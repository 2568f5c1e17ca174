//! Sentinel discovery.
