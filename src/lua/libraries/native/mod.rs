//! Support for Rust functions that behave like functions of Lua's C API: argument checks, errors
//! and bounded output.

mod call;
mod error;
mod library;
mod output;
mod trampoline;

pub(crate) use call::truncate;
pub(super) use call::{Call, MAX_DEPTH, STEPS_PER_VALUE, as_index, type_name, until_nul};
pub(super) use error::{Error, Result};
pub(super) use library::{Callback, Library};
pub(super) use output::Output;
pub(super) use trampoline::MAX_VALUES;
