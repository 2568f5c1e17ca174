//! The Sentinel discovery protocol.
