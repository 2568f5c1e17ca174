//! Paths that start at the home directory. No shell expands them in a configuration file, in a
//! service's environment or after `--flag=`.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Returns the parser of every flag that takes a path.
pub fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(expand)
}

pub(crate) fn expand(path: PathBuf) -> Result<PathBuf, &'static str> {
    let mut parts = path.iter();
    let first = parts.next().and_then(|first| first.to_str()).unwrap_or_default();
    let rest = parts.as_path();
    let has_rest = rest != Path::new("");
    // Earlier releases took the name literally, so a node may have its data there.
    if !first.starts_with(['~', '$']) || path.exists() {
        return Ok(path);
    }
    if matches!(first, "~" | "$HOME" | "${HOME}") {
        let home =
            std::env::home_dir().ok_or("the home directory is unknown; give the full path")?;
        return Ok(if has_rest { home.join(rest) } else { home });
    }
    if first.starts_with('$') || has_rest {
        return Err("only ~ and $HOME are expanded; give the full path, or begin it with ./");
    }
    Ok(path)
}
