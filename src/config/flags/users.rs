//! The flags that define users: `--requirepass` and `--aclfile`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::error::{ConfigError, invalid};
use crate::sources::environment::unless_empty;
use crate::sources::secret::{PasswordFlags, Secret};

/// The users that a node is started with.
#[derive(Clone, Debug, Default)]
pub struct UsersConfig {
    /// The password of the user `default`.
    pub requirepass: Option<Secret>,
    /// A Redis ACL file. It has not been read yet.
    pub acl_file: Option<PathBuf>,
    /// Whether passwords are the only access control: the node listens beyond loopback, without
    /// `--insecure-listen` and without requiring client certificates.
    pub is_protected: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub struct UsersArgs {
    /// Password of the user "default". It is erased from the process list at start-up
    #[arg(long, env = unless_empty("RAFTKV_REQUIREPASS"), hide_env_values = true)]
    #[arg(value_name = "PASSWORD", value_parser = Secret::parser(), allow_hyphen_values = true)]
    requirepass: Option<Secret>,
    /// File that contains the password of the user "default"
    #[arg(long, env = unless_empty("RAFTKV_REQUIREPASS_FILE"), value_name = "FILE")]
    requirepass_file: Option<PathBuf>,
    /// Redis ACL file with the users to create
    #[arg(long, env = unless_empty("RAFTKV_ACLFILE"), value_name = "FILE")]
    aclfile: Option<PathBuf>,
}

impl UsersArgs {
    /// Reads the password file. The result is not yet protected.
    pub fn check(&self) -> Result<UsersConfig, ConfigError> {
        let password = PasswordFlags {
            literal: ("--requirepass", self.requirepass.as_ref()),
            file: ("--requirepass-file", self.requirepass_file.as_deref()),
        };
        let (requirepass, acl_file) = (password.resolve()?, self.aclfile.clone());
        let literal = self.requirepass.as_ref().map(Secret::expose);
        let in_force = literal.filter(|_| literal == requirepass.as_ref().map(Secret::expose));
        if let Some(cause) = in_force.and_then(mistake_in_password) {
            let reason = format!(
                "{cause}, so others could guess it. Give the password itself, or write it to a \
                 file and name that with --requirepass-file"
            );
            return Err(invalid("--requirepass", reason));
        }
        Ok(UsersConfig { requirepass, acl_file, is_protected: false })
    }

    /// Returns the password file, if it is the only source and another process can read it again.
    pub fn reusable_password_file(&self) -> Option<&Path> {
        let file = self.requirepass_file.as_deref().filter(|_| self.requirepass.is_none());
        file.filter(|path| path.is_file() && !path.starts_with("/dev"))
    }
}

/// Returns why a value is not the password that was meant, if it is not. It never quotes the value.
fn mistake_in_password(value: &[u8]) -> Option<&'static str> {
    const UNEXPANDED: &str = "is a variable that was not expanded";
    let is_name = |name: &[u8]| {
        name.iter().all(|it| it.is_ascii_uppercase() || *it == b'_')
            || name.contains(&b'_')
                && name.iter().all(|it| it.is_ascii_alphanumeric() || *it == b'_')
    };
    let path = Path::new(OsStr::from_bytes(value));
    let is_in_directory = || path.parent().is_some_and(|dir| dir != Path::new("/") && dir.is_dir());
    match value.trim_ascii() {
        b"" | b"\"\"" | b"''" => Some("is blank"),
        [b'-', b'-', b'a'..=b'z', ..] => Some("is the name of a flag"),
        [b'$', b'{' | b'(', .., b'}' | b')'] | [b'{', b'{', .., b'}', b'}'] => Some(UNEXPANDED),
        [b'$', name @ ..] if is_name(name) => Some(UNEXPANDED),
        [b'/' | b'.', ..] if path.is_file() || is_in_directory() => Some("is the path of a file"),
        _ if value.contains(&b'/') && path.is_file() || path.starts_with("/run/secrets") => {
            Some("is the path of a file")
        }
        _ => None,
    }
}
