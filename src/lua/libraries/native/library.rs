//! Registration of Rust functions in a Lua table.

use mlua::{Function, IntoLuaMulti, Lua, MultiValue, Table};

use super::call::{Call, STEPS_PER_VALUE};
use super::error::{Error, Result};
use super::trampoline::{self, MAX_VALUES};
use crate::budget::Budget;

/// A table of functions under construction. Only for use before scripts run: each callback has a
/// finalizer, and memory outside the Lua heap.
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
        self.table.raw_set(name, callback.bind(self.lua, None)?)
    }

    /// Registers a function with the interpreter, without adding it to the table.
    pub(crate) fn callback(&self, body: Body) -> mlua::Result<Callback> {
        let budget = self.budget.clone();
        let function = self.lua.create_function(move |lua, (state, args): (_, MultiValue)| {
            let spent = match args.len() {
                count @ ..=MAX_VALUES => {
                    budget.spend((1 + count) * STEPS_PER_VALUE).map_err(Error::from)
                }
                _ => Err(Error::Limit(format!("too many arguments (limit is {MAX_VALUES})"))),
            };
            let results = spent.and_then(|()| body(&Call { lua, budget: &budget, state, args }));
            Ok(results.unwrap_or_else(|error| trampoline::failure(lua, &budget, error)))
        });
        function.map(Callback)
    }
}

type Body = Box<dyn Fn(&Call<'_>) -> Result<MultiValue>>;

/// A function that scripts can call once it is bound.
pub(crate) struct Callback(Function);

impl Callback {
    /// Creates a closure whose calls have this [`Call::state`]. The state is an upvalue, so live
    /// closures take no slots in mlua's reference stack.
    pub(crate) fn bind(&self, lua: &Lua, state: Option<&Table>) -> mlua::Result<Function> {
        trampoline::wrap(lua, &self.0, state)
    }
}
