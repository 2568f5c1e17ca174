//! The user and password with which the command-line tools and `--join` call the HTTP API.

use std::path::PathBuf;

use crate::error::{ConfigError, invalid};
use crate::sources::environment::unless_empty;
use crate::sources::secret::{PasswordFlags, Secret};

/// A user's name and password.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub user: String,
    pub password: Secret,
}

impl Credentials {
    pub fn of_default_user(password: Secret) -> Self {
        Self { user: "default".to_owned(), password }
    }
}

#[derive(Clone, Debug, Default, clap::Args)]
pub struct CredentialsArgs {
    /// User as whom to call the cluster's HTTP API [default: default]
    #[arg(long, global = true, env = unless_empty("RAFTKV_USER"), value_name = "NAME")]
    #[arg(help_heading = HEADING)]
    user: Option<String>,
    /// Password of --user. It is erased from the process list at start-up
    #[arg(long, global = true, env = unless_empty("RAFTKV_PASSWORD"), hide_env_values = true)]
    #[arg(value_name = "PASSWORD", value_parser = Secret::parser(), allow_hyphen_values = true)]
    #[arg(help_heading = HEADING)]
    password: Option<Secret>,
    /// File that contains the password of --user
    #[arg(long, global = true, env = unless_empty("RAFTKV_PASSWORD_FILE"), value_name = "FILE")]
    #[arg(help_heading = HEADING)]
    password_file: Option<PathBuf>,
}

const HEADING: &str = "Credentials for a running cluster";

impl CredentialsArgs {
    /// Returns the credentials, if any. `fallback` is the password of the user `default`.
    pub fn check(&self, fallback: Option<&Secret>) -> Result<Option<Credentials>, ConfigError> {
        let fallback = fallback.filter(|_| self.user.as_ref().is_none_or(|it| it == "default"));
        match (self.user.clone(), self.password().resolve()?.or(fallback.cloned())) {
            (Some(user), _) if user.contains(':') => {
                Err(invalid("--user", "cannot contain ':'; give the password with --password"))
            }
            (Some(user), Some(password)) => Ok(Some(Credentials { user, password })),
            (Some(_), None) => {
                Err(invalid("--user", "needs --password, --password-file or RAFTKV_PASSWORD"))
            }
            (None, password) => Ok(password.map(Credentials::of_default_user)),
        }
    }

    /// Refuses a password flag on a node that joins nothing: it would protect nothing. Variables
    /// may be meant for the tools.
    pub(crate) fn check_unused(&self) -> Result<(), ConfigError> {
        let reason = "is only used by --join, or by --auto-join on a node with users; to make \
                      clients authenticate, use --requirepass";
        match self.password().given_as_flags() {
            [true, _] => Err(invalid("--password", reason)),
            [_, true] => Err(invalid("--password-file", reason)),
            _ => Ok(()),
        }
    }

    fn password(&self) -> PasswordFlags<'_> {
        PasswordFlags {
            literal: ("--password", self.password.as_ref()),
            file: ("--password-file", self.password_file.as_deref()),
        }
    }
}
