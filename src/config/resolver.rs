//! Host name resolution.

pub use raftkv_frontends::resolver::{literal, resolve};
