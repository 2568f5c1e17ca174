//! Finds the ends of RESP2 and RESP3 values in a stream, without decoding or recursion.

use crate::protocol::Malformed;

/// The position within one top-level value, whose bytes may arrive and leave in pieces.
#[derive(Debug, Default)]
pub(crate) struct ValueScanner {
    /// The bytes of the input that belong to the value.
    pub(crate) scanned: usize,
    /// The nested values that have not begun, and the missing bytes of the current string.
    values_left: u64,
    bytes_left: u64,
}

impl ValueScanner {
    pub(crate) fn is_within_value(&self) -> bool {
        self.values_left > 0 || self.bytes_left > 0
    }

    /// Continues in an input that begins with the `scanned` bytes. Returns whether the value is
    /// complete. The caller resets `scanned` when it removes those bytes.
    pub(crate) fn scan(&mut self, input: &[u8]) -> Result<bool, Malformed> {
        let mut has_begun = self.is_within_value();
        loop {
            let taken = self.bytes_left.min((input.len() - self.scanned) as u64);
            (self.scanned, self.bytes_left) =
                (self.scanned + taken as usize, self.bytes_left - taken);
            if has_begun && !self.is_within_value() {
                return Ok(true);
            }
            let Some(line) = first_line(&input[self.scanned..]) else { return Ok(false) };
            let nested = match line[0] {
                b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => 0,
                b'$' | b'=' | b'!' => {
                    self.bytes_left = length(line)?.map_or(0, |bytes| bytes + 2);
                    0
                }
                b'*' | b'~' | b'>' => length(line)?.unwrap_or(0),
                b'%' => 2 * length(line)?.unwrap_or(0),
                // Attributes precede the value that they describe.
                b'|' => 2 * length(line)?.unwrap_or(0) + 1,
                _ => return Err(Malformed),
            };
            self.values_left = self.values_left.saturating_sub(1).saturating_add(nested);
            (self.scanned, has_begun) = (self.scanned + line.len(), true);
        }
    }
}

fn first_line(input: &[u8]) -> Option<&[u8]> {
    input.iter().position(|byte| *byte == b'\n').map(|end| &input[..=end])
}

/// Returns the number after a line's type. `None` is RESP2's null.
fn length(line: &[u8]) -> Result<Option<u64>, Malformed> {
    match line[1..].trim_ascii_end() {
        b"-1" => Ok(None),
        digits if (1..=15).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit) => {
            Ok(Some(digits.iter().fold(0, |sum, digit| sum * 10 + u64::from(digit - b'0'))))
        }
        _ => Err(Malformed),
    }
}

/// Returns the bulk strings of an encoded value, at any depth. For a command, these are its words.
pub fn strings(mut encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        loop {
            let line = first_line(encoded)?;
            encoded = &encoded[line.len()..];
            if let (b'$', Ok(Some(bytes))) = (line[0], length(line)) {
                let (string, rest) = encoded.split_at_checked(bytes as usize)?;
                encoded = rest.get(2..)?;
                return Some(string);
            }
        }
    })
}
