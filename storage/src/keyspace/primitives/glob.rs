//! Glob matching with Redis' syntax: `*`, `?`, `[a-z]`, `[^a]` and `\` escapes.
//!
//! A mismatch backtracks only to the last star, so there is no recursion, and the work is at most
//! the product of the two lengths. That can still be large, so a match fails when it exhausts its
//! step budget.

/// The step budget of one match: a few milliseconds. Ordinary patterns take a few steps per byte.
pub const STEPS_MAX: u64 = 1 << 18;

/// Returns whether the pattern matches the whole text; subtracts the work from `steps`, and gives
/// up when none are left.
pub fn matches(pattern: &[u8], text: &[u8], steps: &mut u64) -> bool {
    matches_while(pattern, text, steps, |_| true)
}

/// As [`matches()`], but also gives up if `may_retry` refuses to backtrack. Its argument is the
/// work of the attempt that has failed.
pub(crate) fn matches_while(
    pattern: &[u8],
    text: &[u8],
    steps: &mut u64,
    may_retry: impl Fn(usize) -> bool,
) -> bool {
    // As in Redis, several stars do not match an empty text.
    if text.is_empty() {
        return matches!(pattern, b"" | b"*");
    }
    let (mut p, mut t) = (0, 0);
    // Where to resume after a mismatch: after the last star, which then consumes one more byte.
    let mut retry: Option<(usize, usize)> = None;
    while t < text.len() {
        if pattern.get(p) == Some(&b'*') {
            p += 1;
            if p == pattern.len() {
                return true;
            }
            retry = Some((p, t));
            continue;
        }
        let (length, is_match) = one(&pattern[p..], text[t]);
        // A character class costs one step per byte of its length.
        let Some(left) = steps.checked_sub(length.max(1) as u64) else {
            *steps = 0;
            return false;
        };
        *steps = left;
        if is_match {
            p += length;
            t += 1;
        } else if let Some((star, taken)) = retry
            && may_retry(p + length.max(1) - star)
        {
            p = star;
            t = taken + 1;
            retry = Some((star, t));
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|byte| *byte == b'*')
}

/// Matches a byte against the first token of a pattern, which is not a star. Also returns the
/// token's length.
fn one(pattern: &[u8], byte: u8) -> (usize, bool) {
    match pattern {
        [] => (0, false),
        [b'?', ..] => (1, true),
        [b'[', class @ ..] => {
            let (length, is_match) = class_of(class, byte);
            (length + 1, is_match)
        }
        [b'\\', escaped, ..] => (2, *escaped == byte),
        [literal, ..] => (1, *literal == byte),
    }
}

/// Matches a byte against a character class, given without its opening bracket. An unclosed class
/// extends to the end of the pattern.
fn class_of(class: &[u8], byte: u8) -> (usize, bool) {
    let is_negated = class.first() == Some(&b'^');
    let mut at = usize::from(is_negated);
    let mut is_in = false;
    loop {
        at += match &class[at..] {
            [] => break,
            [b'\\', escaped, ..] => {
                is_in |= *escaped == byte;
                2
            }
            [b']', ..] => {
                at += 1;
                break;
            }
            [low, b'-', high, ..] => {
                is_in |= (*low.min(high)..=*low.max(high)).contains(&byte);
                3
            }
            [literal, ..] => {
                is_in |= *literal == byte;
                1
            }
        };
    }
    (at, is_in != is_negated)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_match(pattern: &str, text: &str) -> bool {
        matches(pattern.as_bytes(), text.as_bytes(), &mut STEPS_MAX.clone())
    }

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text) in [
            ("*", ""),
            ("*", "anything"),
            ("", ""),
            ("h?llo", "hello"),
            ("h*llo", "heeeello"),
            ("h[ae]llo", "hallo"),
            ("h[^e]llo", "hallo"),
            ("h[a-b]llo", "hbllo"),
            ("h[b-a]llo", "hallo"),
            ("a\\*b", "a*b"),
            ("[\\]]", "]"),
            ("[abc", "c"),
            ("a**b*", "axxb"),
            ("*a*b*c", "aabbabcc"),
            ("\\", "\\"),
            ("[^]x", "ax"),
        ] {
            assert!(is_match(pattern, text), "{pattern} matches {text}");
        }
        for (pattern, text) in [
            ("", "a"),
            ("a", ""),
            ("h?llo", "hllo"),
            ("h[^e]llo", "hello"),
            ("a\\*b", "axb"),
            ("*a*b*c", "aabbabccd"),
            ("?", ""),
            ("[]", "a"),
            ("**", ""),
        ] {
            assert!(!is_match(pattern, text), "{pattern} does not match {text}");
        }
    }

    #[test]
    fn work_is_bounded() {
        let text = "a".repeat(64 << 10);
        let mut steps = STEPS_MAX;
        assert!(!matches(
            &[b"*a".repeat(30_000), b"b".to_vec()].concat(),
            text.as_bytes(),
            &mut steps
        ));
        let mut steps = STEPS_MAX;
        assert!(!matches(
            &[b"*".to_vec(), b"a".repeat(30_000), b"b".to_vec()].concat(),
            text.as_bytes(),
            &mut steps
        ));
        assert_eq!(steps, 0);
    }
}
