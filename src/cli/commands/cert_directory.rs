//! A directory with a CA, and with the certificates that it has issued to nodes and clients.
//!
//! Each file appears atomically, so a running node never reads half of one.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, ensure};
use raftkv_storage::types::NodeId;
use raftkv_tls::certificate::Certificate;
use raftkv_tls::issue::{Authority, Issued};
use raftkv_tls::pem::PemFile;
use rustls::pki_types::DnsName;

/// The longest validity that Apple's systems accept.
pub(super) const DAYS_DEFAULT: u32 = 825;
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const CA: &str = "ca";

/// The owner of a certificate. A client's name follows the rules for node ids.
#[derive(Clone, Debug)]
pub(super) struct Subject {
    pub(super) name: NodeId,
    pub(super) is_node: bool,
    pub(super) hosts: Vec<String>,
}

impl Subject {
    fn sign(&self, authority: &Authority, days: u32) -> anyhow::Result<Issued> {
        match self.is_node {
            true => authority.issue_node(self.name, all_hosts(self), days),
            false => authority.issue_client(self.name.as_str(), days),
        }
    }
}

pub(super) fn parse_client(name: &str) -> Result<Subject, String> {
    match name.parse() {
        Ok(_) if name.eq_ignore_ascii_case(CA) => {
            Err("this name is taken by the CA's files".into())
        }
        Ok(name) => Ok(Subject { name, is_node: false, hosts: Vec::new() }),
        Err(_) => Err("expected a name of 1 to 32 characters from A-Z a-z 0-9 _ . -".into()),
    }
}

pub(super) fn parse_node(text: &str) -> Result<Subject, String> {
    let Some((id, hosts)) = text.split_once('=') else {
        return Ok(Subject { is_node: true, ..parse_client(text)? });
    };
    let hosts = hosts.split(',').map(|host| parse_host(host.trim())).collect::<Result<_, _>>()?;
    Ok(Subject { is_node: true, hosts, ..parse_client(id)? })
}

fn parse_host(host: &str) -> Result<String, String> {
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) if DnsName::try_from(host.trim_start_matches("*.")).is_ok() => {
            Ok(host.trim_end_matches('.').to_owned())
        }
        Err(_) => {
            Err(format!("{host:?} is not a host name or IP address (give it without a port)"))
        }
    }
}

/// Issues the certificates for nodes on loopback that are missing or have expired.
pub(crate) fn prepare_local(out: &Path, nodes: &[NodeId]) -> anyhow::Result<()> {
    let directory = CertDirectory(out);
    let subjects = nodes.iter().map(|id| Subject { name: *id, is_node: true, hosts: Vec::new() });
    let wanted: Vec<_> = subjects.filter(|subject| !directory.satisfies(subject)).collect();
    directory.issue(&wanted, DAYS_DEFAULT).map(drop)
}

/// Returns a certificate from the CA in `out`, and creates that CA if there is none.
pub(super) fn sign(out: &Path, subject: &Subject) -> anyhow::Result<Issued> {
    let authority = CertDirectory(out).authority(std::slice::from_ref(subject), &mut Vec::new())?;
    subject.sign(&authority, DAYS_DEFAULT)
}

/// Returns the hosts that the subject's certificate in `out` names.
pub(super) fn hosts(out: &Path, subject: &Subject) -> Vec<String> {
    CertDirectory(out).read(subject).map(|old| old.hosts).unwrap_or_default()
}

/// Returns the flags with which a node uses its files in `out`. The CA's comes last.
pub(crate) fn node_flags(out: &Path, id: NodeId) -> [(&'static str, String); 3] {
    let ([certificate, key], [ca, _]) =
        (CertDirectory(out).paths(id.as_str()), CertDirectory(out).paths(CA));
    [("--tls-cert-file", certificate), ("--tls-key-file", key), ("--tls-ca-cert-file", ca)]
        .map(|(flag, path)| (flag, path.display().to_string()))
}

pub(super) struct CertDirectory<'a>(pub(super) &'a Path);

impl CertDirectory<'_> {
    /// Returns the certificate file and the key file.
    pub(super) fn paths(&self, name: &str) -> [PathBuf; 2] {
        ["pem", "key"].map(|extension| self.0.join(format!("{name}.{extension}")))
    }

    pub(super) fn read(&self, subject: &Subject) -> Option<Certificate> {
        let [path, _] = self.paths(subject.name.as_str());
        Certificate::parse(PemFile::read("--out", &path).ok()?.certificates().ok()?.first()?).ok()
    }

    /// Returns the nodes and clients that have a certificate here. There is at least one.
    pub(super) fn subjects(&self) -> anyhow::Result<Vec<Subject>> {
        let dir = self.0.display();
        ensure!(
            self.paths(CA).iter().all(|path| path.exists()),
            "--renew: {dir} lacks ca.pem or ca.key; give the directory of the CA with --out"
        );
        let mut subjects = Vec::new();
        for entry in std::fs::read_dir(self.0).with_context(|| format!("cannot read {dir}"))? {
            subjects.extend(entry?.file_name().to_str().and_then(|file| {
                let subject = parse_client(file.strip_suffix(".pem")?).ok()?;
                let old = self.read(&subject).filter(|old| old.check_node(subject.name).is_ok())?;
                let is_client = old.allows_client_auth && !old.allows_server_auth;
                (old.declares_node || is_client)
                    .then_some(Subject { is_node: !is_client, ..subject })
            }));
        }
        ensure!(!subjects.is_empty(), "--renew: {dir} has no certificate of a node or a client");
        subjects.sort_by_key(|subject| subject.name);
        Ok(subjects)
    }

    /// Returns whether the subject already has the files that it asks for.
    pub(super) fn satisfies(&self, subject: &Subject) -> bool {
        let [_, key] = self.paths(subject.name.as_str());
        let [ca, _] = self.paths(CA);
        self.read(subject).filter(|_| key.exists() && ca.exists()).is_some_and(|old| {
            old.not_after > SystemTime::now()
                && old.allows_server_auth == subject.is_node
                && (!subject.is_node || old.check_node(subject.name).is_ok())
                && subject.hosts.iter().all(|host| old.hosts.contains(host))
        })
    }

    /// Writes the subjects' files, and a CA if there is none. Returns the files that were written.
    pub(super) fn issue(
        &self,
        subjects: &[Subject],
        days: u32,
    ) -> anyhow::Result<Vec<[PathBuf; 2]>> {
        let mut written = Vec::new();
        if subjects.is_empty() {
            return Ok(written);
        }
        std::fs::create_dir_all(self.0)
            .with_context(|| format!("cannot create {}", self.0.display()))?;
        let authority = self.authority(subjects, &mut written)?;
        for subject in subjects {
            written.push(self.write(subject.name.as_str(), &subject.sign(&authority, days)?)?);
        }
        Ok(written)
    }

    /// Loads the CA. If there is none, creates one and adds its files to `written`.
    fn authority(
        &self,
        subjects: &[Subject],
        written: &mut Vec<[PathBuf; 2]>,
    ) -> anyhow::Result<Authority> {
        let [bundle, key] = self.paths(CA);
        if bundle.exists() || key.exists() {
            let read =
                |path| PemFile::read("--out", path).context("issuing needs both ca.pem and ca.key");
            return Authority::load(&read(&bundle)?, &read(&key)?);
        }
        self.check_no_other_nodes(subjects)?;
        let (authority, issued) = Authority::create()?;
        written.push(self.write(CA, &issued)?);
        Ok(authority)
    }

    /// Refuses a new CA beside the certificates of nodes that would not trust it.
    fn check_no_other_nodes(&self, subjects: &[Subject]) -> anyhow::Result<()> {
        for entry in std::fs::read_dir(self.0)? {
            let file = entry?.file_name();
            let name = file.to_str().and_then(|file| parse_client(file.strip_suffix(".pem")?).ok());
            let other = name.filter(|other| subjects.iter().all(|it| it.name != other.name));
            ensure!(
                !other.and_then(|other| self.read(&other)).is_some_and(|it| it.declares_node),
                "{} has {}, but no ca.pem and ca.key; restore them, or use an empty directory for \
                 a new CA",
                self.0.display(),
                file.display()
            );
        }
        Ok(())
    }

    fn write(&self, name: &str, issued: &Issued) -> anyhow::Result<[PathBuf; 2]> {
        let [certificate, key] = self.paths(name);
        for (path, text, mode) in
            [(&key, &issued.key, 0o600), (&certificate, &issued.certificate, 0o644)]
        {
            let write = || {
                // A temporary file has mode 0600 from its creation.
                let mut file = tempfile::NamedTempFile::new_in(self.0)?;
                file.write_all(text.as_bytes())?;
                file.as_file().set_permissions(Permissions::from_mode(mode))?;
                file.as_file().sync_all()?;
                // Of two concurrent runs, only one may create the CA.
                anyhow::Ok(if name == CA {
                    file.persist_noclobber(path)
                } else {
                    file.persist(path)
                }?)
            };
            write().with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok([certificate, key])
    }
}

/// Returns the given hosts, loopback, and the node id if it is a valid host name.
fn all_hosts(subject: &Subject) -> Vec<String> {
    let id = Some(subject.name.as_str()).filter(|id| DnsName::try_from(*id).is_ok());
    let mut seen = BTreeSet::new();
    let hosts = subject.hosts.iter().map(String::as_str).chain(id).chain(LOOPBACK_HOSTS);
    hosts.filter(|host| seen.insert(*host)).map(str::to_owned).collect()
}
