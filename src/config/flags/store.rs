//! The flags that give access to an archive or a backup: its keys, and the S3 client's settings.
//!
//! A flag or its `RAFTKV_` variable overrides the standard `AWS_` variables.

use std::path::{Path, PathBuf};

use clap::builder::{FalseyValueParser, OsStringValueParser, TypedValueParser};
use raftkv_archive::{Access, Credentials, Keys, Location, S3Settings};
use raftkv_support::text::{decode_lines, read_at_most, shown_path};
use reqwest::Url;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::error::{ConfigError, invalid};
use crate::sources::environment::unless_empty;
use crate::sources::paths;
use crate::sources::secret::{PasswordFlags, Secret};

const HEADING: &str = "Archive";
const KEY_ID: &str = "--archive-access-key-id";
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Returns the parser of a flag that takes a path or a URL.
pub fn location() -> impl TypedValueParser<Value = Location> {
    OsStringValueParser::new().try_map(|text| match Location::parse(&text)? {
        Location::Path(path) => Ok(Location::Path(paths::expand(path)?)),
        remote => Ok::<_, String>(remote),
    })
}

// Not a doc comment: clap would show it as the description of the subcommand.
#[allow(missing_docs)]
#[derive(Clone, Debug, Default, clap::Args)]
pub struct StoreArgs {
    /// File with the keys that encrypt archives and backups, one per line, as from `openssl rand
    /// -hex 32`. The first encrypts, and all decrypt [default: no encryption]
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_KEY_FILE"), value_name = "FILE")]
    #[arg(help_heading = HEADING)]
    archive_key_file: Option<PathBuf>,
    /// With keys, also read objects that are not encrypted, such as those from before the key was
    /// added. Anyone who can write to the store can forge them
    #[arg(long, env = "RAFTKV_ARCHIVE_ALLOW_UNENCRYPTED", help_heading = HEADING)]
    #[arg(value_parser = FalseyValueParser::new())]
    archive_allow_unencrypted: bool,
    /// URL of an S3-compatible store [default: AWS_ENDPOINT_URL, or AWS]
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_ENDPOINT"), value_name = "URL")]
    #[arg(hide_env_values = true, help_heading = HEADING)]
    archive_endpoint: Option<String>,
    /// Address the bucket as BUCKET.HOST instead of HOST/BUCKET [default:
    /// AWS_VIRTUAL_HOSTED_STYLE_REQUEST]
    #[arg(long, env = "RAFTKV_ARCHIVE_VIRTUAL_HOSTED", help_heading = HEADING)]
    #[arg(value_parser = FalseyValueParser::new())]
    archive_virtual_hosted: bool,
    /// Region of the bucket [default: AWS_REGION, or us-east-1]
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_REGION"), value_name = "NAME")]
    #[arg(help_heading = HEADING)]
    archive_region: Option<String>,
    /// S3 access key id [default: AWS_ACCESS_KEY_ID]
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_ACCESS_KEY_ID"), value_name = "ID")]
    #[arg(help_heading = HEADING)]
    archive_access_key_id: Option<String>,
    /// S3 secret access key [default: AWS_SECRET_ACCESS_KEY]
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_SECRET_ACCESS_KEY"), value_name = "KEY")]
    #[arg(value_parser = Secret::parser(), hide_env_values = true, help_heading = HEADING)]
    archive_secret_access_key: Option<Secret>,
    /// File with the S3 secret access key
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_SECRET_ACCESS_KEY_FILE"), value_name = "FILE")]
    #[arg(help_heading = HEADING)]
    archive_secret_access_key_file: Option<PathBuf>,
    /// AWS credentials file, whose profile AWS_PROFILE is used [default:
    /// AWS_SHARED_CREDENTIALS_FILE]
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_CREDENTIALS_FILE"), value_name = "FILE")]
    #[arg(help_heading = HEADING)]
    archive_credentials_file: Option<PathBuf>,
    /// Without other credentials, get them from the cloud's metadata service (EC2, ECS, EKS Pod
    /// Identity)
    #[arg(long, env = "RAFTKV_ARCHIVE_INSTANCE_CREDENTIALS", help_heading = HEADING)]
    #[arg(value_parser = FalseyValueParser::new())]
    archive_instance_credentials: bool,
    /// CA certificates for the store, beside the system's, or its self-signed certificate [default:
    /// AWS_CA_BUNDLE]
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_CA_CERT_FILE"), value_name = "FILE")]
    #[arg(help_heading = HEADING)]
    archive_ca_cert_file: Option<PathBuf>,
}

impl StoreArgs {
    /// Reads the files and variables that a location needs. Makes no request.
    pub fn resolve(&self, location: &Location) -> Result<Access, ConfigError> {
        let keys = self.keys()?;
        let s3 = location.as_path().is_none().then(|| self.s3(location)).transpose()?;
        Ok(Access { keys, s3 })
    }

    /// Refuses `BUCKET/PREFIX` without `s3://`, which would keep a node's backups on its own disk.
    pub(crate) fn check_scheme(&self, location: &Location) -> Result<(), ConfigError> {
        match location.as_path().filter(|path| path.is_relative() && !path.starts_with(".")) {
            Some(path) if self.archive_endpoint.is_some() => {
                let path = path.display();
                let reason = format!(
                    "is set, but {path} is a local directory; write s3://{path} for a bucket, or \
                     ./{path} for the directory"
                );
                Err(invalid("--archive-endpoint", reason))
            }
            _ => Ok(()),
        }
    }

    fn keys(&self) -> Result<Keys, ConfigError> {
        let keys = self.archive_key_file.as_deref().map(Keys::read).transpose();
        let keys = keys.map_err(|reason| invalid("--archive-key-file", reason))?;
        Ok(keys.unwrap_or_default().allowing_unencrypted(self.archive_allow_unencrypted))
    }

    fn s3(&self, location: &Location) -> Result<S3Settings, ConfigError> {
        let endpoint = self.archive_endpoint.clone();
        let endpoint =
            endpoint.or_else(|| variable("AWS_ENDPOINT_URL_S3 AWS_ENDPOINT_URL AWS_ENDPOINT"));
        let region = self.archive_region.clone();
        let region = region.or_else(|| variable("AWS_REGION AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        if region.is_empty()
            || !region.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
        {
            return Err(invalid("--archive-region", format!("{region:?} is not a region's name")));
        }
        let ca_file = self.archive_ca_cert_file.clone();
        let ca_file = ca_file.or_else(|| variable("AWS_CA_BUNDLE").map(Into::into));
        let authorities = ca_file.as_deref().map(read_authorities).transpose();
        let style = variable("AWS_VIRTUAL_HOSTED_STYLE_REQUEST").unwrap_or_default().to_lowercase();
        Ok(S3Settings {
            endpoint: endpoint.as_deref().map(check_endpoint).transpose()?,
            region,
            credentials: self.credentials(location)?,
            authorities: authorities
                .map_err(|reason| invalid("--archive-ca-cert-file", reason))?
                .unwrap_or_default(),
            is_virtual_hosted: self.archive_virtual_hosted
                || matches!(&*style, "true" | "1" | "on" | "yes" | "y"),
            is_on_node: false,
            contact: Default::default(),
        })
    }

    fn credentials(&self, location: &Location) -> Result<Credentials, ConfigError> {
        let file = self.archive_secret_access_key_file.as_deref();
        let secret = PasswordFlags {
            literal: ("--archive-secret-access-key", self.archive_secret_access_key.as_ref()),
            file: ("--archive-secret-access-key-file", file),
        };
        let secret = secret.resolve()?.map(|it| String::from_utf8_lossy(it.expose()).into_owned());
        let id = self.archive_access_key_id.clone();
        if let (None, None, Some(file)) = (&id, &secret, &self.archive_credentials_file) {
            return read_profile(file);
        }
        let standard_id = variable("AWS_ACCESS_KEY_ID");
        let id = id.or_else(|| standard_id.clone());
        // A session token belongs to the key beside it, if there is one.
        let has_other_key = standard_id.is_some() && standard_id != id;
        let token = variable("AWS_SESSION_TOKEN").filter(|_| !has_other_key);
        let secret = secret.or_else(|| variable("AWS_SECRET_ACCESS_KEY"));
        if id.is_some() || secret.is_some() {
            return static_credentials(id, secret, token).map_err(|reason| invalid(KEY_ID, reason));
        }
        if let Some(file) = variable("AWS_SHARED_CREDENTIALS_FILE") {
            return read_profile(file.as_ref());
        }
        match variable("AWS_WEB_IDENTITY_TOKEN_FILE").zip(variable("AWS_ROLE_ARN")) {
            Some((token_file, role)) => Ok(Credentials::WebIdentity { token_file, role }),
            None if self.archive_instance_credentials => Ok(Credentials::Instance),
            None => Err(invalid(
                KEY_ID,
                format!(
                    "no credentials for {location}; set AWS_ACCESS_KEY_ID and \
                     AWS_SECRET_ACCESS_KEY, give --archive-credentials-file, or allow the cloud's \
                     metadata service with --archive-instance-credentials"
                ),
            )),
        }
    }
}

/// Returns the first of some space-separated variables that is not empty.
fn variable(names: &str) -> Option<String> {
    let values = names.split(' ').filter_map(|name| std::env::var(name).ok());
    values.map(|value| value.trim().to_owned()).find(|value| !value.is_empty())
}

fn check_endpoint(text: &str) -> Result<String, ConfigError> {
    let is_plain = |url: &Url| {
        let has_user = !url.username().is_empty() || url.password().is_some();
        let has_options = url.query().or(url.fragment()).is_some();
        matches!(url.scheme(), "http" | "https") && !has_user && !has_options
    };
    let url = Url::parse(text).ok().filter(is_plain).map(String::from);
    let reason = "expected http://HOST[:PORT] or https://HOST[:PORT], without credentials";
    url.filter(|url| url.parse::<hyper::Uri>().is_ok())
        .ok_or_else(|| invalid("--archive-endpoint", reason))
}

fn static_credentials(
    id: Option<String>,
    secret: Option<String>,
    token: Option<String>,
) -> Result<Credentials, &'static str> {
    let id = id.ok_or("the credentials have a secret access key, but no access key id")?;
    let secret = secret.ok_or("the credentials have an access key id, but no secret access key")?;
    // These two are sent in headers.
    if !id.bytes().chain(token.iter().flat_map(|it| it.bytes())).all(|it| it.is_ascii_graphic()) {
        return Err("the access key id or the session token has a space or a special character");
    }
    Ok(Credentials::Static { id, secret, token })
}

fn read_profile(path: &Path) -> Result<Credentials, ConfigError> {
    let failed = |reason: String| invalid("--archive-credentials-file", reason);
    let bytes = decode_lines(&read_file(path).map_err(failed)?);
    let text = String::from_utf8_lossy(&bytes);
    let section = format!("[{}]", variable("AWS_PROFILE").as_deref().unwrap_or("default"));
    let lines = text.lines().map(str::trim).skip_while(|line| *line != section).skip(1);
    let fields =
        lines.take_while(|line| !line.starts_with('[')).filter_map(|it| it.split_once('='));
    let field = |name: &str| {
        let found = fields.clone().find(|(key, _)| key.trim().eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.trim().to_owned())
    };
    let (id, secret) = (field("aws_access_key_id"), field("aws_secret_access_key"));
    if id.is_none() && secret.is_none() {
        return Err(failed(format!("{} has no credentials under {section}", path.display())));
    }
    static_credentials(id, secret, field("aws_session_token"))
        .map_err(|reason| failed(format!("{}: {reason}", path.display())))
}

fn read_authorities(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = decode_lines(&read_file(path)?);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| format!("{} has no certificate in PEM format", path.display()))
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    read_at_most(path, FILE_BYTES_MAX)
        .map_err(|error| format!("cannot read {}: {error}", shown_path(path)))
}
