//! Blocking commands: [`waits`] describes a blocked client, and [`serve`] unblocks it at apply.

pub(super) mod serve;
pub(crate) mod waits;
