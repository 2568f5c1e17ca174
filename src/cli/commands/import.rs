//! `raftkv import`: copies Redis' files, a running Redis deployment, or a raftkv backup or archive
//! into a cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::bail;
use raftkv_config::StoreArgs;
use raftkv_config::sources::source::SourceArgs;
use raftkv_storage::keyspace::DbIndex;

use super::remote::Target;
use super::stored::{self, Stored};
use super::target::TargetArgs;
use super::undo::{Undo, UndoArgs};
use crate::import::cluster::Cluster;
use crate::import::patterns::Patterns;
use crate::import::source::{Method, Source};
use crate::import::{ImportOptions, follow_server, import_file, import_saved, import_server};
use crate::output::{self, CodedError, Report};

/// The arguments of `raftkv import`.
#[derive(Clone, Debug, clap::Args)]
pub struct ImportArgs {
    /// A raftkv backup or archive (a path or `s3://BUCKET/PREFIX`), an RDB or AOF file (also
    /// with gzip or zstd), an AOF directory, - for standard input, or a running server, Sentinel or
    /// Redis Cluster node as `redis://HOST:PORT` or `rediss://HOST:PORT`
    #[arg(required_unless_present = "undo_flush")]
    source: Option<PathBuf>,
    #[command(flatten)]
    undo: UndoArgs,
    /// Import only the keys that match this glob, as in KEYS, and no function libraries. It may be
    /// repeated, and does not apply to an AOF
    #[arg(long = "match", value_name = "PATTERN")]
    #[arg(conflicts_with_all = ["follow", "replace_all_imports"])]
    patterns: Vec<OsString>,
    /// Import only this database. It may be repeated.
    ///
    /// It leaves out the function libraries, and does not apply to an AOF
    #[arg(long = "db", value_name = "N", value_parser = database)]
    #[arg(conflicts_with_all = ["follow", "replace_all_imports"])]
    dbs: Vec<DbIndex>,
    /// Add the missing elements to the collections that exist in the cluster.
    ///
    /// It applies to the hashes, sets, sorted sets, lists and streams of a backup or an archive.
    /// Everything that clients have written stays
    #[arg(long, conflicts_with_all = ["replace", "replace_all_imports", "verify"])]
    merge: bool,
    /// Overwrite keys and function libraries that exist in the cluster. Otherwise the import of a
    /// backup or an archive keeps them, and any other import refuses to start. From a running
    /// source, also delete the keys of an earlier import that the source no longer has
    #[arg(long)]
    replace: bool,
    /// As --replace, but first delete the keys of every earlier import, whatever its source. Use it
    /// if the importer does not recognise a server. Keys that clients have written stay
    #[arg(long)]
    replace_all_imports: bool,
    /// After the copy, keep applying the server's writes until SIGINT or SIGTERM
    #[arg(long)]
    follow: bool,
    /// Compare the source with the cluster, and write nothing. With --follow: compare
    /// once the source's writes have stopped
    #[arg(long)]
    verify: bool,
    /// Import RDB data without the keys that the cluster cannot hold. They are still listed
    #[arg(long, conflicts_with_all = ["follow", "verify"])]
    skip_unsupported: bool,
    /// Read the source with SCAN and DUMP, as the importer does by itself if PSYNC is forbidden
    #[arg(long)]
    scan: bool,
    /// As --scan, but read the values with ordinary commands such as GET and HSCAN instead of DUMP.
    /// The importer does this by itself if it does not know the source's RDB format
    #[arg(long)]
    read_commands: bool,
    #[command(flatten)]
    point: TargetArgs,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    access: SourceArgs,
    #[command(flatten)]
    store: StoreArgs,
}

fn database(text: &str) -> Result<DbIndex, &'static str> {
    DbIndex::parse(text.as_bytes()).map_err(|_| "expected a database number from 0 to 15")
}

/// Runs the command and prints its result.
pub fn run(args: &ImportArgs) -> anyhow::Result<()> {
    output::finish(args.target.json, import(args))
}

fn import(args: &ImportArgs) -> anyhow::Result<Report> {
    args.undo.check()?;
    let url = args.source.as_deref().and_then(Path::to_str).filter(|text| is_server(text));
    let method = match (args.read_commands, args.scan) {
        (true, _) => Method::Commands,
        (false, true) => Method::Dump,
        (false, false) => Method::Psync,
    };
    let source = url.map(|url| Source::new(url, &args.access, method)).transpose()?;
    let flags = [
        (args.follow, "--follow"),
        (args.scan, "--scan"),
        (args.read_commands, "--read-commands"),
        (args.replace_all_imports, "--replace-all-imports"),
    ];
    if let Some((_, flag)) = flags.iter().find(|(is_set, _)| *is_set && source.is_none()) {
        bail!(CodedError::usage(format!(
            "{flag} needs a running server, such as redis://HOST:6379"
        )));
    }
    if source.is_some() {
        refuse_flags_of_saved_data(args)?;
    }
    let cluster = Cluster::connect(&args.target.endpoint()?)?;
    let options = &ImportOptions {
        patterns: Patterns::new(&args.patterns, &args.dbs),
        merge: args.merge,
        replace: args.replace,
        replace_all_imports: args.replace_all_imports,
        verify: args.verify,
        skip_unsupported: args.skip_unsupported,
        undone_flush: None,
    };
    match (source, args.source.as_deref()) {
        (Some(source), _) if args.follow => {
            follow_server(options, source, cluster, args.target.json)
        }
        (Some(source), _) => import_server(options, &source, cluster),
        (None, Some(path)) if !args.undo.undo_flush => import_stored(path, args, options, cluster),
        (None, path) => {
            let (target, clusters) = (&args.target, &args.point.archived_clusters[..]);
            let archive = path.map(|path| (path, &args.store));
            Undo { args: &args.undo, target, archive, clusters }.run(options.clone(), cluster)
        }
    }
}

/// Refuses the flags that need a raftkv backup or archive.
fn refuse_flags_of_saved_data(args: &ImportArgs) -> Result<(), CodedError> {
    if args.undo.undo_flush {
        return Err(CodedError::usage(super::undo::NEEDS_ARCHIVE));
    } else if args.merge {
        return Err(CodedError::usage("--merge needs a raftkv backup or archive as the source"));
    }
    stored::refuse_target(&args.point)
}

fn import_stored(
    path: &Path,
    args: &ImportArgs,
    options: &ImportOptions,
    cluster: Cluster,
) -> anyhow::Result<Report> {
    let saved = match Stored::open(path, &args.store)? {
        Stored::Redis(input) => {
            refuse_flags_of_saved_data(args)?;
            return import_file(options, input, cluster);
        }
        Stored::Raftkv(saved) => saved,
    };
    let (input, index) = saved.convert(&args.point, &options.patterns)?;
    // A replay can take long, and the cluster's time decides which keys have expired.
    import_saved(options, input, index, Cluster::connect(&args.target.endpoint()?)?)
}

/// Returns whether the source is a URL, other than that of a backup or an archive.
fn is_server(source: &str) -> bool {
    let is_store = |scheme: &str| ["s3", "file"].iter().any(|it| it.eq_ignore_ascii_case(scheme));
    source.split_once("://").is_some_and(|(scheme, _)| !is_store(scheme))
}
