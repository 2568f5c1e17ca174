//! `math.random` on the POSIX `lrand48` generator, so that a seed gives the same numbers as in
//! Redis. Every script starts with a fresh random state.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;

use crate::vm::stack::{Exit, GLOBALS, NativeResult, Stack};

const MULTIPLIER: u64 = 0x5_deec_e66d;
const INCREMENT: u64 = 0xb;
const SEED_LOW_BITS: u64 = 0x330e;
const STATE_MASK: u64 = (1 << 48) - 1;

/// The generator's state, or `None` until the script first uses it.
#[derive(Debug, Default)]
pub(crate) struct Random(Cell<Option<u64>>);

impl Random {
    pub(crate) fn reset(&self) {
        self.0.set(None);
    }

    /// Returns a number in `[0, 1)`.
    fn fraction(&self) -> f64 {
        let state = self.0.get().unwrap_or_else(|| RandomState::new().hash_one(()));
        let state = state.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & STATE_MASK;
        self.0.set(Some(state));
        f64::from((state >> 17) as i32 % i32::MAX) / f64::from(i32::MAX)
    }
}

pub(super) fn install(stack: &mut Stack<'_>, random: &Rc<Random>) {
    let (drawn, seeded) = (Rc::clone(random), Rc::clone(random));
    stack.push_field(GLOBALS, "math");
    stack.define(-1, "random", move |stack| scale(stack, drawn.fraction()));
    stack.define(-1, "randomseed", move |stack| {
        let seed = stack.int(1).ok_or_else(|| stack.type_error("randomseed", 1, "number"))?;
        seeded.0.set(Some(u64::from(seed.cast_unsigned()) << 16 | SEED_LOW_BITS));
        Ok(Exit::Return(0))
    });
    stack.pop(1);
}

/// Maps a fraction to the interval in the arguments of `math.random`.
fn scale(stack: &mut Stack<'_>, fraction: f64) -> NativeResult {
    let count = stack.top();
    let mut bound = |slot| {
        stack.int(slot).map(f64::from).ok_or_else(|| stack.type_error("random", slot, "number"))
    };
    let (low, high) = match count {
        0 => {
            stack.push_number(fraction);
            return Ok(Exit::Return(1));
        }
        1 => (1.0, bound(1)?),
        2 => (bound(1)?, bound(2)?),
        _ => return Err(stack.error("wrong number of arguments")),
    };
    if low > high {
        return Err(stack.error(format!("bad argument #{count} to 'random' (interval is empty)")));
    }
    stack.push_number(low + (fraction * (high - low + 1.0)).floor());
    Ok(Exit::Return(1))
}
