//! The location of an archive or a backup: a path, a `file://` URL or an `s3://` URL.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use percent_encoding::percent_decode_str;

/// Where an archive or a backup is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A local directory or file.
    Path(PathBuf),
    /// A prefix or an object in an S3 bucket.
    S3 {
        /// The bucket's name.
        bucket: String,
        /// The key or prefix, without a slash at either end. It may be empty.
        prefix: String,
    },
}

impl Location {
    /// Parses a path or a URL. An unknown scheme is an error, which does not quote the input.
    pub fn parse(text: &OsStr) -> Result<Self, String> {
        let lossy = text.to_string_lossy();
        let is_scheme = |scheme: &str| {
            let is_allowed = |it: char| it.is_ascii_alphanumeric() || "+-.".contains(it);
            scheme.starts_with(|it: char| it.is_ascii_alphabetic())
                && scheme.chars().all(is_allowed)
        };
        let Some((scheme, rest)) = lossy.split_once(':').filter(|(it, _)| is_scheme(it)) else {
            return match text.is_empty() {
                true => Err("expected a path or s3://BUCKET/PREFIX".to_owned()),
                false => Ok(Self::Path(text.into())),
            };
        };
        match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix("//")) {
            ("s3", Some(rest)) => parse_s3(rest),
            ("s3", None) if !Path::new(text).exists() => {
                Err("expected s3://BUCKET/PREFIX, with two slashes".to_owned())
            }
            ("file", Some(rest)) => parse_file(rest.strip_prefix("localhost").unwrap_or(rest)),
            ("file", None) if rest.starts_with('/') => parse_file(rest),
            (_, None) => Ok(Self::Path(text.into())),
            (scheme, Some(_)) => Err(format!(
                "{scheme}:// is not supported; give a path or s3://BUCKET/PREFIX, and the address \
                 of an S3-compatible store with --archive-endpoint"
            )),
        }
    }

    /// Returns the location at a relative path in this directory or prefix.
    pub fn join(&self, path: &str) -> Self {
        match self {
            Self::Path(dir) => Self::Path(dir.join(path)),
            Self::S3 { bucket, prefix } => {
                let prefix = format!("{prefix}/{path}").trim_start_matches('/').to_owned();
                Self::S3 { bucket: bucket.clone(), prefix }
            }
        }
    }

    /// Returns the location whose name is this one's, followed by `suffix`.
    #[must_use]
    pub fn with_suffix(&self, suffix: &str) -> Self {
        match self {
            Self::Path(path) => {
                let mut name = path.components().as_path().as_os_str().to_owned();
                name.push(suffix);
                Self::Path(name.into())
            }
            Self::S3 { bucket, prefix } => {
                Self::S3 { bucket: bucket.clone(), prefix: format!("{prefix}{suffix}") }
            }
        }
    }

    /// Returns the path of a local location.
    #[must_use]
    pub fn as_path(&self) -> Option<&Path> {
        match self {
            Self::Path(path) => Some(path),
            Self::S3 { .. } => None,
        }
    }
}

fn parse_file(path: &str) -> Result<Location, String> {
    if !path.starts_with('/') {
        return Err("expected file:///PATH, with three slashes".to_owned());
    }
    Ok(Location::Path(OsString::from_vec(percent_decode_str(path).collect()).into()))
}

fn parse_s3(rest: &str) -> Result<Location, String> {
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    if !bucket.starts_with(|it: char| it.is_ascii_alphanumeric()) || !bucket.chars().all(is_allowed)
    {
        return Err("expected s3://BUCKET/PREFIX; the store's address and the credentials have \
                    flags of their own, such as --archive-endpoint"
            .to_owned());
    }
    if prefix.contains('?') {
        return Err("the URL takes no options; use flags such as --archive-endpoint".to_owned());
    }
    let prefix = object_store::path::Path::parse(prefix.trim_matches('/'))
        .map_err(|_| "the prefix has an empty part, '.', '..' or a control character")?;
    Ok(Location::S3 { bucket: bucket.to_owned(), prefix: prefix.into() })
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text.as_ref())
    }
}

impl From<PathBuf> for Location {
    fn from(path: PathBuf) -> Self {
        Self::Path(path)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => path.display().fmt(f),
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_never_taken_for_paths() {
        for (text, shown) in [
            ("S3://bucket/a/b/", "s3://bucket/a/b"),
            ("s3://bucket", "s3://bucket"),
            ("file:///var/a%20b", "/var/a b"),
            ("file://localhost/var", "/var"),
            ("backup-12:00", "backup-12:00"),
            ("./gs://x", "./gs://x"),
        ] {
            assert_eq!(text.parse::<Location>().unwrap().to_string(), shown);
        }
        let invalid = "gs://b https://b/x s3:/b s3:// s3:///x s3://id:secret@b s3://b:9000/x \
                       s3://b/../x s3://b/x?region=y file://host/x";
        for text in invalid.split(' ').chain([""]) {
            assert!(!text.parse::<Location>().unwrap_err().contains("secret"), "{text}");
        }
    }
}
