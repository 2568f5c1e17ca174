//! The types in which a cluster reports on itself: members, health, and failed requests.

pub mod health;
pub mod members;
pub mod outcome;
pub mod reshard;
pub mod timeline;
