//! The credentials and TLS settings with which the HTTP API is called.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use raftkv_config::flags::credentials::Credentials;
use raftkv_tls::node::NodeTls;
use rustls::ClientConfig;

use crate::ErrorCode;

/// The source of the TLS settings.
#[derive(Clone, Debug)]
pub enum Trust {
    Fixed(Arc<ClientConfig>),
    /// A node's own files, which may be reloaded between two calls.
    Node(Arc<NodeTls>),
}

#[derive(Clone, Debug, Default)]
pub struct Access {
    pub credentials: Option<Credentials>,
    pub trust: Option<Trust>,
}

impl Access {
    pub(crate) fn tls(&self) -> Option<Arc<ClientConfig>> {
        Some(match self.trust.as_ref()? {
            Trust::Fixed(config) => Arc::clone(config),
            Trust::Node(tls) => Arc::clone(&tls.current().to_http),
        })
    }

    /// Returns the header for HTTP Basic authentication (RFC 7617).
    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        let Credentials { user, password } = self.credentials.as_ref()?;
        let encoded = STANDARD.encode([user.as_bytes(), b":", password.expose()].concat());
        let mut header =
            HeaderValue::try_from(format!("Basic {encoded}")).expect("base64 is valid in a header");
        header.set_sensitive(true);
        Some(header)
    }

    /// Returns the next step after an error response about authentication.
    pub(crate) fn advice(&self, code: &str) -> Option<String> {
        let user = self.credentials.as_ref().map(|credentials| credentials.user.as_str());
        Some(match (ErrorCode::parse(code)?, user) {
            (ErrorCode::Unauthorized, None) => {
                "give --user, and --password-file, --password or RAFTKV_PASSWORD".to_owned()
            }
            (ErrorCode::Unauthorized, Some(user)) => {
                format!("check --user ({user:?}) and its password, and that the user is enabled")
            }
            (ErrorCode::Forbidden, _) => "use an admin user (--user)".to_owned(),
            (ErrorCode::TooManyAttempts, _) => "check the password, and retry later".to_owned(),
            (ErrorCode::TlsRequired, _) => "give the CA's certificate with --cacert".to_owned(),
            _ => return None,
        })
    }
}
