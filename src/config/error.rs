//! Configuration errors. Each is one line that names the flag.

/// An invalid flag or combination of flags.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A value cannot be understood.
    #[error("{flag}: {reason}")]
    Invalid {
        /// The flag.
        flag: &'static str,
        /// The reason why its value is invalid.
        reason: String,
    },
    /// The address could be reached by others, and nothing protects it.
    #[error(
        "--host {0} is not a loopback address. There is no TLS or authentication, so anyone who \
         can reach the ports can read and write all data; set --tls-cert-file, --tls-key-file and \
         --tls-ca-cert-file for peers and --requirepass or --aclfile for clients, or pass \
         --insecure-listen to allow this"
    )]
    Exposed(String),
}

pub fn invalid(flag: &'static str, reason: impl Into<String>) -> ConfigError {
    ConfigError::Invalid { flag, reason: reason.into() }
}
