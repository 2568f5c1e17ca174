//! The S3 client. It reads no credentials on its own, and asks a metadata service only if told to.

use std::fmt;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{BackoffConfig, Certificate, ClientOptions, RetryConfig};
use rustls::pki_types::CertificateDer;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Callers report a failure, or try again later, so the client gives up soon.
const RETRIES: usize = 3;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// How to reach an S3-compatible store.
#[derive(Clone, Debug)]
pub(crate) struct S3Settings {
    /// `None` is AWS.
    pub(crate) endpoint: Option<String>,
    pub(crate) region: String,
    pub(crate) credentials: Credentials,
    /// The authorities to trust beside the system's.
    pub(crate) authorities: Vec<CertificateDer<'static>>,
}

/// The source of the credentials that sign requests.
#[derive(Clone)]
pub(crate) enum Credentials {
    Static {
        id: String,
        secret: String,
        token: Option<String>,
    },
    /// A token file that AWS STS exchanges for the credentials of a role.
    WebIdentity {
        token_file: String,
        role: String,
    },
    /// The metadata service of the container or the machine.
    Instance,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(..)")
    }
}

impl S3Settings {
    pub(super) fn client(&self, bucket: &str) -> Result<AmazonS3, String> {
        // reqwest takes the process' provider. An embedding program may have installed its own.
        #[allow(deprecated, reason = "ring is the only cryptography library of this program")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let backoff = BackoffConfig::default();
        let retry = RetryConfig { backoff, max_retries: RETRIES, retry_timeout: RETRY_TIMEOUT };
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(&self.region)
            .with_client_options(self.options())
            .with_retry(retry);
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let settings = match self.credentials.clone() {
            Credentials::Static { id, secret, token } => vec![
                (Key::AccessKeyId, Some(id)),
                (Key::SecretAccessKey, Some(secret)),
                (Key::Token, token),
            ],
            Credentials::WebIdentity { token_file, role } => vec![
                (Key::WebIdentityTokenFile, Some(token_file)),
                (Key::RoleArn, Some(role)),
                (Key::RoleSessionName, variable("AWS_ROLE_SESSION_NAME")),
                (Key::StsEndpoint, variable("AWS_ENDPOINT_URL_STS")),
            ],
            Credentials::Instance => [
                (Key::ContainerCredentialsRelativeUri, "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"),
                (Key::ContainerCredentialsFullUri, "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
                (Key::ContainerAuthorizationTokenFile, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
                (Key::MetadataEndpoint, "AWS_EC2_METADATA_SERVICE_ENDPOINT"),
            ]
            .map(|(key, name)| (key, variable(name)))
            .into(),
        };
        let given = settings.into_iter().filter_map(|(key, value)| Some((key, value?)));
        let builder = given.fold(builder, |builder, (key, value)| builder.with_config(key, value));
        builder.build().map_err(|error| error.to_string())
    }

    fn options(&self) -> ClientOptions {
        let is_plain = self.endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
        // reqwest's own loader fails on a system without certificates, even for plain HTTP.
        let options = ClientOptions::new()
            .with_timeout(REQUEST_TIMEOUT)
            .with_allow_http(is_plain)
            .with_no_system_certificates(true);
        let system = rustls_native_certs::load_native_certs().certs;
        let is_usable =
            |it: &&CertificateDer<'_>| rustls::RootCertStore::empty().add((*it).clone()).is_ok();
        let roots = system.iter().filter(is_usable).chain(&self.authorities);
        roots
            .filter_map(|root| Certificate::from_der(root).ok())
            .fold(options, ClientOptions::with_root_certificate)
    }
}
