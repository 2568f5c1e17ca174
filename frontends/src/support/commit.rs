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

/// Returns the start of the newest hash in a git reflog, whose lines are `OLD NEW AUTHOR …`.
#[deprecated = "ask `git rev-parse HEAD` in a build script"]
#[doc(hidden)]
pub const fn newest_in(reflog: &[u8]) -> Option<[u8; DIGITS]> {
    let mut at = reflog.len().saturating_sub(1);
    while at > 0 && reflog[at - 1] != b'\n' {
        at -= 1;
    }
    while at < reflog.len() && reflog[at] != b' ' {
        at += 1;
    }
    reflog.split_at(at).1.trim_ascii_start().first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(deprecated)]
    fn newest_hash_is_the_second_word_of_the_last_line() {
        let first = "0000000000 1111111111 A <a@b> 1 +0000\tclone\n";
        let both = format!("{first}1111111111 0123456789 A <a@b> 2 +0000\tcommit: Fix it\n");
        assert_eq!(newest_in(first.as_bytes()), Some(*b"11111111"));
        assert_eq!(newest_in(both.as_bytes()), Some(*b"01234567"));
        for incomplete in ["", "\n", "0000000000", "0000000000 111"] {
            assert_eq!(newest_in(incomplete.as_bytes()), None);
        }
    }
}
