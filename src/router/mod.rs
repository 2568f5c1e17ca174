//! Request routing: forwarding to the leader, with retries.
