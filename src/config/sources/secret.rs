//! Passwords: a type that never prints its value, reading a password from a flag or a file, and
//! redacting credentials in URLs from messages.

use std::cmp::Reverse;
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use clap::builder::{OsStringValueParser, TypedValueParser};
use raftkv_support::text::{decode, read_at_most, shown_path};

use crate::error::{ConfigError, invalid};

const FILE_BYTES_MAX: usize = 4096;

/// A password. `Debug` does not show it.
#[derive(Clone)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// Returns the password in clear. It must not be logged.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Returns the parser for a flag. It accepts any value, because clap quotes those it refuses.
    pub(crate) fn parser() -> impl TypedValueParser<Value = Self> {
        OsStringValueParser::new().map(|text| Self(text.into_vec()))
    }

    /// Reads a text file, without the white space around the password.
    fn read(path: &Path) -> Result<Self, String> {
        let bytes = read_at_most(path, FILE_BYTES_MAX as u64 + 1)
            .map_err(|error| format!("cannot read {}: {error}", shown_path(path)))?;
        if bytes.len() > FILE_BYTES_MAX {
            return Err(format!("{} is larger than {FILE_BYTES_MAX} bytes", path.display()));
        }
        match decode(&bytes).trim_ascii() {
            [] => Err(format!("{} is empty; write the password to it", path.display())),
            text if text.contains(&b'\n') || text.contains(&0) => {
                Err(format!("{} must have one line of text: the password", path.display()))
            }
            password => Ok(Self(password.to_vec())),
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Secret(..)")
    }
}

/// A password flag and its file variant, each with its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PasswordFlags<'a> {
    pub(crate) literal: (&'static str, Option<&'a Secret>),
    pub(crate) file: (&'static str, Option<&'a Path>),
}

impl PasswordFlags<'_> {
    /// Returns the password. Either flag overrides the variable of the other.
    pub(crate) fn resolve(self) -> Result<Option<Secret>, ConfigError> {
        let ((flag, literal), (file_flag, file)) = (self.literal, self.file);
        let (literal, file) = match (literal, file, self.given_as_flags()) {
            (Some(_), Some(_), [true, false]) => (literal, None),
            (Some(_), Some(_), [false, true]) => (None, file),
            _ => (literal, file),
        };
        match (literal, file) {
            (Some(_), Some(_)) => Err(invalid(flag, format!("cannot be used with {file_flag}"))),
            (Some(password), None) if password.0.is_empty() => Err(invalid(flag, "is empty")),
            (None, Some(path)) => Secret::read(path).map(Some).map_err(|it| invalid(file_flag, it)),
            _ => Ok(literal.cloned()),
        }
    }

    /// Returns for both flags whether they have a value that is not from the environment.
    pub(crate) fn given_as_flags(self) -> [bool; 2] {
        let literal = self.literal.1.map(|password| OsStr::from_bytes(&password.0));
        let flags = [(self.literal.0, literal), (self.file.0, self.file.1.map(Path::as_os_str))];
        flags.map(|(flag, value)| {
            let variable = format!("RAFTKV{}", flag[1..].replace('-', "_").to_uppercase());
            value.is_some() && value != std::env::var_os(variable).as_deref()
        })
    }
}

/// Redacts from `message` the credentials in `input`, which is a value or `--flag=VALUE`: the text
/// before the last `@` of an address, a URL's query, and the value of `password=`.
pub fn hide_credentials(mut message: String, input: &str) -> String {
    let value = input.split_once('=').filter(|_| input.starts_with("--")).map_or(input, |it| it.1);
    if value.starts_with(['/', '.']) {
        return message;
    }
    let (user, query) = (value.rsplit_once('@'), value.split_once('?'));
    let user = user.map_or("", |(user, _)| user);
    // A parser may quote an item of a list, or the text after `ID=`, or change the scheme.
    let items = [user].into_iter().chain(user.split(','));
    let parts = items.flat_map(|item| {
        item.match_indices('=').map(|(at, _)| at + 1).chain([0]).map(move |at| &item[at..])
    });
    let mut parts =
        Vec::from_iter(parts.map(|it| it.split_once("://").map_or(it, |it| it.1).trim()));
    parts.sort_by_key(|part| Reverse(part.len()));
    let mut hide = |before: &str, secret: &str, after: &str| {
        let quoted = format!("{secret:?}");
        for form in [secret, &quoted[1..quoted.len() - 1]].into_iter().filter(|it| !it.is_empty()) {
            message =
                message.replace(&format!("{before}{form}{after}"), &format!("{before}...{after}"));
        }
    };
    // A comma in a password ends an item, which is then quoted without its `@`.
    let ends: &[&str] = if user.contains(',') { &["@", "\"", "'"] } else { &["@"] };
    for part in parts {
        ends.iter().for_each(|end| hide("", part, end));
    }
    if let Some((_, query)) = query.filter(|(address, _)| address.contains(':')) {
        hide("?", query.trim_end(), "");
    }
    if let Some((_, rest)) = value.split_once("password=") {
        hide("password=", rest.split(',').next().unwrap_or(rest), "");
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_file_has_one_line_and_white_space_around_it_is_ignored() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            Secret::read(file.path()).map(|secret| String::from_utf8(secret.0).unwrap())
        };
        for text in ["a b", " a b \n", "a b\r\n", "a b\r", "a b\n \n", "\u{feff}a b\n"] {
            assert_eq!(read(text).as_deref(), Ok("a b"));
        }
        std::fs::write(&file, b"\xff\xfea\0\r\0\n\0").unwrap();
        assert_eq!(Secret::read(file.path()).unwrap().0, b"a");
        assert!(read("a\nb").unwrap_err().contains("one line"));
        for text in ["", "\n", "\r\n"] {
            assert!(read(text).unwrap_err().contains("is empty"));
        }
        assert!(Secret::read(Path::new("/dev/zero")).unwrap_err().contains("larger"));
    }
}
