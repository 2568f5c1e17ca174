//! The addresses and credentials of the Redis servers that `raftkv import` reads.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;

use super::environment::unless_empty;
use super::secret::{PasswordFlags, Secret};
use crate::error::{ConfigError, invalid};

const HEADING: &str = "Access to a running source";
const DEFAULT_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

#[derive(Clone, Debug, clap::Args)]
pub struct SourceArgs {
    /// User on the source, unless the URL names one
    #[arg(long, env = unless_empty("RAFTKV_SOURCE_USER"), value_name = "NAME")]
    #[arg(help_heading = HEADING)]
    source_user: Option<String>,
    /// Password on the source, unless the URL has one. Either is erased from the process list at
    /// start-up
    #[arg(long, env = unless_empty("RAFTKV_SOURCE_PASSWORD"), hide_env_values = true)]
    #[arg(value_name = "PASSWORD", value_parser = Secret::parser(), allow_hyphen_values = true)]
    #[arg(help_heading = HEADING)]
    source_password: Option<Secret>,
    /// File that contains the password on the source
    #[arg(long, env = unless_empty("RAFTKV_SOURCE_PASSWORD_FILE"), value_name = "FILE")]
    #[arg(help_heading = HEADING)]
    source_password_file: Option<PathBuf>,
    /// CA certificates (PEM) that verify a rediss:// source [default: those of the system]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    pub source_cacert: Option<PathBuf>,
    /// Client certificate (PEM), if the source requires one
    #[arg(long, value_name = "FILE", requires = "source_key", help_heading = HEADING)]
    pub source_cert: Option<PathBuf>,
    /// Private key (PEM) of that certificate
    #[arg(long, value_name = "FILE", requires = "source_cert", help_heading = HEADING)]
    pub source_key: Option<PathBuf>,
    /// Accept a certificate from --source-cacert that does not name the source's host
    #[arg(long, requires = "source_cacert", help_heading = HEADING)]
    pub source_skip_hostname_check: bool,
    /// The name under which the source offers PSYNC, if it has renamed that command
    #[arg(long, env = unless_empty("RAFTKV_SOURCE_PSYNC_COMMAND"), hide_env_values = true)]
    #[arg(value_name = "NAME", help_heading = HEADING)]
    pub source_psync_command: Option<String>,
    /// The master to import, if the URL is that of a Sentinel that monitors several
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    source_sentinel_master: Option<String>,
    /// User on the Sentinels
    #[arg(long, env = unless_empty("RAFTKV_SOURCE_SENTINEL_USER"), value_name = "NAME")]
    #[arg(help_heading = HEADING)]
    source_sentinel_user: Option<String>,
    /// Password on the Sentinels [default: none, or that of the source if they need one]
    #[arg(long, env = unless_empty("RAFTKV_SOURCE_SENTINEL_PASSWORD"), hide_env_values = true)]
    #[arg(value_name = "PASSWORD", value_parser = Secret::parser(), allow_hyphen_values = true)]
    #[arg(help_heading = HEADING)]
    source_sentinel_password: Option<Secret>,
}

/// A user and a password, each optional. It has no `Debug`, because of the password.
#[derive(Clone, Default)]
pub struct Login {
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
}

/// Where an import first connects, and how.
pub struct SourceAddress {
    /// Hosts and ports. There is one, unless they are Sentinels. An IPv6 address has no brackets.
    pub servers: Vec<(String, u16)>,
    pub uses_tls: bool,
    pub login: Login,
    /// Whether the URL or a flag says that the servers are Sentinels.
    pub is_sentinel: bool,
    pub sentinel_master: Option<String>,
    pub sentinel_login: Login,
}

fn wrong(problem: &str) -> ConfigError {
    invalid("the source URL", problem)
}

fn parse_server(authority: &str, default_port: u16) -> Result<(String, u16), ConfigError> {
    let (host, port) = match authority.rsplit_once(':').filter(|it| !it.1.ends_with(']')) {
        Some((host, port)) => (host, port.parse().map_err(|_| wrong("has an invalid port"))?),
        None => (authority, default_port),
    };
    let host = host.trim_matches(['[', ']']).to_owned();
    if host.is_empty() || !host.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(wrong("has no valid host"));
    }
    Ok((host, port))
}

/// Returns the master's name in the end of a Sentinel URL: `/NAME`, or Lettuce's `#NAME`.
fn parse_master(path: &str) -> Result<Option<String>, ConfigError> {
    let name = match path.split_once('#') {
        Some(("" | "/" | "/0", name)) => name,
        _ => path.strip_prefix('/').unwrap_or(path).trim_end_matches("/0"),
    };
    if name.contains(['/', '?', '#']) {
        return Err(wrong("must end after the master's name: an import copies all databases"));
    }
    Ok((!name.is_empty()).then(|| percent_decode_str(name).decode_utf8_lossy().into_owned()))
}

impl SourceArgs {
    /// Parses `redis[s]://[[USER]:PASSWORD@]HOST[:PORT]`, or the same with `redis[s]+sentinel://`,
    /// several hosts and `/MASTER`. No error quotes the URL.
    pub fn address(&self, url: &str) -> Result<SourceAddress, ConfigError> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        let base = scheme.strip_suffix("+sentinel").or(scheme.strip_suffix("-sentinel"));
        let is_sentinel = base.is_some() || scheme == "sentinel";
        let uses_tls = match base.unwrap_or(&scheme) {
            "redis" | "valkey" | "sentinel" => {
                self.source_cacert.is_some() || self.source_cert.is_some()
            }
            "rediss" | "valkeys" => true,
            _ => {
                return Err(wrong(
                    "must start with redis://, rediss:// or redis+sentinel://, or for a backup or \
                     an archive with s3:// or file://",
                ));
            }
        };
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let master = match path {
            _ if is_sentinel => parse_master(path)?,
            "" | "/" | "/0" => None,
            _ => return Err(wrong("must end after the port: an import copies all databases")),
        };
        if !is_sentinel && authority.contains(',') {
            return Err(wrong("must have one host; the other nodes of a Redis Cluster are found"));
        }
        let port = if is_sentinel { SENTINEL_PORT } else { DEFAULT_PORT };
        let servers = authority.split(',').map(|server| parse_server(server, port));
        let sentinel_master = master.or(self.source_sentinel_master.clone());
        Ok(SourceAddress {
            servers: servers.collect::<Result<_, _>>()?,
            uses_tls,
            login: self.login(credentials)?,
            is_sentinel: is_sentinel || sentinel_master.is_some(),
            sentinel_master,
            sentinel_login: Login {
                user: self.source_sentinel_user.clone().map(String::into_bytes),
                password: self.source_sentinel_password.as_ref().map(|it| it.expose().to_vec()),
            },
        })
    }

    fn login(&self, credentials: &str) -> Result<Login, ConfigError> {
        let flags = PasswordFlags {
            literal: ("--source-password", self.source_password.as_ref()),
            file: ("--source-password-file", self.source_password_file.as_deref()),
        };
        let given = flags.resolve()?.map(|secret| secret.expose().to_vec());
        // As for redis-cli, a single word is the password, unless a flag gives that.
        let single = if given.is_some() { (credentials, "") } else { ("", credentials) };
        let (user, password) = credentials.split_once(':').unwrap_or(single);
        let decode = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect());
        let user = decode(user).or(self.source_user.clone().map(String::into_bytes));
        Ok(Login { user, password: decode(password).or(given) })
    }
}
