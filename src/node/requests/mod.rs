//! The path of a request to the event loop, and of its outcome back to the client.

pub(crate) mod group_commit;
pub(crate) mod request;
pub(crate) mod responder;
