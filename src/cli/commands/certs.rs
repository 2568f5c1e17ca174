//! `raftkv certs`: keeps a CA, and the certificates of nodes and clients, in one directory.
//!
//! Every request is checked before the first file is written. Each file appears atomically, so a
//! running node never reads half of one.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, bail, ensure};
use raftkv_storage::types::NodeId;
use raftkv_tls::certificate::Certificate;
use raftkv_tls::issue::{Authority, Issued};
use raftkv_tls::pem::PemFile;
use rustls::pki_types::DnsName;

use crate::output::print_line;

/// The longest validity that Apple's systems accept.
const DAYS_DEFAULT: u32 = 825;
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const CA: &str = "ca";

/// The arguments of `raftkv certs`.
#[derive(Clone, Debug, clap::Args)]
pub struct CertsArgs {
    /// Directory for the files; created if missing. A CA in it (ca.pem and ca.key) is reused
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Write ID.pem and ID.key for a node that clients reach at these host names or IP addresses.
    /// Loopback is always included
    #[arg(value_name = "ID=HOST,…", value_parser = parse_node)]
    #[arg(required_unless_present_any = ["client", "renew"])]
    nodes: Vec<Subject>,
    /// Write NAME.pem and NAME.key for a client. It cannot act as a node
    #[arg(long, value_name = "NAME", value_parser = parse_client)]
    client: Vec<Subject>,
    /// Replace existing certificates and their keys. A node given without hosts keeps its old
    /// ones. Without any names, all nodes and clients in the directory are renewed
    #[arg(long)]
    renew: bool,
    /// Days for which the certificates are valid
    #[arg(long, value_name = "N", default_value_t = DAYS_DEFAULT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=7300))]
    days: u32,
}

/// The owner of a certificate. A client's name follows the rules for node ids.
#[derive(Clone, Debug)]
pub(super) struct Subject {
    pub(super) name: NodeId,
    is_node: bool,
    pub(super) hosts: Vec<String>,
}

fn parse_client(name: &str) -> Result<Subject, String> {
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

/// Writes the files, and prints how to use them.
pub fn run(args: &CertsArgs) -> anyhow::Result<()> {
    let directory = CertDirectory(&args.out);
    let mut subjects = [args.nodes.as_slice(), &args.client].concat();
    if subjects.is_empty() {
        subjects = directory.subjects()?;
    }
    let mut names = BTreeSet::new();
    let mut wanted = Vec::new();
    for mut subject in subjects {
        let name = subject.name;
        ensure!(names.insert(name), "{name} is given twice; write its hosts as {name}=HOST,HOST");
        let [certificate, key] = directory.paths(name.as_str());
        if args.renew {
            let is_node = directory.read(&subject).is_some_and(|old| old.declares_node);
            ensure!(
                subject.is_node || !is_node,
                "{} belongs to a node; give the client another name",
                certificate.display()
            );
            if let Some(old) = directory.read(&subject).filter(|_| subject.hosts.is_empty()) {
                subject.hosts = old.hosts;
            }
        } else if directory.satisfies(&subject) {
            print_line(format_args!("kept {}; --renew replaces it", certificate.display()));
            continue;
        } else if let Some(path) = [certificate, key].iter().find(|path| path.exists()) {
            bail!(
                "{} already exists, but is incomplete, expired or for other names; pass --renew \
                 to replace it",
                path.display()
            );
        }
        wanted.push(subject);
    }
    for [certificate, key] in directory.issue(&wanted, args.days)? {
        print_line(format_args!("wrote {} and {}", certificate.display(), key.display()));
    }
    if let Some(node) = args.nodes.first() {
        let flags = node_flags(&args.out, node.name).map(|(flag, path)| format!("{flag} {path}"));
        print_line(format_args!(
            "\nGive each node its two files and ca.pem; clients need only ca.pem. Keep ca.key off \
             the nodes.\nStart node {} with:\n  {}",
            node.name,
            flags.join(" ")
        ));
    }
    Ok(())
}

/// Issues the certificates for nodes on loopback that are missing or have expired.
pub(crate) fn prepare_local(out: &Path, nodes: &[NodeId]) -> anyhow::Result<()> {
    let directory = CertDirectory(out);
    let subjects = nodes.iter().map(|id| Subject { name: *id, is_node: true, hosts: Vec::new() });
    let wanted: Vec<_> = subjects.filter(|subject| !directory.satisfies(subject)).collect();
    directory.issue(&wanted, DAYS_DEFAULT).map(drop)
}

/// Issues certificates in `out`, with its CA or a new one.
pub(super) fn issue(out: &Path, subjects: &[Subject]) -> anyhow::Result<()> {
    CertDirectory(out).issue(subjects, DAYS_DEFAULT).map(drop)
}

/// Issues a client certificate in `out`.
pub(super) fn issue_client(out: &Path, name: &str) -> anyhow::Result<()> {
    issue(out, &[parse_client(name).map_err(anyhow::Error::msg)?])
}

/// Returns the flags with which a node uses its files in `out`. The CA's comes last.
pub(crate) fn node_flags(out: &Path, id: NodeId) -> [(&'static str, String); 3] {
    let ([certificate, key], [ca, _]) =
        (CertDirectory(out).paths(id.as_str()), CertDirectory(out).paths(CA));
    [("--tls-cert-file", certificate), ("--tls-key-file", key), ("--tls-ca-cert-file", ca)]
        .map(|(flag, path)| (flag, path.display().to_string()))
}

struct CertDirectory<'a>(&'a Path);

impl CertDirectory<'_> {
    /// Returns the certificate file and the key file.
    fn paths(&self, name: &str) -> [PathBuf; 2] {
        ["pem", "key"].map(|extension| self.0.join(format!("{name}.{extension}")))
    }

    fn read(&self, subject: &Subject) -> Option<Certificate> {
        let [path, _] = self.paths(subject.name.as_str());
        Certificate::parse(PemFile::read("--out", &path).ok()?.certificates().ok()?.first()?).ok()
    }

    /// Returns the nodes and clients that have a certificate here. There is at least one.
    fn subjects(&self) -> anyhow::Result<Vec<Subject>> {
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
    fn satisfies(&self, subject: &Subject) -> bool {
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
    fn issue(&self, subjects: &[Subject], days: u32) -> anyhow::Result<Vec<[PathBuf; 2]>> {
        let mut written = Vec::new();
        if subjects.is_empty() {
            return Ok(written);
        }
        std::fs::create_dir_all(self.0)
            .with_context(|| format!("cannot create {}", self.0.display()))?;
        let [bundle, key] = self.paths(CA);
        let authority = if bundle.exists() || key.exists() {
            let read =
                |path| PemFile::read("--out", path).context("issuing needs both ca.pem and ca.key");
            Authority::load(&read(&bundle)?, &read(&key)?)?
        } else {
            self.check_no_other_nodes(subjects)?;
            let (authority, issued) = Authority::create()?;
            written.push(self.write(CA, &issued)?);
            authority
        };
        for subject in subjects {
            let issued = match subject.is_node {
                true => authority.issue_node(subject.name, all_hosts(subject), days)?,
                false => authority.issue_client(subject.name.as_str(), days)?,
            };
            written.push(self.write(subject.name.as_str(), &issued)?);
        }
        Ok(written)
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
