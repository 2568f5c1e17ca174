//! A small certificate authority: issues ECDSA P-256 certificates for nodes and clients.
//!
//! They have the key usages and key identifiers that strict verifiers require (RFC 5280).

use std::time::{Duration, SystemTime};

use anyhow::Context;
use raftkv_storage::types::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType,
};

use crate::certificate::{Certificate, NODE_URI_PREFIX};
use crate::pem::PemFile;

const DAY: Duration = Duration::from_hours(24);
const CA_DAYS: u32 = 7300;

/// A certificate and its private key, in PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// A CA whose private key is at hand.
pub struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    pub fn create() -> anyhow::Result<(Self, Issued)> {
        let key = generate_key()?;
        // The old and the new CA in one bundle need different names.
        let id = CertificateParams::default().key_identifier(&key);
        let id: String = id.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
        let mut params = params(&format!("raftkv CA {id}"), Vec::new(), CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key)?.pem();
        let issued = Issued { certificate, key: key.serialize_pem() };
        Ok((Self(Issuer::new(params, key)), issued))
    }

    /// Loads the CA that owns `key`. During a change of CA, the bundle has others too.
    pub fn load(bundle: &PemFile, key: &PemFile) -> anyhow::Result<Self> {
        let pair = KeyPair::try_from(&key.private_key()?).map_err(|_| {
            key.error("the key is not in PKCS#8; convert it with 'openssl pkey -in FILE -out NEW'")
        })?;
        let public_key = pair.subject_public_key_info();
        let own = bundle.certificates()?.into_iter().find(|der| {
            let parsed = x509_parser::parse_x509_certificate(der);
            parsed.is_ok_and(|(_, x509)| x509.public_key().raw == public_key)
        });
        let own = own.ok_or_else(|| key.error("the key does not match the CA certificate"))?;
        let certificate = Certificate::parse(&own).map_err(|reason| bundle.error(reason))?;
        if certificate.not_after < SystemTime::now() {
            return Err(bundle.error(format!("the CA expired at {}", certificate.expiry())));
        }
        Ok(Self(Issuer::from_ca_cert_der(&own, pair).map_err(|error| bundle.error(error))?))
    }

    /// Issues a node's certificate. `hosts` are DNS names and IP addresses.
    pub fn issue_node(&self, id: NodeId, hosts: Vec<String>, days: u32) -> anyhow::Result<Issued> {
        let mut params = params(id.as_str(), hosts, days)?;
        params.subject_alt_names.push(SanType::URI(format!("{NODE_URI_PREFIX}{id}").try_into()?));
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        self.issue(params)
    }

    /// Issues a certificate that cannot act as a node.
    pub fn issue_client(&self, name: &str, days: u32) -> anyhow::Result<Issued> {
        self.issue(params(name, Vec::new(), days)?)
    }

    fn issue(&self, mut params: CertificateParams) -> anyhow::Result<Issued> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        params.use_authority_key_identifier_extension = true;
        let key = generate_key()?;
        Ok(Issued { certificate: params.signed_by(&key, &self.0)?.pem(), key: key.serialize_pem() })
    }
}

fn params(common_name: &str, hosts: Vec<String>, days: u32) -> anyhow::Result<CertificateParams> {
    let since_epoch = SystemTime::UNIX_EPOCH.elapsed().context("the clock is before 1970")?;
    let now = rcgen::date_time_ymd(1970, 1, 1) + since_epoch;
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    // Valid at once on a machine whose clock is behind.
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    Ok(params)
}

/// The default, P-384, makes each handshake many times slower.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
