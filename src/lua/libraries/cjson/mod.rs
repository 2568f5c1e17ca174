//! The `cjson` library: JSON encoding and decoding, with the API of Lua CJSON 2.1.
//!
//! serde_json does not fit. Lua strings are arbitrary bytes where it requires UTF-8; CJSON accepts
//! numbers that it refuses, such as `0x1f` and `nan`; and scripts see CJSON's error messages, which
//! name a token and its offset.

mod decode;
mod encode;
mod lexer;
mod number;
mod settings;

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Table, Value};

use self::settings::Settings;
use super::native::{Call, Error, Library, Result};

/// The settings of one `cjson` table.
#[derive(Default)]
struct Instance {
    /// The global table is shared by all clients, so its settings last for one script. In Redis
    /// they persist, but here a failover would reset them at an arbitrary time.
    is_global: bool,
    settings: Cell<Settings>,
    /// The budget's generation at the last use.
    generation: Cell<u64>,
}

impl Instance {
    fn settings(&self, call: &Call<'_>) -> Settings {
        let generation = call.budget.generation();
        if self.is_global && self.generation.replace(generation) != generation {
            self.settings.set(Settings::default());
        }
        self.settings.get()
    }
}

pub(super) fn register(library: &Library<'_>) -> mlua::Result<()> {
    populate(library, &Rc::new(Instance { is_global: true, ..Instance::default() }))
}

/// `cjson.new()`: a copy of the library with its own settings.
fn new(call: &Call<'_>) -> Result<Table> {
    let library = Library { lua: call.lua, budget: call.budget, table: call.lua.create_table()? };
    populate(&library, &Rc::default())?;
    Ok(library.table)
}

fn populate(library: &Library<'_>, instance: &Rc<Instance>) -> mlua::Result<()> {
    type Conversion = fn(&Call<'_>, &Settings) -> Result<Value>;
    for (name, convert) in [("encode", encode::encode as Conversion), ("decode", decode::decode)] {
        let instance = Rc::clone(instance);
        library.define(name, move |call| match call.args.len() {
            1 => convert(call, &instance.settings(call)),
            _ => Err(Error::argument(1, "expected 1 argument")),
        })?;
    }
    for (name, max_args, configure) in settings::FUNCTIONS {
        let instance = Rc::clone(instance);
        library.define(name, move |call| {
            if call.args.len() > max_args {
                return Err(Error::argument(max_args + 1, "found too many arguments"));
            }
            let mut settings = instance.settings(call);
            let results = configure(call, &mut settings);
            instance.settings.set(settings);
            results.map(mlua::MultiValue::from_vec)
        })?;
    }
    library.define("new", new)?;
    library.table.raw_set("null", Value::NULL)?;
    library.table.raw_set("_NAME", "cjson")?;
    library.table.raw_set("_VERSION", "2.1.0")
}
