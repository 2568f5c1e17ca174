//! `raftkv export`: downloads an RDB file from a node, and verifies it on the way.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::rdb_file::{FileReader, Limits, Record};
use serde_json::json;

use super::backup::{download, transfer};
use super::output::{CodedError, Progress, Report, print_note};
use super::remote::{self, Target};
use crate::archive::{Access, Location};

/// The records are only counted, so these merely bound the reader's memory.
const LIMITS: Limits =
    Limits { value_bytes_max: 1 << 20, part_bytes: 256 << 10, part_bytes_max: 4 << 20 };

/// The arguments of `raftkv export`.
#[derive(Clone, Debug, clap::Args)]
pub struct ExportArgs {
    /// File to write, or - for standard output. An existing file is replaced only on success
    file: PathBuf,
    /// Server that is to load the file. It matters only if hash fields have TTLs
    #[arg(long, value_enum, default_value_t = Format::Redis)]
    format: Format,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Format {
    /// Redis 7.0 or later; with field TTLs, 7.4 or later
    Redis,
    /// Any Valkey; with field TTLs, 9.0 or later
    Valkey,
}

/// The RDB version and the counts of an exported file.
#[derive(Default)]
struct Contents {
    version: u32,
    keys: u64,
    databases: BTreeSet<u64>,
    libraries: u64,
    /// The number of streams that lack their idempotent producers.
    omitted: u64,
    has_documents: bool,
}

/// Runs the command and prints its result.
pub fn run(args: &ExportArgs) -> anyhow::Result<()> {
    download::run(&args.file, args.target.json, |file| transfer::block_on(export(args, &file)))
}

async fn export(args: &ExportArgs, file: &Location) -> anyhow::Result<Report> {
    ensure!(
        file.as_path().is_some(),
        CodedError::usage(format!(
            "cannot export to {file}: give a file, or - and a pipe. 'raftkv backup' writes to S3"
        ))
    );
    let endpoint = &args.target.endpoint()?;
    let path = match args.format {
        Format::Redis => "/export",
        Format::Valkey => "/export?format=valkey",
    };
    let request = async {
        let call = remote::retry(endpoint, |node| async move { node.download(path).await });
        Progress::start().during(&format!("waiting for {endpoint} to start the export"), call).await
    };
    let (Contents { version, keys, databases, libraries, omitted, has_documents }, bytes) =
        download::save("export", (file, Access::default()), endpoint, Box::pin(request), verify)
            .await?;
    if omitted > 0 {
        print_note(format_args!(
            "warning: {omitted} streams are exported without their idempotent producers and \
             XCFGSET limits, which RDB version {version} cannot hold. DUMP and RESTORE move them \
             to Redis 8.8"
        ));
    }
    let servers = match version {
        ..=10 => "Redis 7.0 or later, or Valkey",
        11..80 => "Redis 7.4 or later; for Valkey, use --format valkey",
        _ => "Valkey 9.0 or later",
    };
    let module =
        if has_documents { "\nits JSON documents need RedisJSON or valkey-json" } else { "" };
    Ok(Report {
        text: format!(
            "exported {keys} keys to {} ({bytes} bytes; databases: {}, function libraries: \
             {libraries})\nRDB version {version} needs {servers}{module}",
            download::name(file),
            databases.len(),
        ),
        json: json!({
            "file": file.to_string(),
            "bytes": bytes,
            "rdb_version": version,
            "keys": keys,
            "databases": databases.len(),
            "libraries": libraries,
        }),
    })
}

/// Reads a whole file, which checks its structure and its checksum.
fn verify(mut input: impl Read) -> anyhow::Result<Contents> {
    let mut header = [0; 9];
    input.read_exact(&mut header).context("cannot read the RDB header")?;
    let digits = header.iter().filter_map(|byte| char::from(*byte).to_digit(10));
    let version = digits.fold(0, |version, digit| 10 * version + digit);
    let mut contents = Contents { version, ..Contents::default() };
    let mut input = BufReader::with_capacity(LIMITS.part_bytes, header.chain(input));
    let mut reader = FileReader::new(&mut input, LIMITS)?.for_level(FeatureLevel::LATEST);
    while let Some(record) = reader.next_record()? {
        let db = match record {
            Record::Part(part) if part.is_last => {
                contents.has_documents |= part.type_name == "ReJSON-RL";
                part.db.get().into()
            }
            Record::Unsupported { db, .. } => db,
            Record::Aux { name, value } if name == b"raftkv-omitted-producers" => {
                contents.omitted = String::from_utf8_lossy(&value).parse().unwrap_or(0);
                continue;
            }
            other => {
                contents.libraries += u64::from(matches!(other, Record::Library(_)));
                continue;
            }
        };
        contents.keys += 1;
        contents.databases.insert(db);
    }
    ensure!(input.fill_buf()?.is_empty(), "data follows the end of the RDB file");
    Ok(contents)
}
