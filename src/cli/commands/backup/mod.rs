//! `raftkv backup`: downloads a backup from a node, or one from each shard.
//!
//! The submodules are shared with `export`, `restore`, `recover` and `inspect backup`.

pub(crate) mod download;
mod fetch;
pub mod inspect;
pub(crate) mod later_users;
pub(crate) mod newest;
pub(crate) mod previous;
mod series;
mod set;
pub(crate) mod source;
pub mod summary;
mod token;
pub mod transfer;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, ensure};
use raftkv_api_client::{Error, ErrorCode};
use raftkv_archive::{Access, Archive, Group, Location, backup_name};
use raftkv_config::StoreArgs;

use self::download::Destination;
use self::fetch::Query;
use self::previous::OverwriteArgs;
use super::remote::Target;
use crate::output::Report;

/// The arguments of `raftkv backup`.
#[derive(Clone, Debug, clap::Args)]
pub struct BackupArgs {
    /// File or `s3://BUCKET/KEY` to write, or - for standard output. It replaces only an earlier
    /// backup of this cluster, and only on success. In a directory, or a prefix that ends with /,
    /// the name has the time. A sharded deployment gives a set: a directory or prefix with a file
    /// for each shard
    file: PathBuf,
    /// Back up only this shard, into one file
    #[arg(long, value_name = "N")]
    shard: Option<u16>,
    /// Take the state that the node has, which may lack recent writes. Without a quorum, run it on
    /// the node's machine with access to its data directory, or give --token-file
    #[arg(long)]
    stale: bool,
    /// The TOKEN file of the node's data directory, or a copy of it
    #[arg(long, value_name = "FILE", requires = "stale")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    existing: OverwriteArgs,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    store: Box<StoreArgs>,
}

/// Runs the command and prints its result.
pub fn run(args: &BackupArgs) -> anyhow::Result<()> {
    download::run(&args.file, args.target.json, |location| {
        let access = args.store.resolve(&location)?;
        transfer::block_on(back_up(args, location, &access))
    })
}

/// Adds a generated name to a directory or a prefix. `argument` is the location as it was given.
fn with_name(location: Location, argument: &Path, access: &Access) -> anyhow::Result<Location> {
    let name = backup_name(SystemTime::now(), "");
    // An object with the name of an archive would hide it. The user may not be allowed to list.
    let has_archive = || {
        let root = Archive::open(&location, access).map(|it| Group::root(location.clone(), it));
        root.and_then(|root| root.holds_source()).unwrap_or(false)
    };
    let has_slash = argument.as_os_str().as_encoded_bytes().ends_with(b"/");
    ensure!(
        !(has_slash && set::exists(&location, access)),
        "{location} is a backup set; omit the final '/' to replace it, or give another directory \
         to keep a series of backups"
    );
    Ok(match &location {
        Location::Path(dir) if has_slash || download::names_directory(dir) => {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
            created.with_context(|| format!("cannot create {}", dir.display()))?;
            dir.join(name).into()
        }
        Location::S3 { prefix, .. } if prefix.is_empty() || has_slash || has_archive() => {
            location.join(&name)
        }
        _ => location,
    })
}

/// Returns the destination at `location`, which is the `given` one or has a generated name.
fn destination<'a>(
    args: &BackupArgs,
    given: &Location,
    location: &'a Location,
    access: &Access,
) -> Destination<'a> {
    // A generated name is new, and the user may not be allowed to read there.
    let overwrites = args.existing.overwrite || location != given;
    Destination { location, access: access.clone(), overwrites }
}

async fn back_up(args: &BackupArgs, given: Location, access: &Access) -> anyhow::Result<Report> {
    let location = &with_name(given.clone(), &args.file, access)?;
    let mut endpoint = args.target.endpoint()?;
    if let Some(path) = &args.token_file {
        endpoint = endpoint.with_node_token(&token::read(path).context("--token-file")?);
    }
    let write_set = |location| {
        Box::pin(set::write(&endpoint, args.stale, destination(args, &given, location, access)))
    };
    // A restore from a set's directory reads only the set, so never add a single backup there.
    if given.as_path().is_some() && set::exists(&given, access) {
        ensure!(args.shard.is_none(), "{given} is a backup set; give --shard another destination");
        return write_set(&given).await;
    }
    let query = Query { allows_stale: args.stale, shard: args.shard };
    let needs_shard = |error: &Error| error.has_code(ErrorCode::ShardRequired);
    let (summary, bytes) =
        match fetch::save(&endpoint, query, destination(args, &given, location, access)).await {
            Err(error) if error.downcast_ref().is_some_and(needs_shard) => {
                return write_set(if set::exists(&given, access) { &given } else { location })
                    .await;
            }
            saved => saved?,
        };
    summary::note_if_shard(&summary.preamble.cluster);
    let is_encrypted = !access.keys.is_empty();
    let (keys, index) = (summary.keys, summary.origin.meta.last.index);
    let (name, form) = (download::name(location), if is_encrypted { ", encrypted" } else { "" });
    let mut json = summary::json(location.to_string().as_ref(), &summary, bytes);
    json["encrypted"] = is_encrypted.into();
    let text = format!("backed up {keys} keys at index {index} to {name} ({bytes} bytes{form})");
    Ok(Report { text, json })
}
