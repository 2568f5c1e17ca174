//! The standby's lag, and its visibility to clients.
