//! TLS for listeners: the server's side of the handshake, and a stream with or without TLS.
//!
//! The caller provides the rustls configuration; nothing here reads a file.

mod acceptor;
mod errors;
mod port;
mod stream;
mod write_retry;

pub use acceptor::Acceptor;
pub use errors::{explain, explain_io, explain_refusal, log_failure};
pub use port::Port;
pub use stream::Stream;
