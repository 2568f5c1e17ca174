//! Text that operators write: decodes their files, whichever editor or shell has saved them,
//! formats file paths for errors, and warns about suspicious settings.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::UTF_8;

pub mod inline;
pub mod setting_mistakes;

/// Reads the first `bytes_max` bytes of a file, or all of a shorter one.
pub fn read_at_most(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the path of a file with secrets, for an error. An operator may have given the content in
/// its place, so a name that does not exist is shown only if it looks like a path.
#[must_use]
pub fn shown_path(path: &Path) -> String {
    let text = path.to_string_lossy();
    let extension = path.extension().unwrap_or_default().as_encoded_bytes();
    let has_path_form = text.starts_with(['/', '.'])
        || path.parent().is_some_and(Path::is_dir)
        || !extension.is_empty() && extension.iter().all(u8::is_ascii_lowercase);
    let has_content_form = text.contains(['\n', '+', '=', '>']);
    if has_path_form && !has_content_form || path.exists() {
        return text.into_owned();
    }
    "(name not shown, because it may be a secret; give a path, not the content)".to_owned()
}

/// Removes a byte order mark, and converts UTF-16 that has one (Windows PowerShell writes it) to
/// UTF-8. Other bytes, and invalid UTF-16, are returned unchanged.
#[must_use]
pub fn decode(bytes: &[u8]) -> Vec<u8> {
    match UTF_8.decode(bytes) {
        (text, _, false) => text.into_owned().into_bytes(),
        // The decoder has replaced some bytes, which would change a password in Latin-1.
        (_, _, true) => without_mark(bytes).to_vec(),
    }
}

/// As [`decode`], and ends every line with LF instead of CR LF or CR. A file that was concatenated
/// from several also loses their UTF-8 byte order marks.
#[must_use]
pub fn decode_lines(bytes: &[u8]) -> Vec<u8> {
    let text = decode(bytes);
    let mut output = Vec::with_capacity(text.len());
    for line in text.split(|byte| *byte == b'\n') {
        for line in line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == b'\r') {
            output.extend_from_slice(without_mark(line));
            output.push(b'\n');
        }
    }
    output.pop();
    output
}

fn without_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_and_line_ends_give_the_same_text() {
        for text in ["é\n\nb\n", "é\r\n\r\nb\r\n", "é\r\rb\n", "\u{feff}é\n\n\u{feff}b\n"] {
            assert_eq!(decode_lines(text.as_bytes()), "é\n\nb\n".as_bytes(), "{text:?}");
        }
        for encode in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = "\u{feff}é\r\nb".encode_utf16().flat_map(encode).collect();
            assert_eq!(decode_lines(&file), "é\nb".as_bytes());
        }
        assert_eq!(decode(b"\xff\xfe\x00\xd8"), b"\xff\xfe\x00\xd8");
    }

    #[test]
    fn invalid_bytes_are_not_replaced() {
        assert_eq!(decode(b"caf\xe9"), b"caf\xe9");
        assert_eq!(decode(b"\xef\xbb\xbfcaf\xe9"), b"caf\xe9");
        assert_eq!(decode(b"\xff\xfea\0b"), b"\xff\xfea\0b");
    }
}
