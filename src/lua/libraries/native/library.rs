//! Registration of Rust functions in a Lua table.

use mlua::{Function, IntoLuaMulti, Lua, MultiValue, Table};

use super::call::{Call, STEPS_PER_VALUE};
use super::error::{Error, Result};
use super::trampoline;
use crate::lua::budget::{Budget, Exhausted};

/// A table of functions under construction.
pub(crate) struct Library<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) budget: &'a Budget,
    pub(crate) table: Table,
}

impl Library<'_> {
    /// Adds a function to the table.
    pub(crate) fn define<R: IntoLuaMulti>(
        &self,
        name: &str,
        function: impl Fn(&Call<'_>) -> Result<R> + 'static,
    ) -> mlua::Result<()> {
        let callback =
            self.callback(Box::new(move |call| Ok(function(call)?.into_lua_multi(call.lua)?)))?;
        self.table.raw_set(name, trampoline::wrap(self.lua, &callback.0, None)?)
    }

    /// Registers a function with the interpreter, without adding it to the table.
    pub(crate) fn callback(&self, body: Body) -> mlua::Result<Callback> {
        let budget = self.budget.clone();
        let function = self.lua.create_function(move |lua, args: MultiValue| {
            let spent = budget.spend((1 + args.len()) * STEPS_PER_VALUE).map_err(Error::from);
            let results = spent.and_then(|()| body(&Call { lua, budget: &budget, args }));
            let fail = |error| {
                if matches!(error, Error::Exhausted(Exhausted::Memory)) {
                    budget.set_memory_exceeded();
                }
                trampoline::failure(lua, error)
            };
            // There may be no memory for the message. Lua keeps "not enough memory" allocated.
            results.or_else(fail).or_else(|_| fail(Exhausted::Memory.into()))
        });
        function.map(Callback)
    }
}

type Body = Box<dyn Fn(&Call<'_>) -> Result<MultiValue>>;

/// A function that scripts can call once it is bound.
pub(crate) struct Callback(Function);

impl Callback {
    /// Creates a closure that calls the function with `state` as its only argument. The state is
    /// an upvalue, so live closures take no slots in mlua's reference stack.
    pub(crate) fn bind(&self, lua: &Lua, state: Table) -> Result<Function> {
        Ok(trampoline::wrap(lua, &self.0, Some(state))?)
    }
}
