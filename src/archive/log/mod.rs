//! The archived log: writes and reads its chunks, and checks that they match the local log.

pub(crate) mod evidence;
pub(crate) mod lookahead;
pub(crate) mod reader;
pub(crate) mod survey;
pub(crate) mod writer;
