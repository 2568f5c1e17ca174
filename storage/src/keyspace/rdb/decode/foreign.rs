//! Skips the data that raftkv has no type for: arrays, and that of modules other than JSON.
//!
//! ```text
//! module value = module ID | item* | 0
//! key metadata = count | (class u32 | item* | 0)*
//! item         = 1 or 2 | number  ·  3 | f32  ·  4 | f64  ·  5 | string
//! array        = count | (0  ·  1 | insert index) | (index | cell)*
//! cell         = 0 or 3 | string  ·  1 | i64  ·  2 | f64
//! ```

use std::io::BufRead;

use super::source::{Fault, Source};

/// Redis' opcode for the metadata that modules attach to the next key.
pub(crate) const KEY_METADATA: u8 = 243;

/// Skips a module's auxiliary data, and returns the name of its type.
pub(crate) fn skip_module(source: &mut Source<impl BufRead>) -> Result<String, Fault> {
    let id = source.number()?;
    skip_module_items(source, id)?;
    Ok(module_name(id))
}

/// Returns the name in a module ID: nine characters of six bits, before ten bits of version.
pub(super) fn module_name(id: u64) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|at| char::from(ALPHABET[(id >> (58 - 6 * at)) as usize % 64])).collect()
}

/// Skips the remaining items of the module with this ID. An error names it.
pub(super) fn skip_module_items(source: &mut Source<impl BufRead>, id: u64) -> Result<(), Fault> {
    skip_items(source).map_err(|fault| match fault {
        Fault::Damaged(reason) => Fault::Other(format!("{reason} of type {}", module_name(id))),
        other => other,
    })
}

pub(crate) fn skip_key_metadata(source: &mut Source<impl BufRead>) -> Result<(), Fault> {
    for _ in 0..source.count()? {
        source.array::<4>()?;
        skip_items(source)?;
    }
    Ok(())
}

fn skip_items(source: &mut Source<impl BufRead>) -> Result<(), Fault> {
    loop {
        match source.number()? {
            0 => return Ok(()),
            1 | 2 => source.number().map(drop)?,
            3 => source.array::<4>().map(drop)?,
            4 => source.array::<8>().map(drop)?,
            5 => source.skip_string()?,
            _ => return Err(Fault::Damaged("invalid opcode in module data")),
        }
    }
}

pub(super) fn skip_array(source: &mut Source<impl BufRead>) -> Result<(), Fault> {
    let count = source.count()?;
    if source.number()? != 0 {
        source.number()?;
    }
    for _ in 0..count {
        source.number()?;
        match source.number()? {
            0 | 3 => source.skip_string()?,
            1 | 2 => source.array::<8>().map(drop)?,
            _ => return Err(Fault::Damaged("invalid array element")),
        }
    }
    Ok(())
}
