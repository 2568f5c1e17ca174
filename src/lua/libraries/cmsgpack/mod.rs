//! The `cmsgpack` library: MessagePack on `rmp`, with the API of lua-cmsgpack 0.4.
//!
//! As in Redis, every string is packed as `str`, and `bin` and `ext` values are refused.

mod pack;
mod unpack;

use self::unpack::unpack;
use super::native::Library;

pub(super) fn register(library: &Library<'_>) -> mlua::Result<()> {
    library.define("pack", pack::pack)?;
    library.define("unpack", |call| unpack(call, 0, 0))?;
    library.define("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?))?;
    library
        .define("unpack_limit", |call| unpack(call, call.integer(2)?, call.integer_or(3, 0)?))?;
    library.table.raw_set("_NAME", "cmsgpack")?;
    library.table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")
}
