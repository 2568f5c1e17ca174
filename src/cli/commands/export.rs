//! `raftkv export`: downloads an RDB file from a node, and verifies it on the way.
//!
//! With shards, it merges their exports into one file. It reads one shard at a time, so that no
//! shard holds a snapshot while it waits for the others.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use raftkv_api_client::{Download, Endpoint, Error, ErrorCode, shards};
use raftkv_archive::{Access, Amount, Location};
use raftkv_frontends::script_syntax::parse_library;
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::rdb_file::{FileReader, Joiner, Limits, Record};
use raftkv_storage::timeline::ExportOrigin;
use serde_json::json;

use super::backup::download::{self, Chunks, Destination};
use super::backup::previous::{LOSS, OverwriteArgs, Previous};
use super::backup::transfer;
use super::remote::{self, Target};
use crate::output::{CodedError, Progress, Report, print_note};

/// The records are only counted, so these merely bound the reader's memory.
const LIMITS: Limits =
    Limits { value_bytes_max: 1 << 20, part_bytes: 256 << 10, part_bytes_max: 4 << 20 };

/// The arguments of `raftkv export`.
#[derive(Clone, Debug, clap::Args)]
pub struct ExportArgs {
    /// File to write, or - for standard output. It replaces only an earlier export of this cluster,
    /// and only on success
    file: PathBuf,
    /// Server that is to load the file. It matters only if hash fields have TTLs
    #[arg(long, value_enum, default_value_t = Format::Redis)]
    format: Format,
    #[command(flatten)]
    existing: OverwriteArgs,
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
    /// With shards, that of the first. Nodes before 0.2.0 write none.
    origin: Option<ExportOrigin>,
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
        let call = Box::pin(Export::start(endpoint, path));
        Progress::start().during(&format!("waiting for {endpoint} to start the export"), call).await
    };
    let overwrites = args.existing.overwrite;
    let destination = Destination { location: file, access: Access::default(), overwrites };
    let (Contents { version, keys, databases, libraries, omitted, has_documents, .. }, bytes) =
        download::save("export", destination, endpoint, Box::pin(request), verify, check).await?;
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

/// Fails unless the new export, which has `bytes`, may replace the previous file.
fn check(previous: &Previous<'_>, new: &Contents, bytes: u64) -> anyhow::Result<()> {
    let fields = leading_fields(previous).unwrap_or_default();
    // Redis and Valkey begin with their version.
    if fields.first().is_none_or(|(name, _)| name != b"ctime") {
        return Err(previous.refusal("it is not an export of raftkv"));
    }
    let amount = |bytes, keys| Amount { bytes, keys, ..Amount::default() };
    let keys = previous.open().ok().and_then(|input| verify(input).ok()).map(|old| old.keys);
    let has_loss = amount(previous.bytes, keys).precedes_loss(amount(bytes, Some(new.keys)))
        || new.keys == 0 && keys != Some(0);
    let old = fields.iter().find_map(|(name, value)| ExportOrigin::parse(name, value));
    match old.zip(new.origin) {
        Some((old, new)) if old.deployment != new.deployment => {
            Err(previous.refusal("it is an export of another cluster"))
        }
        Some((old, new)) if old.index > new.index => {
            Err(previous.refusal("it has later writes than this cluster"))
        }
        Some((old, new))
            if has_loss || new.flushed_at > old.flushed_at || new.cluster != old.cluster =>
        {
            previous.keep(LOSS)
        }
        Some(_) => Ok(()),
        None if has_loss => {
            Err(previous.refusal("it has more data, and may be an export of another cluster"))
        }
        None => previous.keep("an export of raftkv 0.1 does not name its cluster"),
    }
}

/// Returns the names and values of the first auxiliary fields of an RDB file.
fn leading_fields(file: &Previous<'_>) -> anyhow::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let (mut input, mut fields) = (BufReader::new(file.open()?), Vec::new());
    let mut reader = FileReader::new(&mut input, LIMITS)?;
    while fields.len() < 3
        && let Ok(Some(Record::Aux { name, value })) = reader.next_record()
    {
        fields.push((name, value));
    }
    Ok(fields)
}

/// The RDB file of a whole deployment.
enum Export {
    Unsharded(Download),
    Sharded(Box<Joined>),
}

/// The exports of all shards as one file.
struct Joined {
    path: &'static str,
    /// The RDB header, until `next` has returned it.
    header: Option<[u8; 9]>,
    /// The remaining shards, in reverse order. `current` is the download from the last in the list.
    shards: Vec<Endpoint>,
    current: Option<Download>,
    joiner: Option<Joiner>,
}

impl Export {
    /// Fails unless every shard can export.
    async fn start(endpoint: &Endpoint, path: &'static str) -> Result<Self, Error> {
        let mut shards = match request(endpoint, path).await {
            Err(error) if error.has_code(ErrorCode::ShardRequired) => {
                shards::discover(endpoint).await?
            }
            download => return download.map(Self::Unsharded),
        };
        let headers = try_join_all(shards.iter().map(|node| header_of(node, path))).await?;
        let header = headers.into_iter().max();
        shards.reverse();
        let joined =
            Joined { path, header, shards, current: None, joiner: header.map(Joiner::new) };
        Ok(Self::Sharded(Box::new(joined)))
    }
}

impl Chunks for Export {
    async fn next(&mut self, endpoint: &Endpoint) -> anyhow::Result<Option<Bytes>> {
        match self {
            Self::Unsharded(download) => download.next(endpoint).await,
            Self::Sharded(joined) => {
                let chunk = joined.next().await.with_context(|| {
                    let shard = joined.shards.last().and_then(Endpoint::shard);
                    format!("cannot read shard {}", shard.map_or(0, |shard| shard.index()))
                })?;
                Ok(chunk.map(Bytes::from))
            }
        }
    }
}

impl Joined {
    async fn next(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        if let Some(header) = self.header.take() {
            return Ok(Some(header.to_vec()));
        }
        while let Some((node, joiner)) = self.shards.last().zip(self.joiner.as_mut()) {
            let download = match &mut self.current {
                Some(download) => download,
                None => self.current.insert(request(node, self.path).await?),
            };
            if let Some(chunk) = download.next(node).await? {
                return Ok(Some(joiner.push(&chunk)?));
            }
            joiner.end_export()?;
            self.shards.pop();
            self.current = None;
        }
        Ok(self.joiner.take().map(Joiner::finish))
    }
}

async fn request(node: &Endpoint, path: &str) -> Result<Download, Error> {
    Box::pin(remote::retry(node, |node| async move { node.download(path).await })).await
}

/// Reads only the header of a shard's export, which tells the RDB version that its data needs.
async fn header_of(node: &Endpoint, path: &str) -> Result<[u8; 9], Error> {
    let mut download = request(node, path).await.map_err(|mut error| {
        if let (Error::Response { message, .. }, Some(shard)) = (&mut error, node.shard()) {
            *message = format!("{shard}: {message}");
        }
        error
    })?;
    let mut start = Vec::new();
    loop {
        if let Some(header) = start.first_chunk() {
            return Ok(*header);
        }
        let chunk = download.chunk().await.and_then(|it| it.context("the export has no header"));
        start.extend(chunk.map_err(|cause| node.no_answer(cause))?);
    }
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
    let mut names = BTreeSet::new();
    while let Some(record) = reader.next_record()? {
        let db = match record {
            Record::Part(part) if part.is_last => {
                contents.has_documents |= part.type_name == "ReJSON-RL";
                part.db.get().into()
            }
            Record::Unsupported { db, .. } => db,
            Record::Aux { name, value } if name == b"raftkv-omitted-producers" => {
                let omitted = String::from_utf8_lossy(&value).parse().unwrap_or(0);
                contents.omitted = contents.omitted.saturating_add(omitted);
                continue;
            }
            Record::Aux { name, value } => {
                contents.origin = contents.origin.or(ExportOrigin::parse(&name, &value));
                continue;
            }
            Record::Library(source) => {
                let name = parse_library(&source).ok().context("a library has no name")?.0;
                ensure!(
                    names.insert(name.clone()),
                    "the shards have different code for the function library \"{}\"; run \
                     FUNCTION LOAD REPLACE on each of them",
                    name.escape_ascii()
                );
                contents.libraries += 1;
                continue;
            }
            _ => continue,
        };
        contents.keys += 1;
        contents.databases.insert(db);
    }
    ensure!(input.fill_buf()?.is_empty(), "data follows the end of the RDB file");
    Ok(contents)
}
