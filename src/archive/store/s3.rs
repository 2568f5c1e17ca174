//! The S3 client. It uses only the configured credential source, with no fallback to metadata.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{
    AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredentialProvider,
};
use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientOptions, RetryConfig};
use raftkv_tls::trust::external::ExternalVerifier;
use reqwest::Url;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};

use super::lookup::Lookups;
use super::transport::{Reachability, Transport};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(30);
const USER_AGENT: &str = concat!("raftkv/", env!("CARGO_PKG_VERSION"));
/// The environment variables that are passed on to the `object_store` crate.
const VARIABLES: [&str; 3] =
    ["AWS_DISABLE_BULK_DELETE", "AWS_SERVER_SIDE_ENCRYPTION", "AWS_SSE_KMS_KEY_ID"];

/// How to reach an S3-compatible store.
#[derive(Clone, Debug)]
pub struct S3Settings {
    /// `None` is AWS.
    pub endpoint: Option<String>,
    pub region: String,
    pub credentials: Credentials,
    /// The authorities to trust beside the system's.
    pub authorities: Vec<CertificateDer<'static>>,
    /// Whether the bucket is named in the host, rather than in the path.
    pub is_virtual_hosted: bool,
    pub is_on_node: bool,
    pub contact: Arc<Reachability>,
}

/// The source of the credentials that sign requests.
#[derive(Clone)]
pub enum Credentials {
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

#[derive(Debug)]
struct Connector(HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

impl S3Settings {
    /// Returns a client, and a second one that deletes objects singly.
    pub(super) fn clients(&self, bucket: &str) -> anyhow::Result<(AmazonS3, AmazonS3)> {
        let (tls, lookups) = (self.tls()?, Lookups::default());
        let http = || {
            let builder = reqwest::Client::builder().tls_backend_preconfigured(tls.clone());
            let builder = builder.http1_only().no_gzip().no_brotli().no_zstd().no_deflate();
            builder
                .dns_resolver(lookups.clone())
                .user_agent(USER_AGENT)
                .connect_timeout(CONNECT_TIMEOUT)
        };
        // The transport signs and repeats requests.
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(&self.region)
            .with_virtual_hosted_style_request(self.is_virtual_hosted)
            .with_skip_signature(true)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        builder = match &self.endpoint {
            Some(url) if self.is_virtual_hosted => builder.with_endpoint(bucket_url(url, bucket)?),
            Some(url) => builder.with_endpoint(url),
            None => builder,
        };
        for (name, value) in VARIABLES.iter().filter_map(|name| Some((name, variable(name)?))) {
            builder = builder.with_config(name.to_ascii_lowercase().parse()?, value);
        }
        let credentials = self.provider(builder.clone(), http())?;
        let is_plain = self.endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
        let transport = HttpClient::new(Transport {
            client: http().https_only(!is_plain).build()?,
            credentials: Arc::clone(&credentials),
            lookups: lookups.clone(),
            region: self.region.clone(),
            contact: Arc::clone(&self.contact),
            is_on_node: self.is_on_node,
        });
        let builder =
            builder.with_credentials(credentials).with_http_connector(Connector(transport));
        Ok((builder.clone().build()?, builder.with_disable_bulk_delete(true).build()?))
    }

    /// Returns the source of credentials, which caches and renews them.
    fn provider(
        &self,
        builder: AmazonS3Builder,
        http: reqwest::ClientBuilder,
    ) -> anyhow::Result<AwsCredentialProvider> {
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
        let is_local = matches!(self.credentials, Credentials::Instance);
        let http =
            HttpClient::new(http.https_only(!is_local).timeout(CREDENTIALS_TIMEOUT).build()?);
        Ok(Arc::clone(builder.with_http_connector(Connector(http)).build()?.credentials()))
    }

    fn tls(&self) -> Result<ClientConfig, rustls::Error> {
        let mut trusted = rustls_native_certs::load_native_certs().certs;
        trusted.extend_from_slice(&self.authorities);
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        #[allow(deprecated, reason = "ring is the only cryptography library of this program")]
        let provider = rustls::crypto::ring::default_provider();
        Ok(ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ExternalVerifier::new(roots, trusted, true)))
            .with_no_client_auth())
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Puts the bucket before the host name, unless it is there already or the host is an IP address.
fn bucket_url(endpoint: &str, bucket: &str) -> anyhow::Result<String> {
    let (mut url, label) = (Url::parse(endpoint)?, format!("{bucket}."));
    if let Some(host) = url.domain().filter(|host| !host.starts_with(&label)) {
        url.set_host(Some(&(label + host)))?;
    }
    Ok(url.as_str().trim_end_matches('/').to_owned())
}
