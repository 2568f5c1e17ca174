//! Small utilities that the frontends and the node share. None knows about the store.

pub(crate) mod accept;
pub mod address;
#[doc(hidden)]
pub mod commit;
#[doc(hidden)]
pub mod contain;
#[doc(hidden)]
pub mod idle;
pub(crate) mod large;
pub mod rate_limit;
pub mod resolver;
#[doc(hidden)]
pub mod task;
pub mod text;
#[doc(hidden)]
pub mod vital;
