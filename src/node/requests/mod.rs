//! The requests to the event loop, as the threads of the clients see them. The
//! [request path](raftkv_replica::requests) takes them from there.

pub(crate) mod client;
pub(crate) mod control;
pub(crate) mod queue;
