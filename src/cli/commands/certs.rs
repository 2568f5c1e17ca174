//! `raftkv certs`: keeps a CA, and the certificates of nodes and clients, in one directory.
//!
//! Every request is checked before the first file is written.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{bail, ensure};

use super::cert_directory::{
    CertDirectory, DAYS_DEFAULT, Subject, node_flags, parse_client, parse_node,
};
use super::init;
use crate::output::print_line;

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
    /// ones. Without any names, all nodes and clients in the directory are renewed. In a
    /// directory of 'raftkv init', also update the copies, and print how to install them
    #[arg(long)]
    renew: bool,
    /// Days for which the certificates are valid
    #[arg(long, value_name = "N", default_value_t = DAYS_DEFAULT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=7300))]
    days: u32,
}

/// Writes the files, and prints how to use them.
pub fn run(args: &CertsArgs) -> anyhow::Result<()> {
    let out = init::certs_in(&args.out).unwrap_or_else(|| args.out.clone());
    let directory = CertDirectory(&out);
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
    let names = Vec::from_iter(wanted.iter().map(|subject| subject.name));
    if let Some(steps) = init::copy_certificates(&out, &names)? {
        print_line(format_args!("\n{steps}"));
    } else if let Some(node) = args.nodes.first() {
        let flags = node_flags(&out, node.name).map(|(flag, path)| format!("{flag} {path}"));
        print_line(format_args!(
            "\nGive each node its two files and ca.pem; clients need only ca.pem. Keep ca.key off \
             the nodes.\nStart node {} with:\n  {}",
            node.name,
            flags.join(" ")
        ));
    }
    Ok(())
}
