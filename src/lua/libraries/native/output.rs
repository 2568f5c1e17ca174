//! String buffer whose growth is charged to the budget.

use mlua::{Lua, Value};

use super::call::Call;
use super::error::Result;
use crate::budget::Reservation;

const INITIAL_CAPACITY: usize = 128;

/// The string that a library function is building.
pub(crate) struct Output<'a> {
    lua: &'a Lua,
    bytes: Vec<u8>,
    reservation: Reservation<'a>,
}

impl<'a> Output<'a> {
    pub(crate) fn new(call: &Call<'a>) -> Self {
        let bytes = Vec::with_capacity(INITIAL_CAPACITY);
        Self { lua: call.lua, bytes, reservation: call.budget.reservation() }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<()> {
        self.reservation.grow(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Lets a formatter append a few bytes, and charges them afterwards.
    pub(crate) fn push_with<T, E>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> std::result::Result<T, E>,
    ) -> Result<()> {
        let before = self.len();
        assert!(write(&mut self.bytes).is_ok(), "writing to a vector cannot fail");
        Ok(self.reservation.grow(self.bytes.len() - before)?)
    }

    pub(crate) fn finish(self) -> Result<Value> {
        Ok(Value::String(self.lua.create_string(&self.bytes)?))
    }
}
