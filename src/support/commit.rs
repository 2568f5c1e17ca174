//! The git commit of the running program.
//!
//! The binary sets it at start-up. A constant in a library would rebuild that library per commit.

use std::sync::OnceLock;

static COMMIT: OnceLock<String> = OnceLock::new();

/// The number of hexadecimal digits shown, as in Redis.
pub const DIGITS: usize = 8;

/// Records the commit, unless `hash` does not begin with [`DIGITS`] hexadecimal digits.
pub fn set(hash: &[u8]) {
    if let Some(digits) = hash.get(..DIGITS).filter(|it| it.iter().all(u8::is_ascii_hexdigit)) {
        COMMIT.get_or_init(|| digits.escape_ascii().to_string());
    }
}

/// Returns the abbreviated commit, if it is known.
pub fn get() -> Option<&'static str> {
    COMMIT.get().map(String::as_str)
}
